/**
 * Estimates how the size and the load of a shard's sharded tables are spread over the hashes. Size counts only live rows,
 * because the files don't always shrink when rows leave.
 */

import { type KeyType, keyTypes, nullKeyHash } from "@quorate/sharding/key-hash.ts";
import { hashOfText } from "@quorate/sharding/key-values.ts";
import { keyTypesSql } from "@quorate/sharding/ranges.ts";
import type { Weighted, Weights } from "@quorate/sharding/weights.ts";
import type pg from "pg";
import { column } from "./sessions.ts";

const maxTables = 50;
/** The tables share these by their sizes. */
const maxPages = 2_000;
const minPagesEach = 20;
/** Of each table, so many of the heaviest keys are returned, and so many that stand for the others. */
const heavyKeys = 100;
const lightKeys = 1_000;
/** The header of a row, and its line pointer. */
const rowOverheadBytes = 28;

type Table = {
  readonly name: string;
  /** Its key, or the column by which it follows a parent. */
  readonly placing: string;
  readonly follows: boolean;
  readonly type: KeyType;
  readonly rowSize: string;
  readonly pages: number;
  readonly tableBytes: number;
  readonly bytes: number;
  readonly allBytes: number;
};

/** pg_column_size() of a column fetches no TOAST value. A virtual column would run its owner's code. */
const tablesSql = `select relation::text as name, key_type as type, bytes, "allBytes", pg_table_size(relation)::float8 as "tableBytes",
    (pg_relation_size(relation) / current_setting('block_size')::int)::float8 as pages,
    (select quote_ident(attname) from pg_attribute where (attrelid, attnum) = (relation, coalesce(key, largest.follows))) as "placing",
    key is null as follows,
    (select string_agg(format('coalesce(pg_column_size(%I), 0)', attname), ' + ') from pg_attribute
      where attrelid = relation and attnum > 0 and not attisdropped and attgenerated <> 'v') as "rowSize"
  from (select t.*, size::float8 as bytes, (sum(size) over ())::float8 as "allBytes"
    from quorate.tables t, pg_total_relation_size(relation) size
    where kind = 'sharded' and pg_relation_size(relation) > 0 order by size desc limit ${maxTables}) largest`;

/** `placing` is the parent's. `isPlain`: both columns have types of PostgreSQL, so comparing them runs no code of a user. */
type Parent = Pick<Table, "name" | "placing"> & { readonly referenced: string; readonly isPlain: boolean };

/** From a table's parent up to the table that has the key. */
const parentsSql = `with recursive path as (
    select t.*, 0 as depth from quorate.tables t where relation = $1::regclass
    union all select t.*, depth + 1 from path join quorate.tables t on t.relation = path.parent)
  select p.relation::text as name, quote_ident(k.attname) as "placing", quote_ident(r.attname) as referenced,
    (select bool_and(coalesce(nullif(typbasetype, 0), oid) < 16384) from pg_type where oid in (r.atttypid, f.atttypid)) as "isPlain"
  from path c join quorate.tables p on p.relation = c.parent
    join pg_attribute f on (f.attrelid, f.attnum) = (c.relation, c.follows)
    join pg_attribute r on (r.attrelid, r.attnum) = (c.parent, c.referenced)
    join pg_attribute k on (k.attrelid, k.attnum) = (c.parent, coalesce(p.key, p.follows))
  order by depth`;

/** Only the values that the sample returns are looked up. A row without a parent has the null key. */
const keySql = (parents: readonly Parent[]): string =>
  parents.reduce(
    (value, { name, placing, referenced }) =>
      `(select p.${placing} from ${name} p where p.${referenced} = ${value} limit 1)`,
    "ranked.key",
  );

/** Without `parents` it finds no keys. */
const sampleSql = ({ name, placing, rowSize }: Table, parents: readonly Parent[] | undefined): string => `
  with keys as (
    select ${parents === undefined ? "null::text" : placing} as key, sum(${rowOverheadBytes}::bigint + ${rowSize})::float8 as bytes
    from only ${name} tablesample system ($1) group by 1),
  ranked as (
    select *, row_number() over (order by bytes desc, random()) as rank, sum(bytes) over () as total,
      count(*) over () / ${lightKeys} + 1 as step from keys)
  select ${keySql(parents ?? [])}::text as key, bytes, total, (case when rank <= ${heavyKeys} then 1 else step end)::int as times
  from ranked where rank <= ${heavyKeys} or rank % step = 0`;

type Sampled = {
  readonly key: string | null;
  readonly bytes: number;
  readonly total: number;
  readonly times: number;
};

/** Indexes are taken to be as full as their table, and the smallest tables to be like the sampled ones. */
export async function weighSize(client: pg.Client): Promise<Weights> {
  const { rows: tables } = await client.query<Table>(tablesSql);
  const sampledBytes = tables.reduce((sum, { bytes }) => sum + bytes, 0);
  const keys: Weighted[] = [];
  let total = 0;
  for (const table of tables.filter(({ pages }) => pages > 0)) {
    const { type, bytes, pages, tableBytes, allBytes } = table;
    const share = Math.min(1, Math.max(minPagesEach, (maxPages * bytes) / sampledBytes) / pages);
    const scale = ((bytes / tableBytes) * (allBytes / sampledBytes)) / share;
    const path = table.follows ? (await client.query<Parent>(parentsSql, [table.name])).rows : [];
    const parents = path.every(({ isPlain }) => isPlain) ? path : undefined;
    const { rows } = await client.query<Sampled>(sampleSql(table, parents), [100 * share]);
    total += scale * (rows[0]?.total ?? 0);
    for (const { key: text, bytes, times } of rows) {
      const hash = text === null ? nullKeyHash : hashOfText(type, text);
      if (parents !== undefined && hash !== undefined) {
        // A heavy key may consist of many light parents.
        const isNamed = (times === 1 || parents.length > 0) && text !== null;
        keys.push({ hash, weight: scale * bytes * times, ...(isNamed && { key: { text, type } }) });
      }
    }
  }
  return { total, keys };
}

const loadSql = `select hash::float8, min(key) as key, sum(weight * microseconds) / 1000 / $1::int as weight
  from quorate.sample_keys($1::int) s join pg_database d on d.oid = s.database where datname = current_database() group by s.hash`;

type Watched = { readonly hash: number | null; readonly key: string | null; readonly weight: number };

/** The weights are busy sessions. */
export async function weighLoad(client: pg.Client, watchMs: number): Promise<Weights> {
  const used = await column(client, keyTypesSql);
  const types = keyTypes.filter((type) => used.includes(type));
  const { rows } = await client.query<Watched>(loadSql, [watchMs]);
  const keys = rows.flatMap(({ hash, key: text, weight }): Weighted[] => {
    // The sample has only the beginning of a long key, which then fits no type.
    const type = types.find((each) => text !== null && hashOfText(each, text) === hash);
    return hash === null ? [] : [{ hash, weight, ...(text !== null && type && { key: { text, type } }) }];
  });
  return { total: rows.reduce((sum, { weight }) => sum + weight, 0), keys };
}
