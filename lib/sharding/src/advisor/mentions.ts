/** Which columns of which tables a statement mentions, as far as their names show it. */
import type { ColumnRef, Node, RangeVar } from "libpg-query";
import { as, namesOf, walk } from "../planner/tree.ts";
import type { RelationName } from "./facts.ts";

export type Mention = { readonly table: RangeVar; readonly column: string };

export const columnIn = (node: Node | undefined): ColumnRef | undefined =>
  as(as(node, "TypeCast")?.arg ?? node, "ColumnRef");

/** The columns that `pick` finds in any field of the tree. A name without a table may be of any. */
export function mentionsIn(
  statement: Node,
  pick: (field: string, value: object) => (ColumnRef | undefined)[],
): Mention[] {
  const tables: RangeVar[] = [];
  const columns: string[][] = [];
  walk(statement, (field, value) => {
    if (value !== null) {
      columns.push(
        ...pick(field, value as object).flatMap((each) => (each ? [namesOf(each.fields).toReversed()] : [])),
      );
      void ("relname" in (value as object) && tables.push(value as RangeVar));
    }
    return true;
  });
  return columns.flatMap(([column = "", range]) =>
    tables
      .filter(({ alias, relname }) => range === undefined || range === (alias?.aliasname ?? relname))
      .map((table) => ({ table, column })),
  );
}

export const isColumnOf = (
  { table, column }: Mention,
  { schema, relname }: RelationName,
  name: string,
): boolean => table.relname === relname && (table.schemaname ?? schema) === schema && column === name;
