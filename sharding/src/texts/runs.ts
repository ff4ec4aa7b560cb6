/**
 * Of new rows with one unique value, ON CONFLICT DO NOTHING keeps the first. If such rows may belong to different shards,
 * they can't be dealt out shard by shard. Each *run* of neighbours with one shard is then a piece of its own.
 */
import type { InsertStmt } from "libpg-query";
import { placingColumn, type Relation, type ShardName } from "../map.ts";
import { as } from "../planner/tree.ts";
import { quotedName, quotedText } from "./tokens.ts";

/**
 * It gives a row if the INSERT needs runs. Undefined: it can't. Only the catalog knows all unique indexes. One is harmless
 * if it has the key, a drawn column, or all columns of a link.
 */
export function runsSql(
  { relation, cols, onConflictClause }: InsertStmt,
  table: Relation,
): string | undefined {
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
  const name = [relation?.schemaname ?? [], relation?.relname ?? ""].flat().map(quotedName).join(".");
  const id = `${quotedText(name)}::pg_catalog.regclass`;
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
