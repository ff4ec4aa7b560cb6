/** What moves inside a sharded database, and what follows from that for each shard (docs/decisions/0021-shadow-tables.md). */
import { hashSql, type KeyType } from "@quorate/sharding/key-hash.ts";
import { hashOfText } from "@quorate/sharding/key-values.ts";
import type { KeyRange, ShardName } from "@quorate/sharding/map.ts";
import { type Span, spanOf } from "@quorate/sharding/ranges.ts";
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import type { Conversion } from "../stream/conversion.ts";
import type { RowFilter, TableName, TablePlan } from "../stream/plan.ts";

/** A database without shards is its own only shard, and has this name. */
export const noShard: ShardName = "";

export type Place =
  | { readonly kind: "sharded"; readonly key: string; readonly type: KeyType }
  | { readonly kind: "single"; readonly shard: ShardName }
  | { readonly kind: "reference" };

/** The rest is there if the sides have one place and different columns. */
type Layout = Place & {
  /** These commands of ALTER TABLE lead to this side's. */
  readonly alter?: string;
  /** The ids of the conversions' types, which quorate.premises_of() holds. */
  readonly types?: readonly string[];
  /** It also holds the functions, operators and collations with these names. */
  readonly names?: readonly string[];
  /** For values of the other side. */
  readonly conversions?: Readonly<Record<string, Conversion>>;
  /** Only with a move's first table: what quorate.set_declarations() gets at the switch to this side. */
  readonly declarations?: Readonly<Record<string, string | null | false>>;
  /** Once this side has served. Without it, the side keeps its rows and gets the changes. */
  readonly filling?: "anew" | "never";
};

/** `isLeaf`: it has rows of its own, unlike a partitioned table. */
export type MovedTable = TableName & { readonly isLeaf: boolean } & Readonly<Record<Side, Layout>>;

export type Move = {
  readonly tables: readonly MovedTable[];
  readonly ranges: Readonly<Record<Side, readonly KeyRange[]>>;
};

/** A move, and the shards that it is made on. The first one is home. */
export type PlannedMove = Move & { readonly id: string; readonly shards: readonly ShardName[] };

export const isPlain = ({ shards }: PlannedMove): boolean => shards[0] === noShard;

export const sides: readonly Side[] = ["old", "new"];

/** The rows of a table that one shard has. */
type Share = "none" | "all" | (Span & { readonly key: string; readonly type: KeyType });

function shareOf({ ranges }: Move, table: MovedTable, side: Side, shard: ShardName): Share {
  const place = table[side];
  if (!table.isLeaf) {
    return "none";
  }
  if (place.kind !== "sharded") {
    return place.kind === "reference" || place.shard === shard || shard === noShard ? "all" : "none";
  }
  const span = spanOf(ranges[side], shard);
  return span === undefined ? "none" : { key: place.key, type: place.type, low: span.low, high: span.high };
}

function conditionOf(share: Share): string {
  return typeof share === "string"
    ? String(share === "all")
    : `${hashSql(share.type, pg.escapeIdentifier(share.key))} between ${share.low} and ${share.high - 1}`;
}

/** The condition for the rows that a shard has of a table, in SQL. */
export const rowsOf = (move: Move, table: MovedTable, side: Side, shard: ShardName): string =>
  conditionOf(shareOf(move, table, side, shard));

function filterOf(share: Exclude<Share, string>): RowFilter {
  const has = (value: string): boolean => {
    const hash = hashOfText(share.type, value);
    if (hash === undefined) {
      throw new Error(`"${value}" is no key of the type ${share.type}`);
    }
    return share.low <= hash && hash < share.high;
  };
  return { column: share.key, sql: conditionOf(share), has };
}

const mayOverlap = (one: Share, other: Share): boolean =>
  typeof one === "string" || typeof other === "string"
    ? one !== "none" && other !== "none"
    : one.key !== other.key || (one.low < other.high && other.low < one.high);

/**
 * The table that has that side's rows while the other side serves. Undefined: the shard has the same rows on both sides.
 * extension/src/workflows/shadows.c knows a shadow by its name.
 */
export function shadowOf(
  move: PlannedMove,
  table: MovedTable,
  side: Side,
  shard: ShardName,
): TableName | undefined {
  const name = `shadow_${move.id}_${move.tables.indexOf(table)}`;
  if (table[side].alter !== undefined) {
    return shareOf(move, table, side, shard) === "none"
      ? undefined
      : { schema: "quorate", name: `${name}_${side}` };
  }
  const isSame = rowsOf(move, table, "old", shard) === rowsOf(move, table, "new", shard);
  return isSame ? undefined : { schema: "quorate", name };
}

export type Lane = { readonly target: ShardName; readonly tables: readonly TablePlan[] };

/** Of a reference table home's copy is read, unless each copy stays where it is. */
function feeds(
  { shards: [home] }: PlannedMove,
  { kind, alter }: Layout,
  source: ShardName,
  target: ShardName,
): boolean {
  return kind !== "reference" || source === (alter === undefined ? home : target);
}

/** Which of the rows that `source` has on that side belong to `target` on the other. Undefined: none can. */
export function rowsBetween(
  move: Move,
  table: MovedTable,
  from: Side,
  source: ShardName,
  target: ShardName,
): Pick<TablePlan, "filter"> | undefined {
  const share = shareOf(move, table, otherSide(from), target);
  if (!mayOverlap(shareOf(move, table, from, source), share)) {
    return undefined;
  }
  return typeof share === "string" ? {} : { filter: filterOf(share) };
}

/** What a shard sends while that side serves. */
export function lanesOf(move: PlannedMove, from: Side, source: ShardName): Lane[] {
  const to = otherSide(from);
  const planOf = (table: MovedTable, target: ShardName): TablePlan[] => {
    const [shadow, rows] = [
      shadowOf(move, table, to, target),
      rowsBetween(move, table, from, source, target),
    ];
    if (shadow === undefined || rows === undefined || !feeds(move, table[from], source, target)) {
      return [];
    }
    const { conversions, filling } = table[to];
    const place = table[from];
    const plan = {
      source: { schema: table.schema, name: table.name },
      target: shadow,
      ...rows,
      ...(place.kind === "sharded" && { sourceKey: place.key }),
    };
    return filling === "never"
      ? []
      : [{ ...plan, ...(conversions && { conversions: new Map(Object.entries(conversions)) }) }];
  };
  return move.shards
    .map((target) => ({ target, tables: move.tables.flatMap((table) => planOf(table, target)) }))
    .filter(({ tables }) => tables.length > 0);
}

/** quorate.end_move() knows these names, too. */
export const ledgerOf = (id: string): TableName => ({ schema: "quorate", name: `ledger_${id}` });

export const publicationOf = (id: string, from: Side): string => `quorate_${id}_${from}`;

export const changesRanges = ({ ranges }: Move): boolean =>
  ranges.old.length !== ranges.new.length ||
  ranges.old.some(({ low, shard }, at) => low !== ranges.new[at]?.low || shard !== ranges.new[at].shard);
