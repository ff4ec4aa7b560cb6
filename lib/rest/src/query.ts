/** Sorts the parameters of a URL by what they mean. */
import { Refusal } from "./errors.ts";
import {
  type Condition,
  type Item,
  looksLikeFilter,
  type Ordering,
  parseFilter,
  parseKey,
  parseLogic,
  parseNames,
  parseOrder,
  parseSelect,
} from "./grammar.ts";

/** What one parameter says about the resource at `path`. */
export type Modifier = { path: string[] } & (
  | { kind: "condition"; condition: Condition }
  | { kind: "order"; order: Ordering[] }
  | { kind: "limit" | "offset"; rows: number }
);
export type Query = {
  items: Item[];
  modifiers: Modifier[];
  arguments: [string, string][];
  columns?: string[];
  onConflict?: string[];
};

function modifierOf(key: string, value: string): Modifier {
  const { path, field } = parseKey(key);
  const word = field.path.length > 0 || key.endsWith('"') ? "" : field.name;
  switch (word) {
    case "order":
      return { path, kind: word, order: parseOrder(value) };
    case "limit":
    case "offset":
      if (!/^-?\d+$/.test(value)) {
        throw new Refusal(
          "PGRST100",
          `"failed to parse ${word} parameter (${value})" (line 1, column 1)`,
          "expecting a whole number",
        );
      }
      return { path, kind: word, rows: Math.min(Number(value), Number.MAX_SAFE_INTEGER) };
    case "and":
    case "or":
      return path.at(-1) === "not"
        ? { path: path.slice(0, -1), kind: "condition", condition: parseLogic(`not.${word}`, value) }
        : { path, kind: "condition", condition: parseLogic(word, value) };
    default:
      return { path, kind: "condition", condition: parseFilter(field, value) };
  }
}

export function parseQuery(text: string, takesArguments: boolean): Query {
  if (text.includes("%00") || text.includes("\0")) {
    throw new Refusal(
      "PGRST100",
      "The URL contains a zero byte",
      null,
      "PostgreSQL's names and texts can't have one. Remove it.",
    );
  }
  const query: Query = { items: [{ kind: "star" }], modifiers: [], arguments: [] };
  for (const [key, value] of new URLSearchParams(text)) {
    if (key === "select") {
      query.items = parseSelect(value);
    } else if (key === "columns") {
      query.columns = parseNames(key, value);
    } else if (key === "on_conflict") {
      query.onConflict = parseNames(key, value);
    } else if (
      takesArguments &&
      !/(?:^|\.)(?:order|limit|offset|and|or)$/.test(key) &&
      !looksLikeFilter(value)
    ) {
      query.arguments.push([key, value]);
    } else if (value !== "" || !/(?:^|\.)(?:limit|offset)$/.test(key)) {
      query.modifiers.push(modifierOf(key, value));
    }
  }
  return query;
}
