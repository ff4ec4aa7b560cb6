/** The parts of PREPARE and EXECUTE, as texts. */
import { behind, type Token, tokensOf } from "./tokens.ts";

/** What stands between the commas in the brackets that this token opens. */
function itemsAt(text: string, tokens: readonly Token[], open: number): string[] {
  if (tokens[open]?.value !== "(") {
    return [];
  }
  const [items, close] = [[] as string[], behind(tokens, open) - 1];
  for (let first = open + 1, at = first; at <= close; at = at === close ? at + 1 : behind(tokens, at)) {
    if (at === close || tokens[at]?.value === ",") {
      items.push(text.slice(tokens[first]?.start, tokens[at - 1]?.end));
      first = at + 1;
    }
  }
  return items;
}

/** `PREPARE name (types) AS statement`. `start`: of the statement in the text. */
export function partsOfPrepare(text: string): { readonly types: string[]; readonly start: number } {
  const tokens = tokensOf(text);
  const as = tokens[2]?.value === "(" ? behind(tokens, 2) : 2;
  return { types: itemsAt(text, tokens, 2), start: tokens[as + 1]?.start ?? text.length };
}

/** Options of EXPLAIN in brackets may have any name, and so may a new table. */
function executeAt(tokens: readonly Token[]): number {
  let [at, creates] = [0, false];
  while (
    at < tokens.length &&
    (tokens[at]?.value !== "execute" || (creates && tokens[at - 1]?.value !== "as"))
  ) {
    creates ||= tokens[at]?.value === "create";
    at = behind(tokens, at);
  }
  return at;
}

/** Of `[EXPLAIN …] [CREATE TABLE … AS] EXECUTE name (arguments)`. */
export function argumentsOfExecute(text: string): string[] {
  const tokens = tokensOf(text);
  return itemsAt(text, tokens, executeAt(tokens) + 2);
}

export function beforeExecute(text: string): string {
  const tokens = tokensOf(text);
  return text.slice(0, tokens[executeAt(tokens)]?.start);
}
