/** What the shards say about the carried tables of a reshard: how many rows move, and which index finds them. */
import type { ShardName } from "@quorate/sharding/map.ts";
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { sqlName } from "../stream/plan.ts";
import { baseTypeSql } from "../stream/tables.ts";
import type { Weight } from "./carry-choice.ts";
import {
  carriedTables,
  keepsFiles,
  leavingShare,
  type MovedTable,
  type PlannedMove,
  placingColumn,
  rootOf,
  shadowOf,
} from "./move.ts";

/** The first column of an index. `type`: one of PostgreSQL's own, so that reading a value runs no code of a user. */
export type Locator = { readonly column: string; readonly type: string };

type Described = {
  readonly owner: string;
  /** An estimate. */
  readonly rows: number;
  readonly bytes: number;
  readonly heapBytes: number;
  readonly shadowBytes: number | null;
  readonly indexWork: number;
  readonly locator: Locator | null;
};

/** A carried table on a shard whose range changes. */
export type Part = Described & {
  readonly table: MovedTable;
  readonly shard: ShardName;
  readonly session: pg.Client;
  /** As SQL writes it. */
  readonly shadow: string;
};

/** The column that places the rows is best, because it has the fewest values, and all rows with such a value leave. */
const locatorSql = `
  select json_build_object('column', a.attname, 'type', format_type(b.oid, -1))
  from pg_index i join pg_attribute a on a.attrelid = c.oid and a.attnum = i.indkey[0]
  join pg_opclass l on l.oid = i.indclass[0] join pg_am m on m.oid = l.opcmethod join pg_type b on b.oid = ${baseTypeSql}
  where i.indrelid = c.oid and i.indisvalid and i.indpred is null and i.indcollation[0] = a.attcollation
    and m.amname = 'btree' and l.opcdefault and (a.attname = n.placing or i.indisunique and a.attnotnull)
    and b.oid = any ('{int2,int4,int8,numeric,uuid,text,varchar,bpchar,bytea,date,timestamp,timestamptz}'::regtype[])
  order by a.attname <> n.placing, i.indnkeyatts, a.attname limit 1`;

const describeSql = `
  select pg_get_userbyid(c.relowner) as owner, pg_table_size(c.oid)::float8 as bytes, heap::float8 as "heapBytes",
    case when c.reltuples > 0 and c.relpages > 0 then c.reltuples / c.relpages / current_setting('block_size')::int else 0.01 end * heap::float8 as rows,
    pg_table_size(to_regclass(n.shadow))::float8 as "shadowBytes", (${locatorSql}) as locator,
    (select coalesce(sum(case when m.amname in ('btree', 'hash', 'brin') then 1 when m.oid < 16384 then 20 else 1000 end), 0)::int
      from pg_index i join pg_class x on x.oid = i.indexrelid join pg_am m on m.oid = x.relam where i.indrelid = c.oid) as "indexWork"
  from unnest($1::text[], $2::text[], $3::text[]) with ordinality n (name, shadow, "placing", place)
  join pg_class c on c.oid = n.name::regclass, pg_relation_size(c.oid) heap order by n.place`;

/** `sessions`: one for each of the move's shards, in their order. */
export async function partsOf(sessions: readonly pg.Client[], move: PlannedMove): Promise<Part[]> {
  const ofShards = move.shards.map(async (shard, at) => {
    const session = sessions[at] as pg.Client;
    const own = carriedTables(move).flatMap((table) => {
      const shadow = shadowOf(move, table, "new", shard);
      return shadow === undefined ? [] : [{ table, shard, session, shadow: sqlName(shadow) }];
    });
    const { rows } = await session.query<Described>(describeSql, [
      own.map(({ table }) => sqlName(table)),
      own.map(({ shadow }) => shadow),
      own.map(({ table }) => placingColumn(table.old)),
    ]);
    return own.map((part, place) => ({ ...part, ...(rows[place] as Described) }));
  });
  return (await Promise.all(ofShards)).flat();
}

/** Runs a query of one row for each part, as its table's owner, with one round trip to each shard. */
export async function askEach<Row>(
  parts: readonly Part[],
  sqlOf: (part: Part) => string,
): Promise<(Part & Row)[]> {
  const answers = [...Map.groupBy(parts, ({ session }) => session)].map(async ([session, own]) => {
    const statements = own.map(
      (part) => `set local quorate.act_as = ${session.escapeLiteral(part.owner)}; ${sqlOf(part)};`,
    );
    const results = [await session.query(`${statements.join("")} set local quorate.act_as = ''`)].flat();
    const rows = results.flatMap(({ rows }) => rows);
    return own.map((part, at) => ({ ...part, ...(rows[at] as Row) }));
  });
  return (await Promise.all(answers)).flat();
}

type Moving = { readonly movingRows: number; readonly movingBytes: number };

function weightsOf(parts: readonly (Part & Moving)[], move: PlannedMove, from: Side): Weight[] {
  return [...Map.groupBy(parts, ({ table }) => table)].map(([table, all]) => {
    const sum = (some: typeof all, field: keyof Moving | "rows" | "heapBytes"): number =>
      some.reduce((total, part) => total + part[field], 0);
    const keepers = all.filter(({ shard }) => keepsFiles(move, table, shard));
    const gives = (side: Side) => keepers.filter(({ shard }) => leavingShare(move, side, shard) > 0);
    const movingRows = sum(all, "movingRows");
    // The way back must fit into a pause, too.
    const scanned = [...new Set([...gives(from), ...gives(otherSide(from))])].filter(
      ({ locator }) => locator === null,
    );
    return {
      table: move.tables.indexOf(table),
      root: move.tables.indexOf(rootOf(move, table)),
      movingRows,
      movingBytes: sum(all, "movingBytes"),
      stayingRows: Math.max(0, sum(keepers, "rows") - (gives(from).length > 0 ? movingRows : 0)),
      indexWork: Math.max(...all.map(({ indexWork }) => indexWork)),
      scannedBytes: sum(scanned, "heapBytes"),
    };
  });
}

/** Before the copy, all hashes are taken to have equally many rows. So a single key weighs nothing yet. */
export async function estimateWeights(sessions: readonly pg.Client[], move: PlannedMove): Promise<Weight[]> {
  const parts = (await partsOf(sessions, move)).map((part) => {
    const share = leavingShare(move, "old", part.shard);
    return { ...part, movingRows: share * part.rows, movingBytes: share * part.bytes };
  });
  return weightsOf(parts, move, "old");
}

/** More fit into no pause that anybody would allow. */
const maxCountedRows = 20_000_000;

/** After the copy, the shadows have exactly the rows that move. */
export async function measureWeights(
  sessions: readonly pg.Client[],
  move: PlannedMove,
  from: Side,
): Promise<Weight[]> {
  const counted = await askEach<{ movingRows: number }>(
    await partsOf(sessions, move),
    ({ shadow }) =>
      `select count(*)::int as "movingRows" from (select from only ${shadow} limit ${maxCountedRows}) r`,
  );
  const parts = counted.map((part) => ({ ...part, movingBytes: part.movingRows && (part.shadowBytes ?? 0) }));
  return weightsOf(parts, move, from);
}
