/**
 * The part of a switch that moves single rows between tables and their shadows (extension/src/workflows/carry.c). No index
 * finds rows by their hash. But the targets' shadows have the rows that leave, so their values lead to them.
 */
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import { type Computing, readComputing } from "../own-settings.ts";
import type { Difference } from "../stream/compare.ts";
import { sqlName } from "../stream/plan.ts";
import { askEach, type Locator, type Part, partsOf } from "./carry-facts.ts";
import { onAll } from "./commit.ts";
import {
  isLoose,
  keepsFiles,
  leavingConditions,
  leavingShare,
  type MovedTable,
  type PlannedMove,
  placingColumn,
  rowsOf,
} from "./move.ts";

/** Of some rows of a table. `values`: those of its locator, as the text of an array. */
type Values = {
  readonly table: MovedTable;
  readonly count: number;
  readonly values?: string | null;
  readonly hasNull?: boolean | null;
};

/** `places`: their ctids as the text of an array, on a shard that keeps its files. */
type Leaving = Part & { readonly count: number; readonly places?: string };

const { escapeIdentifier: quoted, escapeLiteral: literal } = pg;

const countOf = (all: readonly { readonly count: number }[] = []): number =>
  all.reduce((sum, { count }) => sum + count, 0);

function valuesSql({ locator }: Part, rows: string): string {
  const value = locator && `${quoted(locator.column)}::${locator.type}`;
  const more =
    value && `, array_agg(distinct ${value})::text as values, bool_or(${value} is null) as "hasNull"`;
  return `select count(*)::int ${more ?? ""} from ${rows}`;
}

function hasValueSql({ column, type }: Locator, found: readonly Values[]): string {
  // In one array, the index looks for a repeated value only once.
  const arrays = [...new Set(found.flatMap(({ values }) => (values ? `${literal(values)}::${type}[]` : [])))];
  const conditions = [
    ...(arrays.length > 0 ? [`${quoted(column)}::${type} = any (${arrays.join(" || ")})`] : []),
    ...(found.some(({ hasNull }) => hasNull) ? [`${quoted(column)} is null`] : []),
  ];
  return conditions.join(" or ") || "false";
}

/** For one switch. All that takes `sessions` needs one for each of the move's shards, in their order. */
export class Carrier {
  readonly #move: PlannedMove;
  readonly #from: Side;
  readonly #parts: readonly Part[];
  readonly #computing: readonly Computing[];
  readonly #mayDiffer: boolean;
  /** The values of the leaving rows, from a scan of their tables. They also lead to the rows that a target has lost. */
  #scanned: readonly Values[] = [];

  private constructor(
    move: PlannedMove,
    from: Side,
    parts: readonly Part[],
    computing: readonly Computing[],
    mayDiffer: boolean,
  ) {
    this.#mayDiffer = mayDiffer;
    this.#move = move;
    this.#from = from;
    // One shard may have an index that another lacks, and all must mean the same column.
    const locators = new Map(parts.map(({ table, locator }) => [table, locator]));
    this.#parts = parts.map((part) => ({ ...part, locator: locators.get(part.table) ?? null }));
    this.#computing = computing;
  }

  /** Before the pause. It looks for the rows once, so that the pause finds their pages in the cache. */
  static async prepare(
    sessions: readonly pg.Client[],
    move: PlannedMove,
    from: Side,
    { mayDiffer }: { readonly mayDiffer: boolean },
  ): Promise<Carrier> {
    const computing = await Promise.all(sessions.map(readComputing));
    const carrier = new Carrier(move, from, await partsOf(sessions, move), computing, mayDiffer);
    carrier.#scanned = await askEach<Values>(
      carrier.#parts.filter(({ table, shard, locator }) => locator && keepsFiles(move, table, shard)),
      (part) => valuesSql(part, carrier.#leavingSql(part, quoted((part.locator as Locator).column), "true")),
    );
    await carrier.#find(sessions);
    return carrier;
  }

