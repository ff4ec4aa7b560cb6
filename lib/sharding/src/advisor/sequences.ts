/** Which sequences should be ordered: the application relies on their values rising over all tenants. */
import type { A_Expr, ColumnRef, FuncCall, Node, SelectStmt, WindowDef } from "libpg-query";
import { as, namesOf, tagOf } from "../planner/tree.ts";
import { rateText } from "./facts.ts";
import { columnIn, isColumnOf, type Mention, mentionsIn } from "./mentions.ts";
import { costs, type Obstacle, type Setting } from "./obstacle.ts";
import { isSharded } from "./placement.ts";
import { oneLine, summaryOf } from "./summary.ts";

type Statement = {
  readonly text: string;
  readonly calls: number;
  readonly orders?: readonly Mention[];
};

/** The sequence of a column of a sharded table. `neededBy`: the most frequent statement that needs it to be ordered. */
export type SequenceAdvice = {
  readonly sequence: string;
  readonly table: string;
  readonly column: string;
  readonly neededBy: string | null;
  /** The same statement with its line breaks. */
  readonly sql?: string;
};

/** In `id > $1` or `$1 < id`, which asks for the rows that have come since. */
function polledIn({ name, lexpr, rexpr }: A_Expr): ColumnRef | undefined {
  const operator = namesOf(name).at(-1) ?? "";
  const [higher, lower] = operator.startsWith("<") ? [rexpr, lexpr] : [lexpr, rexpr];
  return /^[<>]=?$/.test(operator) && columnIn(lower) === undefined ? columnIn(higher) : undefined;
}

/** Only the first sort column counts, because the later ones break ties. Those of DISTINCT ON form groups. */
function newestFirstIn(sorted: SelectStmt & WindowDef & FuncCall): ColumnRef | undefined {
  const { sortClause, orderClause, agg_order, distinctClause = [] } = sorted;
  const groups = distinctClause.filter((each) => tagOf(each) !== "").length;
  const first = as((sortClause ?? orderClause ?? agg_order)?.[groups], "SortBy");
  return first?.sortby_dir === "SORTBY_DESC" ? columnIn(first.node) : undefined;
}

const highestIn = ({ funcname, args }: FuncCall): ColumnRef | undefined =>
  namesOf(funcname).at(-1) === "max" ? columnIn(args?.[0]) : undefined;

/** The columns by which it polls, or by which it looks for the newest rows. */
export const ordersOf = (statement: Node): Mention[] =>
  mentionsIn(statement, (field, value) => [
    field === "A_Expr" ? polledIn(value) : field === "FuncCall" ? highestIn(value) : undefined,
    newestFirstIn(value),
  ]);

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
      const needing = frequentFirst.find(({ orders }) =>
        orders?.some((each) => isColumnOf(each, table, name)),
      );
      const need = needing ? { neededBy: oneLine(needing.text), sql: needing.text } : { neededBy: null };
      return [{ sequence, table: table.name, column: name, ...need }];
    });
  });
}

export const obstaclesOfSequences = (
  { catalog }: Setting,
  sequences: readonly SequenceAdvice[],
): Obstacle[] =>
  sequences.flatMap(({ sequence, table, column, sql }) => {
    if (sql === undefined) {
      return [];
    }
    const text =
      `the plan orders ${sequence}, because a statement relies on ${column} rising over all tenants: ${summaryOf(sql)}; ` +
      `rows inserted into ${table}: ${rateText(catalog.tables.get(table)?.inserts ?? 0, catalog.facts)}`;
    const mend =
      'Each insert then takes a round trip to home. If the statement needs no such order, remove the sequence from "ordered" in the plan.';
    return { ...costs("ordered_sequence", table, text, mend), sql };
  });
