/** Functions and procedures in pg_temp are at home, like temporary tables, because no other shard could commit them. */
import type { Node } from "libpg-query";
import { as } from "../routing/statements.ts";

const isTemporary = (names: readonly Node[] = []): boolean =>
  names.length === 2 && as(names[0], "String")?.sval === "pg_temp";

export function isAboutTemporaryRoutines(node: Node): boolean {
  const { removeType = "", objects = [] } = as(node, "DropStmt") ?? {};
  return /^OBJECT_(FUNCTION|PROCEDURE|ROUTINE)$/.test(removeType)
    ? objects.every((each) => isTemporary(as(each, "ObjectWithArgs")?.objname))
    : isTemporary(as(node, "CreateFunctionStmt")?.funcname);
}
