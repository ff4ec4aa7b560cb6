/** A statement for people to read. That of an ORM begins with a long list of columns, which says the least about it. */
import { behind, type Token, tokensOf } from "../texts/tokens.ts";

/** In characters. A statement up to `whole` isn't shortened. */
const longest = { whole: 300, list: 60, clause: 300, summary: 1_500 };
const maxDepth = 20;

const clauseWords =
  /^(with|select|from|where|group|having|order|limit|offset|for|union|intersect|except|insert|values|update|set|delete|returning)$/;
/** All items of their lists matter. */
const tellingWords = /^(with|from|where|order)$/;

export const oneLine = (sql: string): string => sql.replace(/[\s\p{Cc}]+/gu, " ");

/** A token, or brackets with their shortened content. `text` begins with a space if one was before it. */
type Piece = { readonly value: string; readonly text: string; readonly hasQuery: boolean };

const textOf = (pieces: readonly Piece[]): string => pieces.map(({ text }) => text).join("");

function clauseText(pieces: readonly Piece[]): string {
  const comma = pieces.findIndex(({ value }) => value === ",");
  const isLongList =
    comma > 0 && !tellingWords.test(pieces[0]?.value ?? "") && textOf(pieces).length > longest.list;
  const kept = isLongList ? pieces.slice(0, comma) : pieces;
  const text = textOf(kept) + (isLongList ? ", …" : "");
  // A subquery has been shortened already, and its end has its conditions.
  return text.length <= longest.clause || kept.some(({ hasQuery }) => hasQuery)
    ? text
    : `${text.slice(0, longest.clause).replace(/ \S*$/, "")} …`;
}

function shortened(sql: string, tokens: readonly Token[], depth: number): string {
  const clauses: Piece[][] = [[]];
  for (let at = 0, next = 0; at < tokens.length; at = next) {
    next = behind(tokens, at);
    const [{ start, end, value }, before] = [tokens[at] as Token, tokens[at - 1]];
    const inner = tokens.slice(at + 1, next - 1);
    const content = depth < maxDepth ? shortened(sql, inner, depth + 1) : "…";
    const text = sql.slice(start, end) + (next > at + 1 ? content + tokens[next - 1]?.value : "");
    if (clauseWords.test(value) && before?.value !== "." && before?.value !== "distinct") {
      clauses.push([]);
    }
    clauses.at(-1)?.push({
      value,
      text: (before !== undefined && before.end < start ? " " : "") + oneLine(text),
      hasQuery: inner.some((token) => token.value === "select"),
    });
  }
  return clauses.map(clauseText).join("");
}

/** One line. A long statement loses its comments, all but the first item of its long lists, and the ends of long clauses. */
export function summaryOf(sql: string): string {
  const whole = oneLine(sql);
  const text = whole.length <= longest.whole ? whole : shortened(sql, tokensOf(sql), 0);
  const half = longest.summary / 2;
  return text.length <= longest.summary ? text : `${text.slice(0, half)} … ${text.slice(-half)}`;
}
