/** What moves inside a sharded database, and what follows from that for each shard (docs/internals/decisions.md#0021-shadow-tables). */
import { hashSql, type KeyType, nullKeyHash } from "@quorate/sharding/key-hash.ts";
import { hashOfText } from "@quorate/sharding/key-values.ts";
import type { KeyRange, ShardName } from "@quorate/sharding/map.ts";
import { movesBetween, type Span, spansOfShard } from "@quorate/sharding/ranges.ts";
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import type { Conversion } from "../stream/conversion.ts";
import { hasParentSql } from "../stream/followers.ts";
import { type RowFilter, sqlName, type TableName, type TablePlan } from "../stream/plan.ts";

/** A database without shards is its own only shard, and has this name. */
export const noShard: ShardName = "";

/** `column` refers to the column `references` of that table. */
type Follows = {
  readonly column: string;
  readonly schema: string;
  readonly table: string;
  readonly references: string;
  readonly mayBeNull?: true;
  /** Its rows without a parent have the null key. Otherwise they may be on any shard. */
  readonly hasNullKey?: true;
};

export type Place =
  | { readonly kind: "sharded"; readonly key: string; readonly type: KeyType }
  | { readonly kind: "sharded"; readonly follows: Follows; readonly type: KeyType }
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
  /** A schema change ends this move, instead of being refused (giving-way.ts). */
  readonly givesWay?: true;
};

/** A move, and the shards that it is made on. The first one is home. */
export type PlannedMove = Move & {
  readonly id: string;
  readonly shards: readonly ShardName[];
  /**
   * The positions of the tables whose shadows get only the rows that change their shard (carry-choice.ts). The list only
   * shrinks, and only home's counts. Release 0.2 wrote none.
   */
  readonly carried?: readonly number[];
};

export const isPlain = ({ shards }: PlannedMove): boolean => shards[0] === noShard;

export const sides: readonly Side[] = ["old", "new"];

/** `key`: all that leads from a row to its key. `sql`: the condition for its rows. */
type Part = {
  readonly spans: readonly Span[];
  readonly key: string;
  readonly type: KeyType;
  readonly sql: string;
};

/** The rows of a table that one shard has. */
type Share = "none" | "all" | Part;

const followsOf = (place: Place): Follows | undefined => ("follows" in place ? place.follows : undefined);

const parentIn = ({ tables }: Move, follows: Follows | undefined): MovedTable | undefined =>
  follows && tables.find(({ schema, name }) => schema === follows.schema && name === follows.table);

/** The table whose key decides where the rows of this one are. */
export function rootOf(move: Move, table: MovedTable): MovedTable {
  const parent = parentIn(move, followsOf(table.old));
  return parent === undefined ? table : rootOf(move, parent);
}

export const placingColumn = (place: Place): string | undefined =>
  "key" in place ? place.key : followsOf(place)?.column;

function withinSql(hash: string, spans: readonly Span[]): string {
  const [first, second] = spans as [Span, Span?];
  return second === undefined
    ? `${hash} between ${first.low} and ${first.high - 1}`
    : `${hash} <@ '{${spans.map(({ low, high }) => `[${low},${high})`)}}'::pg_catalog.int8multirange`;
}

const hasNullKey = (share: Share): boolean =>
  typeof share === "string" ? share === "all" : share.spans.some(({ low }) => low === nullKeyHash);

/** The rows without a parent, and those whose parent fulfils `above`. With IN, the planner could read all parents for each row. */
function withNullsSql(table: TableName, follows: Follows, above: string): string {
  const own = `${sqlName(table)}.${pg.escapeIdentifier(follows.column)}`;
  return `(${own} is null or exists (select from only ${sqlName({ schema: follows.schema, name: follows.table })}
    where ${pg.escapeIdentifier(follows.references)} operator(pg_catalog.=) ${own} and ${above}))`;
}

function shareOf(move: Move, table: MovedTable, side: Side, shard: ShardName): Share {
  const place = table[side];
  if (!table.isLeaf) {
    return "none";
  }
  if (place.kind !== "sharded") {
    return place.kind === "reference" || place.shard === shard || shard === noShard ? "all" : "none";
  }
  const spans = spansOfShard(move.ranges[side], shard);
  if (spans.length === 0) {
    return "none";
  }
  const own = { type: place.type, spans };
  if ("key" in place) {
    return {
      ...own,
      key: place.key,
      sql: withinSql(
        `coalesce(${hashSql(place.type, pg.escapeIdentifier(place.key))}, ${nullKeyHash})`,
        spans,
      ),
    };
  }
  const { column, schema, table: name, references } = place.follows;
  const parent = parentIn(move, place.follows);
  // A parent that doesn't move is on the shard of each row.
  const above =
    parent === undefined ? { key: "", sql: "true" } : (shareOf(move, parent, side, shard) as Part);
  const parents = `select ${pg.escapeIdentifier(references)} from only ${sqlName({ schema, name })} where ${above.sql}`;
  const key = JSON.stringify([column, schema, name, references, above.key]);
  const part = { ...own, key, sql: `${pg.escapeIdentifier(column)} in (${parents})` };
  return place.follows.hasNullKey && hasNullKey(part)
    ? { ...part, sql: withNullsSql(table, place.follows, above.sql) }
    : part;
}

