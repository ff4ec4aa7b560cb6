/**
 * The order of new rows may decide the result. Of those with one unique value, ON CONFLICT DO NOTHING keeps the first, and
 * triggers notify or write single tables row by row. If such rows may belong to different shards, they can't be dealt out
 * shard by shard. Each *run* of neighbours with one shard is then a piece of its own.
 */
import type { InsertStmt, OnConflictClause, RangeVar } from "libpg-query";
import { placingColumn, type Relation, type ShardName } from "../map.ts";
import { as, namesOf } from "../planner/tree.ts";
import { quotedName, quotedText } from "./tokens.ts";

/** Triggers of the new rows, or of those that they update instead, have effects whose order shows. */
export function firesInOrder(table: Relation | undefined, conflict?: OnConflictClause): boolean {
  const event = table?.kind === "sharded" ? (table.orderedOn ?? table.runsOn) : undefined;
  return event === "insert" || (event === "update" && conflict?.action === "ONCONFLICT_UPDATE");
}

export function idOf({ schemaname, relname = "" }: RangeVar = {}): string {
  return `${quotedText([schemaname ?? [], relname].flat().map(quotedName).join("."))}::pg_catalog.regclass`;
}

/**
 * It gives the table's id unless the session has switched the table's triggers off, as loaders do. The id is negative if
 * runs are right only while the AFTER triggers wait, which needs calls.
 */
export function firesSql(relation: RangeVar | undefined, table?: Relation): string {
  const sql = `SELECT ${idOf(relation)}::pg_catalog.oid::pg_catalog.int8 WHERE pg_catalog.current_setting('session_replication_role') <> 'replica' OR EXISTS (
    SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = ${idOf(relation)} AND NOT tgisinternal AND tgenabled IN ('A', 'R'))`;
  return table?.kind === "sharded" && table.runsOn !== undefined
    ? `SELECT -id FROM (${sql}) t (id) WHERE pg_catalog.current_setting('quorate.calls') = 'on'`
    : sql;
}

/**
 * Its updated rows may move. Their shard must ask the others for the new parents, and then send them the rows. Only a write
 * that keeps the order of its rows may make both kinds of calls.
 */
function computesParent({ onConflictClause }: InsertStmt, table: Relation): boolean {
  return (onConflictClause?.targetList ?? []).some((node) => {
    const { name, val } = as(node, "ResTarget") ?? {};
    const source = String(namesOf(as(val, "ColumnRef")?.fields));
    return table.kind === "sharded" && name === table.follows && source !== `excluded,${name}`;
  });
}

/** Whether the function `p` of pg_proc, or a volatile one that it calls, may do something whose order shows. */
export const hasEffectsSql = `p.provolatile = 'v' AND EXISTS (
  WITH RECURSIVE code (body) AS (
    SELECT COALESCE(pg_catalog.pg_get_function_sqlbody(p.oid), p.prosrc)
    UNION SELECT COALESCE(pg_catalog.pg_get_function_sqlbody(q.oid), q.prosrc)
    FROM code, pg_catalog.regexp_matches(body, '(?:"([^"]+)"|([[:alnum:]_$]+))[[:space:]]*[(]', 'g') m,
      pg_catalog.pg_proc q
    WHERE q.proname = COALESCE(m[1], pg_catalog.lower(m[2]))::pg_catalog.name AND q.oid >= 16384 AND q.provolatile = 'v')
  SELECT FROM code WHERE body ~* '[[:<:]](insert|update|delete|merge|set_config|(pg_)?notify)[[:>:]]')`;

const effectsSql = (names: readonly string[]): string =>
  `SELECT 2 FROM pg_catalog.pg_proc p WHERE p.proname IN (${names.map(quotedText)}) AND p.oid >= 16384 AND ${hasEffectsSql}
    AND pg_catalog.current_setting('quorate.calls') = 'on' LIMIT 1`;

/**
 * It gives a row for each reason why the INSERT needs runs: 1 for conflicts, 2 for effects, or the table's id for its triggers.
 * Undefined: there is none. `functions`: the user's volatile ones that each row's shard calls.
 */
export function runsSql(
  insert: InsertStmt,
  table: Relation,
  functions: readonly string[] = [],
): string | undefined {
  const reasons = [
    functions.length > 0 ? effectsSql(functions) : [],
    conflictsSql(insert, table) ?? [],
    computesParent(insert, table) ? "SELECT 1" : [],
    firesInOrder(table, insert.onConflictClause) ? firesSql(insert.relation, table) : [],
  ].flat();
  return reasons.length > 1 ? reasons.map((sql) => `(${sql})`).join(" UNION ALL ") : reasons[0];
}

/**
 * It gives a row if new rows on different shards may conflict. Undefined: they can't. Only the catalog knows all unique indexes. One is harmless
 * if it has the key, a drawn column, or all columns of a link.
 */
function conflictsSql({ relation, cols, onConflictClause }: InsertStmt, table: Relation): string | undefined {
  if (table.kind !== "sharded" || onConflictClause?.action !== "ONCONFLICT_NOTHING") {
    return undefined;
  }
  const given = cols?.map((node) => as(node, "ResTarget")?.name);
  const drawn = table.columns.filter(
    (column) =>
      given?.includes(column.name) === false &&
      (column.sequence !== undefined || (column.default === "volatile" && column.type === "uuid")),
  );
  const harmless = [placingColumn(table), ...drawn.map(({ name }) => name)];
  const arbiter = onConflictClause.infer?.indexElems?.map((node) => as(node, "IndexElem")?.name ?? "");
  if (arbiter?.some((name) => harmless.includes(name)) === true) {
    return undefined;
  }
  const id = idOf(relation);
  return `SELECT 1 FROM pg_catalog.pg_index i, LATERAL (SELECT i.indkey[0:i.indnkeyatts - 1]) k (columns)
    WHERE i.indrelid = ANY (ARRAY(SELECT ${id} UNION SELECT relid FROM pg_catalog.pg_partition_tree(${id}))::pg_catalog.oid[])
      AND i.indisunique AND (SELECT relkind = 'r' FROM pg_catalog.pg_class WHERE oid = i.indrelid)
      AND (i.indnullsnotdistinct OR NOT EXISTS (
        SELECT FROM pg_catalog.pg_attribute a
        WHERE a.attrelid = i.indrelid AND a.attnum = ANY (k.columns) AND a.attname IN (${harmless.map(quotedText)})
        UNION ALL
        SELECT FROM pg_catalog.pg_trigger g JOIN pg_catalog.pg_constraint c ON c.oid = g.tgconstraint AND c.conrelid = g.tgrelid
        WHERE g.tgrelid = i.indrelid AND g.tgname ~ '^(quorate|Quorate_Follower)_' AND c.convalidated AND c.conkey <@ k.columns))
    LIMIT 1`;
}

export type Share = { readonly shard: ShardName; readonly rows: number[] };

/** `shards`: of each row. `order` has the position of each row's share. */
export function sharesOf(
  shards: readonly ShardName[],
  inRuns: boolean,
): { readonly shares: Share[]; readonly order: number[] } {
  const shares: Share[] = [];
  const order = shards.map((shard, row) => {
    const last = shares.at(-1)?.shard === shard ? shares.length - 1 : -1;
    const found = inRuns ? last : shares.findIndex((each) => each.shard === shard);
    const at = found < 0 ? shares.push({ shard, rows: [] }) - 1 : found;
    shares[at]?.rows.push(row);
    return at;
  });
  return { shares, order };
}
