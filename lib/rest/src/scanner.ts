/** Reads the words of one query parameter: names, fields with JSON paths, and lists. */
import { Refusal } from "./errors.ts";

export type Field = { name: string; path: { arrow: string; key: string | number }[] };

const deepest = 32;
const plainName = /[\p{L}\p{M}\p{N}_$ ]+(?:-(?!>)[\p{L}\p{M}\p{N}_$ ]+)*/uy;
const quotedText = /"(?:[^"\\]|\\.)*"/sy;
export const unquote = (text: string): string => text.slice(1, -1).replace(/\\(.)/gs, "$1");

export class Scanner {
  readonly #what: string;
  readonly #text: string;
  #at = 0;
  #depth = 0;

  constructor(what: string, text: string) {
    this.#what = what;
    this.#text = text;
  }

  /** Consumes the text if it comes next. A pattern must be sticky. */
  take(wanted: string | RegExp): string | undefined {
    let found: string | undefined;
    if (typeof wanted === "string") {
      found = this.#text.startsWith(wanted, this.#at) ? wanted : undefined;
    } else {
      wanted.lastIndex = this.#at;
      found = wanted.exec(this.#text)?.[0];
    }
    this.#at += found?.length ?? 0;
    return found;
  }

  need(wanted: string | RegExp, expecting?: string): string {
    return this.take(wanted) ?? this.fail(expecting ?? `"${wanted}"`);
  }

  fail(expecting: string): never {
    const next = this.#text[this.#at];
    throw new Refusal(
      "PGRST100",
      `"failed to parse ${this.#what} (${this.#text})" (line 1, column ${this.#at + 1})`,
      `unexpected ${next === undefined ? "end of input" : JSON.stringify(next)} expecting ${expecting}`,
    );
  }

  /** Returns what was read, if nothing is left. */
  whole<T>(result: T): T {
    return this.#at === this.#text.length ? result : this.fail('"," or end of input');
  }

  name(): string {
    const quoted = this.take(quotedText);
    return (
      (quoted === undefined ? this.take(plainName)?.trim() : unquote(quoted)) ||
      this.fail("field name (* or [a..z0..9_$])")
    );
  }

  field(name = this.name()): Field {
    const path: Field["path"] = [];
    for (let arrow = this.take(/->>?/y); arrow !== undefined; arrow = this.take(/->>?/y)) {
      path.push({ arrow, key: this.#key() });
    }
    return { name, path };
  }

  #key(): string | number {
    const index = this.take(/-?\d{1,9}(?=->|::|[.,)]|$)/y);
    if (index !== undefined) {
      return Number(index);
    }
    if (this.take("-")) {
      this.fail("digit");
    }
    const quoted = this.take(quotedText);
    return quoted === undefined
      ? this.need(
          /(?:[^.,>():-]|-(?!>))+/y,
          '"-", digit or any non reserved character different from: .,>()',
        ).trim()
      : unquote(quoted);
  }

  list<T>(item: () => T): T[] {
    if (++this.#depth > deepest) {
      this.fail(`at most ${deepest} levels of parentheses`);
    }
    const items: T[] = [];
    do {
      this.take(/\s+/y);
      items.push(item());
      this.take(/\s+/y);
    } while (this.take(","));
    this.#depth--;
    return items;
  }
}