const conditionOf = (share: Share): string =>
  typeof share === "string" ? String(share === "all") : share.sql;

/** The condition for the rows that a shard has of a table, in SQL. */
export const rowsOf = (move: Move, table: MovedTable, side: Side, shard: ShardName): string =>
  conditionOf(shareOf(move, table, side, shard));

/** As much of that as a constraint can check. */
export function checkOf(move: Move, table: MovedTable, side: Side, shard: ShardName): string {
  const share = shareOf(move, table, side, shard);
  return conditionOf(share !== "none" && "follows" in table[side] ? "all" : share);
}

function filterOf(share: Part): RowFilter {
  const has = (value: string): boolean => {
    const hash = hashOfText(share.type, value);
    if (hash === undefined) {
      throw new Error(`"${value}" is no key of the type ${share.type}`);
    }
    return share.spans.some(({ low, high }) => low <= hash && hash < high);
  };
  return { column: share.key, sql: conditionOf(share), has, takesNull: hasNullKey(share) };
}

/** See `TablePlan`. Undefined: the value doesn't tell. */
function ownTest(place: Place, share: Share): TablePlan["isOwn"] {
  if (typeof share === "string" || !("key" in place || followsOf(place)?.hasNullKey)) {
    return undefined;
  }
  const { has } = filterOf(share);
  return (value) => (value === null ? hasNullKey(share) : !("key" in place) || has(value));
}

const mayOverlap = (one: Share, other: Share): boolean =>
  typeof one === "string" || typeof other === "string"
    ? one !== "none" && other !== "none"
    : one.key !== other.key ||
      one.spans.some(({ low, high }) => other.spans.some((each) => low < each.high && each.low < high));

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

export const carriedTables = ({ tables, carried = [] }: PlannedMove): MovedTable[] =>
  carried.map((at) => tables[at] as MovedTable);

/** Whether the switch leaves the rows that stay on this shard where they are. If none can stay, it exchanges the files. */
export const keepsFiles = (move: PlannedMove, table: MovedTable, shard: ShardName): boolean =>
  move.carried?.includes(move.tables.indexOf(table)) === true &&
  mayOverlap(shareOf(move, table, "old", shard), shareOf(move, table, "new", shard));

