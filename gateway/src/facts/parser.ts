/**
 * libpg-query, replaced whenever a text has broken it. A deeply nested text overflows the stack inside its WebAssembly,
 * which then never gets its stack and memory back. After some dozens of these it can't parse anything.
 */

import { createRequire } from "node:module";
import { setFlagsFromString } from "node:v8";
import type * as Library from "libpg-query";

/** A text of this length can't be nested deeply enough. */
export const longestHarmless = 2048;

let library: typeof Library | undefined;
let damaged = false;
let loading: Promise<void> | undefined;

async function replace(): Promise<void> {
  // V8's optimizer needs over 500 MB and a second for the grammar, which is one huge function, and gains next to nothing.
  setFlagsFromString("--no-wasm-dynamic-tiering");
  setFlagsFromString("--no-wasm-tier-up");
  const require = createRequire(import.meta.url);
  const fresh: typeof Library = require("libpg-query");
  delete require.cache[require.resolve("libpg-query")]; // the module has one instance
  await fresh.loadModule();
  library = fresh;
  damaged = false;
}

/** Ends when there is a sound parser. */
export async function loadParser(): Promise<void> {
  if (library === undefined || damaged) {
    loading ??= replace().finally(() => {
      loading = undefined;
    });
    await loading;
  }
}

/** False for long texts, during the moment in which the parser is replaced. */
export function canParse(length: number): boolean {
  if (damaged) {
    loadParser().catch(() => {}); // the next text tries again
  }
  return !damaged || length <= longestHarmless;
}

/** Throws if the text can't be parsed. */
export function statementsOf(text: string): Library.ParseResult["stmts"] {
  if (library === undefined || !canParse(text.length)) {
    throw new Error("the parser is being loaded");
  }
  try {
    return library.parseSync(text).stmts;
  } catch (error) {
    if (!(error instanceof library.SqlError)) {
      damaged = true;
      loadParser().catch(() => {}); // the next text tries again
    }
    throw error;
  }
}
