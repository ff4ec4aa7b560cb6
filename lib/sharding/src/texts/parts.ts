/** The texts of a statement that runs in parts, see planner/parts.ts. */
import type { Parameter } from "../key-values.ts";
import { behind, quotedName, tokensOf } from "./tokens.ts";

/** `head`: all before the query's opening bracket, such as `o (id) AS`. */
export type WithQuery = { readonly head: string; readonly body: string };

/** What a part has returned. */
export type PartRows = {
  readonly head: string;
  readonly count: number;
  readonly columns: readonly {
    readonly name: string;
    /** It may end with a collation. */
    readonly type: string;
    /** The text of the only row's value, or else that of an array with the values of all rows. */
    readonly bytes: Uint8Array | null;
  }[];
};

/** Takes the first WITH queries off a statement. Undefined: its WITH is in brackets. */
export function splitWith(text: string, count: number): { queries: WithQuery[]; rest: string } | undefined {
  const tokens = tokensOf(text);
  if (count === 0 || tokens[0]?.value !== "with") {
    return count === 0 ? { queries: [], rest: text } : undefined;
  }
  const queries: WithQuery[] = [];
  let end = 0;
  while (queries.length < count) {
    const name = end + 1;
    const afterColumns = tokens[name + 1]?.value === "(" ? behind(tokens, name + 1) : name + 1;
    const open = tokens.findIndex(({ value }, at) => at > afterColumns && value === "(");
    end = behind(tokens, open);
    queries.push({
      head: text.slice(tokens[name]?.start, tokens[open - 1]?.end),
      body: text.slice(tokens[open + 1]?.start, tokens[end - 2]?.end),
    });
  }
  const hasMore = tokens[end]?.value === ",";
  return { queries, rest: `${hasMore ? "WITH " : ""}${text.slice(tokens[end + Number(hasMore)]?.start)}` };
}

export const temporaryQuery = (name: string): WithQuery => ({
  head: `${quotedName(name)} AS`,
  body: `SELECT * FROM ${quotedName(name)}`,
});

const textArrayOid = 1009;

/** Adds its parameters. One row has plain values, so that the planner can route by them. */
function queryOf({ columns, count }: PartRows, parameters: Parameter[]): string {
  const typeOid = count === 1 ? 0 : textArrayOid;
  const given = columns.map(({ bytes }) => `$${parameters.push({ typeOid, binary: false, bytes })}`);
  const values = count === 1 ? given : columns.map((_, at) => `c${at}`);
  const list = columns
    .map(({ name, type }, at) => `${values[at]}::${type} AS ${quotedName(name)}`)
    .join(", ");
  if (columns.length === 0) {
    return `SELECT FROM pg_catalog.generate_series(1, ${count})`;
  }
  const arrays = given.map((each) => `pg_catalog.unnest(${each})`).join(", ");
  return count === 1
    ? `SELECT ${list}`
    : `SELECT ${list} FROM ROWS FROM (${arrays}) v (${values.join(", ")})`;
}

/** Puts the rows of earlier parts in front of a part, as WITH queries. Their parameters follow the client's. */
export function withRows(
  text: string,
  earlier: readonly PartRows[],
  clients: readonly Parameter[],
): { text: string; parameters: Parameter[] } {
  const parameters = [...clients];
  const queries = earlier.map((part) => `${part.head} (${queryOf(part, parameters)})`).join(", ");
  const [first, second] = tokensOf(text);
  if (earlier.length === 0 || first?.value !== "with") {
    return { text: earlier.length === 0 ? text : `WITH ${queries} ${text}`, parameters };
  }
  const { end } = second?.value === "recursive" ? second : first;
  return { text: `${text.slice(0, end)} ${queries}, ${text.slice(end)}`, parameters };
}