/** Which part of the hashes that `source` has on that side belongs to `target` on the other, or to any other shard. */
export function leavingShare({ ranges }: Move, from: Side, source: ShardName, target?: ShardName): number {
  const own =
    spansOfShard(ranges[from], source).reduce((sum, { low, high }) => sum + high - low, 0) / 2 ** 32;
  return movesBetween(ranges[from], ranges[otherSide(from)])
    .filter((each) => each.from === source && each.to === (target ?? each.to))
    .reduce((sum, { share }) => sum + share / own, 0);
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

/** See `ParentFilter`. The keys that the rows have on the side that serves tell their source. */
function ofOtherSource(
  move: PlannedMove,
  follows: Follows | undefined,
  lane: { readonly from: Side; readonly source: ShardName; readonly target: ShardName },
): ((value: string) => string) | undefined {
  const { from, source, target } = lane;
  const parent = parentIn(move, follows);
  const shadow = parent && shadowOf(move, parent, otherSide(from), target);
  if (follows === undefined || parent === undefined || shadow === undefined) {
    return undefined;
  }
  const alias = `p${move.tables.indexOf(parent)}`;
  const own = (column: string): string => `${alias}.${pg.escapeIdentifier(column)}`;
  const next = followsOf(parent[from]);
  const condition =
    "key" in parent[from]
      ? `not (${rowsOf(move, parent, from, source)})`
      : next && ofOtherSource(move, next, lane)?.(own(next.column));
  return condition === undefined
    ? undefined
    : (value) =>
        `exists (select from only ${sqlName(shadow)} ${alias} where ${own(follows.references)} operator(pg_catalog.=) ${value} and ${condition})`;
}

/** Which rows go from `source` to `target`, and how. Undefined: none. */
function filterFor(
  move: PlannedMove,
  table: MovedTable,
  from: Side,
  source: ShardName,
  target: ShardName,
): Pick<TablePlan, "filter"> | undefined {
  const to = otherSide(from);
  const follows = followsOf(table[to]);
  if (!feeds(move, table[from], source, target) || shareOf(move, table, from, source) === "none") {
    return undefined;
  }
  if (follows === undefined) {
    return rowsBetween(move, table, from, source, target);
  }
  const parent = parentIn(move, follows);
  const shadow = parent && shadowOf(move, parent, to, target);
  const share = shareOf(move, table, to, target);
  // Where the parents stay, so do their children.
  if (parent === undefined || shadow === undefined || typeof share === "string") {
    return source === target && share !== "none" ? {} : undefined;
  }
  const above = filterFor(move, parent, from, source, target);
  const { column, references } = follows;
  return (
    above && {
      filter: {
        column,
        sql: share.sql,
        has: () => true,
        ...(follows.hasNullKey && { takesNull: hasNullKey(share) }),
        parent: {
          source: { schema: parent.schema, name: parent.name },
          target: shadow,
          column: references,
          depth: 1 + (above.filter?.parent?.depth ?? 0),
          ofOtherSource: ofOtherSource(move, follows, { from, source, target }),
        },
      },
    }
  );
}

/** Its rows without a parent may be on any shard. */
export const isLoose = (place: Place): boolean =>
  followsOf(place)?.mayBeNull === true && !followsOf(place)?.hasNullKey;

/**
 * In a loose table, all rows without a parent that a source has go to one target, its heir: to itself, if it keeps
 * any rows. Undefined: the table has none on that side.
 */
function heirOf(move: PlannedMove, table: MovedTable, from: Side, source: ShardName): ShardName | undefined {
  return isLoose(table[otherSide(from)])
    ? [source, ...move.shards].find((target) => filterFor(move, table, from, source, target) !== undefined)
    : undefined;
}

function withNulls(plan: TablePlan, move: PlannedMove, place: Place, to: Side, target: ShardName): TablePlan {
  const { filter, source } = plan;
  const parent = parentIn(move, followsOf(place));
  if (filter?.parent === undefined || parent === undefined) {
    return plan;
  }
  const sql = withNullsSql(source, followsOf(place) as Follows, rowsOf(move, parent, to, target));
  return { ...plan, filter: { ...filter, sql, takesNull: true } };
}

/** See `StreamPlan`. After a merge, nothing says on which of the old shards a row without a parent has been. */
export function fillsAnew(move: PlannedMove, from: Side): boolean {
  const to = otherSide(from);
  const comesBack = (table: MovedTable, shard: ShardName): boolean => {
    const heir = heirOf(move, table, to, shard);
    // Without one, that side has all rows in one place, and sends those without a parent to one shard.
    return heir === undefined
      ? move.shards.every((source) => (heirOf(move, table, from, source) ?? shard) === shard)
      : heirOf(move, table, from, heir) === shard;
  };
  const losesTrack = (table: MovedTable): boolean =>
    isLoose(table[to]) &&
    move.shards.some((shard) => shareOf(move, table, to, shard) !== "none" && !comesBack(table, shard));
  return move.tables.some((table) => table[to].filling === "anew" || losesTrack(table));
}

function withOrphans(plan: TablePlan): TablePlan {
  const { filter, source } = plan;
  if (filter?.parent === undefined) {
    return plan;
  }
  const { parent } = filter;
  const own = `${sqlName(source)}.${pg.escapeIdentifier(filter.column)}`;
  const orphansSql = `${own} is not null and not ${hasParentSql({ ...parent, target: parent.source }, own)}`;
  return { ...plan, filter: { ...filter, parent: { ...parent, orphansSql } } };
}

/** For a shard that keeps its files: the condition for the rows that it sends, for each of its targets. */
export const leavingConditions = (
  move: PlannedMove,
  table: MovedTable,
  from: Side,
  source: ShardName,
): string[] =>
  move.shards
    .filter((target) => target !== source)
    .flatMap((target) => filterFor(move, table, from, source, target)?.filter?.sql ?? []);

/**
 * A stream is known by its position. Shards that send nothing to others get a stream only when a table is no longer
 * carried, so they come last.
 */
export function sourcesInOrder(move: PlannedMove, from: Side): ShardName[] {
  const rank = (shard: ShardName): number =>
    Number(move.carried !== undefined && leavingShare(move, from, shard) === 0);
  return move.shards.toSorted((one, other) => rank(one) - rank(other));
}

/** See `LanePlan`. Only a reshard knows it. */
export function laneShare(move: Move, from: Side, source: ShardName, target: ShardName): number | undefined {
  if (!changesRanges(move)) {
    return undefined;
  }
  return source === target ? 1 - leavingShare(move, from, source) : leavingShare(move, from, source, target);
}

/** What a shard sends while that side serves. */
export function lanesOf(move: PlannedMove, from: Side, source: ShardName): Lane[] {
  const to = otherSide(from);
  const sent = new Set<MovedTable>();
  const planOf = (table: MovedTable, target: ShardName): TablePlan[] => {
    const [shadow, rows] = [shadowOf(move, table, to, target), filterFor(move, table, from, source, target)];
    const { conversions, filling } = table[to];
    const stays = target === source && keepsFiles(move, table, source);
    if (shadow === undefined || rows === undefined || filling === "never" || stays) {
      return [];
    }
    const place = table[from];
    const isOwn = ownTest(place, shareOf(move, table, from, source));
    const own = {
      ...(isOwn && { isOwn }),
      source: { schema: table.schema, name: table.name },
      target: shadow,
      ...rows,
      ...(place.kind === "sharded" && { sourceKey: "key" in place ? place.key : place.follows.column }),
      ...(conversions && { conversions: new Map(Object.entries(conversions)) }),
    };
    const isHeir = heirOf(move, table, from, source) === target;
    const plan = isHeir ? withNulls(own, move, table[to], to, target) : own;
    const isFirst = !sent.has(table);
    sent.add(table);
    return [isFirst ? withOrphans(plan) : plan];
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