  /** The conditions are those of the streams, so the rows that leave are those that were compared. */
  #leavingSql({ table, shard }: Part, columns: string, among: string): string {
    const selects = ["false", ...leavingConditions(this.#move, table, this.#from, shard)].map(
      (leaves) => `select ${columns} from only ${sqlName(table)} where (${leaves}) and (${among})`,
    );
    return `(${selects.join(" union all ")}) leaving`;
  }

  async #find(sessions: readonly pg.Client[]): Promise<{ arriving: Values[]; leaving: Leaving[] }> {
    const move = this.#move;
    const parts = this.#parts.map((part) => ({
      ...part,
      session: sessions[move.shards.indexOf(part.shard)] as pg.Client,
    }));
    const arriving = await askEach<Values>(parts, (part) => valuesSql(part, `only ${part.shadow}`));
    const known = Map.groupBy([...arriving, ...this.#scanned], ({ table }) => table);
    const leaving = await askEach<Leaving>(parts, (part) => {
      const { table, shard, locator } = part;
      if (!keepsFiles(move, table, shard)) {
        return `select count(*)::int from only ${sqlName(table)}`;
      }
      const among = locator === null ? "true" : hasValueSql(locator, known.get(table) ?? []);
      return `set local enable_seqscan = ${locator === null};
        select count(*)::int, coalesce(array_agg(place), '{}')::text as places from ${this.#leavingSql(part, "ctid as place", among)};
        set local enable_seqscan to default`;
    });
    return { arriving, leaving };
  }

  /** In the sessions of the switch, when the streams have ended. Nothing of it is visible until the switch commits. */
  async carry(sessions: readonly pg.Client[]): Promise<void> {
    const { arriving, leaving } = await this.#find(sessions);
    const arrivals = Map.groupBy(arriving, ({ table }) => table);
    for (const [table, departures] of Map.groupBy(leaving, ({ table }) => table)) {
      const [leave, arrive] = [countOf(departures), countOf(arrivals.get(table))];
      if (leave !== arrive && !this.#mayDiffer) {
        throw materializerErrors.error(
          "tables_differ",
          `${leave} rows of ${sqlName(table)} would leave their shards, but ${arrive} would arrive. Nothing has changed, and the sides are compared again now`,
        );
      }
    }
    await onAll(sessions, async (session) => {
      const own = leaving.filter((part) => part.session === session && part.places !== undefined);
      const computing = this.#computing[sessions.indexOf(session)] as Computing;
      const calls = own
        .filter(({ table, count }) => count + countOf(arrivals.get(table)) > 0)
        .map(({ table, shadow, places = "" }) => [sqlName(table), shadow, places].map(literal))
        .map((values) => `select quorate.carry_rows(${values});`);
      const names = own.map(({ table }) => literal(sqlName(table)));
      // quorate.switch_tables() reads this setting.
      await session.query(`${computing.own} ${calls.join("")} ${computing.portable}
        select set_config('quorate_stream.carried', array[${names}]::regclass[]::oid[]::text, true)`);
    });
  }
}

/**
 * After a switch: the tables that still have rows of other shards. A switch misses a row that was written after its scan,
 * if the target has lost it. No stream compares the rows that stay.
 */
export async function findLeftBehind(
  sessions: readonly pg.Client[],
  move: PlannedMove,
  serving: Side,
): Promise<Difference[]> {
  const givers = (await partsOf(sessions, move)).filter(
    ({ table, shard }) => keepsFiles(move, table, shard) && leavingShare(move, otherSide(serving), shard) > 0,
  );
  const counted = await askEach<{ stored: number; own: number }>(givers, ({ table, shard }) => {
    const place = table[serving];
    const isPlaced = isLoose(place) ? `${quoted(placingColumn(place) as string)} is not null` : "true";
    const countSql = (where: string): string =>
      `(select count(*)::float8 from only ${sqlName(table)} where ${where})`;
    return `select ${countSql(isPlaced)} as stored, ${countSql(rowsOf(move, table, serving, shard))} as own`;
  });
  return counted
    .filter(({ stored, own }) => stored !== own)
    .map(({ table, shard, stored, own }) => ({
      table: `${table.schema}.${table.name}`,
      target: shard,
      sourceRows: own,
      targetRows: stored,
      examples: [{ key: "rows that the switch should have moved to another shard", is: "extra" }],
    }));
}
