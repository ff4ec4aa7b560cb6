/** The texts of a statement whose constant expressions are computed first, see planner/constants.ts. */
import type { Parameter } from "../key-values.ts";
import { isWholeSubquery } from "../planner/constants.ts";
import { as } from "../planner/tree.ts";
import { rowsOf } from "../planner/writes.ts";
import { layoutOf, rowStarts } from "./insert.ts";
import type { PartRows } from "./parts.ts";
import type { Statement } from "./statements.ts";
import { behind, quotedName, type Token, tokensOf } from "./tokens.ts";

/** The first tokens of the subqueries that are values of VALUES. A part of a longer value would lose its collation. */
function subqueryStarts(tokens: readonly Token[], { node }: Statement): Set<number> {
  const insert = as(node, "InsertStmt");
  const rows =
    insert?.selectStmt && !insert.withClause ? rowStarts(tokens, layoutOf(tokens, insert).override) : [];
  const starts = new Set<number>();
  const values = (insert && rowsOf(insert)) ?? [];
  for (const [number, row] of rows.entries()) {
    let column = 0;
    for (let at = row + 1; tokens[at]?.value !== ")"; at = behind(tokens, at)) {
      const beginsValue = at === row + 1 || tokens[at - 1]?.value === ",";
      const isWhole = beginsValue && isWholeSubquery(values[number]?.[column++]);
      if (isWhole && tokens[at]?.value === "(" && /^(select|with)$/.test(tokens[at + 1]?.value ?? "")) {
        starts.add(at);
      }
    }
  }
  return starts;
}

/** How many tokens the call of statement_timestamp() has that begins here, or 0. */
function lengthOfTime(tokens: readonly Token[], text: string, at: number): number {
  const words = tokens
    .slice(at, at + 5)
    .map(({ start, end, value }) => value || text.slice(start + 1, end - 1));
  const [found] = /^(pg_catalog \. )?statement_timestamp \( \)/.exec(words.join(" ")) ?? [];
  const isCode = tokens[at]?.kind !== "string" && tokens[at - 1]?.value !== ".";
  return found === undefined || !isCode ? 0 : found.split(" ").length;
}

export type Constants = {
  /** It gives one row, with a column for each constant. */
  readonly sql: string;
  /** The statement with that row's values. Their parameters follow the client's. */
  filled(row: PartRows, clients: readonly Parameter[]): { text: string; parameters: Parameter[] };
};

/** `hasSubqueries`: the planner has found that those of VALUES may be computed first. */
export function constantsOf(statement: Statement, hasSubqueries: boolean): Constants {
  const { text } = statement;
  const tokens = tokensOf(text);
  const subqueries = hasSubqueries ? subqueryStarts(tokens, statement) : new Set<number>();
  const columns = ["pg_catalog.statement_timestamp()"];
  const places: { readonly start: number; readonly end: number; readonly column: number }[] = [];
  for (let at = 0; at < tokens.length;) {
    const next = subqueries.has(at) ? behind(tokens, at) : at + lengthOfTime(tokens, text, at);
    if (next > at) {
      const [start, end] = [tokens[at]?.start as number, tokens[next - 1]?.end as number];
      places.push({ start, end, column: subqueries.has(at) ? columns.push(text.slice(start, end)) - 1 : 0 });
    }
    at = Math.max(next, at + 1);
  }
  return {
    sql: `SELECT ${columns.join(", ")}`,
    filled(row, clients) {
      const parameters = [...clients];
      const values = new Map<number, string>();
      let [own, from] = ["", 0];
      for (const { start, end, column } of places) {
        const { name, type, bytes } = row.columns[column] as PartRows["columns"][number];
        // As a subquery it keeps the name that it would give to a column of RETURNING.
        const value =
          values.get(column) ??
          `(SELECT $${parameters.push({ typeOid: 0, binary: false, bytes })}::${type} AS ${quotedName(name)})`;
        values.set(column, value);
        own += text.slice(from, start) + value;
        from = end;
      }
      return { text: own + text.slice(from), parameters };
    },
  };
}
