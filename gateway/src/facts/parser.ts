/**
 * libpg-query, which is loaded on demand. A deeply nested text overflows the stack inside its WebAssembly. The library
 * then throws, and replaces its instance by itself.
 */

import { createRequire } from "node:module";
import { setFlagsFromString } from "node:v8";
import type * as Library from "libpg-query";

/** A text of this length can't be nested deeply enough. */
export const longestHarmless = 2048;

let library: typeof Library | undefined;

export async function loadParser(): Promise<void> {
  if (library === undefined) {
    // V8's optimizer needs over 500 MB and a second for the grammar, which is one huge function, and gains next to nothing.
    setFlagsFromString("--no-wasm-dynamic-tiering");
    setFlagsFromString("--no-wasm-tier-up");
    const loaded: typeof Library = createRequire(import.meta.url)("libpg-query");
    await loaded.loadModule();
    library = loaded;
  }
}

/** Throws if the text can't be parsed. */
export function statementsOf(text: string): Library.ParseResult["stmts"] {
  if (library === undefined) {
    throw new Error("the parser is being loaded");
  }
  return library.parseSync(text).stmts;
}
