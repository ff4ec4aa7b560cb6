/** Which sequences should be ordered: the application relies on their values rising over all tenants. */
import type { A_Expr, ColumnRef, FuncCall, Node, RangeVar, SortBy } from "libpg-query";
import { as, namesOf, walk } from "../planner/tree.ts";
import { type ColumnFacts, rateText, type TableFacts } from "./facts.ts";
import { costs, type Obstacle, type Setting } from "./obstacle.ts";
import { isSharded } from "./placement.ts";

/** A column whose order a statement relies on. */
export type OrderedColumn = { readonly table: RangeVar; readonly column: string };

type Statement = {
  readonly text: string;
  readonly calls: number;
  readonly orders?: readonly OrderedColumn[];
};

/** The sequence of a column of a sharded table. `neededBy`: the most frequent statement that needs it to be ordered. */
export type SequenceAdvice = {
  readonly sequence: string;
  readonly table: string;
  readonly column: string;
  readonly neededBy: string | null;
};

const columnIn = (node: Node | undefined): ColumnRef | undefined =>
  as(as(node, "TypeCast")?.arg ?? node, "ColumnRef");

/** In `id > $1` or `$1 < id`, which asks for the rows that have come since. */
function polledIn({ name, lexpr, rexpr }: A_Expr): ColumnRef | undefined {
  const operator = namesOf(name).at(-1) ?? "";
  const [higher, lower] = operator.startsWith("<") ? [rexpr, lexpr] : [lexpr, rexpr];
  return /^[<>]=?$/.test(operator) && columnIn(lower) === undefined ? columnIn(higher) : undefined;
}

function orderedIn(field: string, value: unknown): ColumnRef | undefined {
  switch (field) {
    case "A_Expr":
      return polledIn(value as A_Expr);
    case "FuncCall":
      return namesOf((value as FuncCall).funcname).at(-1) === "max"
        ? columnIn((value as FuncCall).args?.[0])
        : undefined;
    case "SortBy":
      return (value as SortBy).sortby_dir === "SORTBY_DESC" ? columnIn((value as SortBy).node) : undefined;
    default:
      return undefined;
  }
}

/** The columns by which it polls, or by which it looks for the newest rows. A name without a table may be of any. */
export function ordersOf(statement: Node): OrderedColumn[] {
  const tables: RangeVar[] = [];
  const columns: string[][] = [];
  walk(statement, (field, value) => {
    const column = orderedIn(field, value);
    void (column && columns.push(namesOf(column.fields).toReversed()));
    void (value !== null && "relname" in (value as object) && tables.push(value as RangeVar));
    return true;
  });
  return columns.flatMap(([column = "", range]) =>
    tables
      .filter(({ alias, relname }) => range === undefined || range === (alias?.aliasname ?? relname))
      .map((table) => ({ table, column })),
  );
}

const isOf = (
  { table, column }: OrderedColumn,
  { schema, relname }: TableFacts,
  { name }: ColumnFacts,
): boolean => table.relname === relname && (table.schemaname ?? schema) === schema && column === name;

/** `statements`: those that would ask all shards. The values of a shard key are drawn at home anyway. */
export function sequencesOf(
  { catalog, placement }: Setting,
  statements: readonly Statement[],
): SequenceAdvice[] {
  const frequentFirst = statements.toSorted((one, other) => other.calls - one.calls);
  return catalog.facts.tables.flatMap((table) => {
    const place = placement.places.get(table.name);
    return table.columns.flatMap((column): SequenceAdvice[] => {
      const { name, sequence } = column;
      if (!isSharded(place) || place.key === name || !sequence) {
        return [];
      }
      const needing = frequentFirst.find(({ orders }) => orders?.some((each) => isOf(each, table, column)));
      return [{ sequence, table: table.name, column: name, neededBy: needing?.text ?? null }];
    });
  });
}

export const obstaclesOfSequences = (
  { catalog }: Setting,
  sequences: readonly SequenceAdvice[],
): Obstacle[] =>
  sequences
    .filter(({ neededBy }) => neededBy !== null)
    .map(({ sequence, table, column, neededBy }) =>
      costs(
        "ordered_sequence",
        table,
        `the plan orders ${sequence}, because a statement relies on ${column} rising over all tenants: ${neededBy}; ` +
          `rows inserted into ${table}: ${rateText(catalog.tables.get(table)?.inserts ?? 0, catalog.facts)}`,
        'Each insert then takes a round trip to home. If the statement needs no such order, remove the sequence from "ordered" in the plan.',
      ),
    );
