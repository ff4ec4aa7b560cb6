/** `searchForUpsert` of release 0.3, which knew only upserts with new ids that list the conflict's columns. */
import type { Setting } from "../planner/needs.ts";
import { as } from "../planner/tree.ts";
import type { Statement } from "../texts/statements.ts";
import { upsertOf } from "../texts/upserts.ts";

export function searchForUpsert(
  statement: Statement,
  setting: Setting,
): { readonly isSafeSql: string; readonly sql: string } | undefined {
  const listed = as(statement.node, "InsertStmt")?.onConflictClause?.infer?.indexElems ?? [];
  const upsert = upsertOf(statement, setting);
  const search = upsert?.searchBy(listed.map((each) => as(each, "IndexElem")?.name ?? ""));
  return upsert && search && search.withParents === undefined
    ? {
        isSafeSql: upsert.columnsSql,
        sql: `SELECT pg_catalog.split_part(at, ' ', 1)::pg_catalog.int4, key FROM (${search.sql}) s (at, key)`,
      }
    : undefined;
}
