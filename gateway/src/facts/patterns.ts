/**
 * Texts that come again with other constants. Most simple queries do, and then nothing about them has to be found out a
 * second time.
 */
import { skipString } from "./lexer.ts";
import type { StatementFacts } from "./statement-facts.ts";
import { hashStart, hashStep } from "./words.ts";

/** Which constants a text has, or may have without any difference. */
export const constants = { these: 0, "all numbers": 1, all: 3 } as const;

export type Known = {
  readonly facts: StatementFacts;
  /** See fingerprint.ts. */
  readonly fingerprint: number;
};

type Pattern = Known & {
  readonly hash: number;
  /** With a sign in the place of each constant. */
  readonly text: Uint8Array;
};

/** Longer texts are looked at each time. */
const longest = 2048;
/** One pattern each; the last that comes there stays. */
const places = 2048;

const kinds = new Uint8Array(256);
const letter = 1;
const digit = 2;
const special = 3;
for (let byte = 0; byte < 256; byte++) {
  if ((byte | 32) >= 0x61 && (byte | 32) <= 0x7a) {
    kinds[byte] = letter;
  } else if (byte >= 0x30 && byte <= 0x39) {
    kinds[byte] = digit;
  }
}
kinds.fill(letter, 0x80);
kinds[0x5f] = letter;
const quote = 0x27;
const doubleQuote = 0x22;
const dollar = 0x24;
const minus = 0x2d;
const slash = 0x2f;
const star = 0x2a;
/** These stand for a constant in a pattern. A text that has them itself has none. */
const anyNumber = 1;
const anyString = 2;
for (const byte of [0, anyNumber, anyString, quote, doubleQuote, dollar, minus, slash]) {
  kinds[byte] = special;
}

export class Patterns {
  readonly #all: (Pattern | undefined)[] = new Array(places).fill(undefined);
  /** The last one of those whose texts have the same bytes here and there. */
  readonly #recent: (Pattern | undefined)[] = new Array(256).fill(undefined);
  /** The pattern that was looked for last. */
  readonly #text = new Uint8Array(longest);
  #length = 0;
  #hash = 0;
  #constants = 0;

  clear(): void {
    this.#all.fill(undefined);
    this.#recent.fill(undefined);
  }

  /** What is known of the text in [start, end), or of one that has other constants. */
  find(bytes: Buffer, start: number, end: number): Known | undefined {
    const place = somewhere(bytes, start, end);
    const recent = this.#recent[place];
    if (recent !== undefined && fits(recent.text, bytes, start, end)) {
      return recent;
    }
    this.#length = 0;
    if (end - start > longest || !this.#strip(bytes, start, end)) {
      this.#length = 0;
      return undefined;
    }
    const pattern = this.#all[this.#hash & (places - 1)];
    if (pattern === undefined || pattern.hash !== this.#hash || !this.#is(pattern.text)) {
      return undefined;
    }
    this.#recent[place] = pattern;
    return pattern;
  }

  #is(text: Uint8Array): boolean {
    return text.length === this.#length && text.every((byte, at) => byte === this.#text[at]);
  }

  /** Those of the text that was looked for last. */
  get constants(): number {
    return this.#constants;
  }

  /** This holds for the text that was looked for last, and for all that differ only in their constants. */
  keep(known: Known): void {
    if (this.#length > 0) {
      const text = this.#text.slice(0, this.#length);
      this.#all[this.#hash & (places - 1)] = { ...known, hash: this.#hash, text };
    }
  }

  /** False: where its constants are isn't plain enough. */
  #strip(bytes: Buffer, start: number, end: number): boolean {
    const text = this.#text;
    let length = 0;
    let hash = hashStart;
    let inWord = false;
    let found: number = constants.these;
    let at = start;
    while (at < end) {
      let byte = bytes[at] as number;
      const kind = kinds[byte] as number;
      at++;
      if (kind === letter) {
        inWord = true;
      } else if (kind === digit) {
        if (!inWord) {
          at = afterDigits(bytes, at);
          found |= constants["all numbers"];
          byte = anyNumber;
        }
      } else if (kind === 0) {
        inWord = false;
      } else if (byte === quote) {
        at = skipString(bytes, at - 1, end);
        if (at < 0) {
          return false;
        }
        inWord = false;
        found |= constants.all;
        byte = anyString;
      } else if (byte === doubleQuote) {
        const close = bytes.indexOf(doubleQuote, at);
        if (close < 0 || close >= end) {
          return false;
        }
        for (at--; at < close; at++) {
          const each = bytes[at] as number;
          if (each <= anyString) {
            return false;
          }
          hash = hashStep(hash, each);
          text[length++] = each;
        }
        at++;
        inWord = false;
      } else if (byte === dollar) {
        // $1, or a dollar in a name; all else between dollars is rare
        if (!inWord && kinds[bytes[at] as number] !== digit) {
          return false;
        }
        inWord = true;
      } else {
        const next = bytes[at];
        const comment = (byte === minus && next === minus) || (byte === slash && next === star);
        if (comment || byte <= anyString) {
          return false;
        }
        inWord = false;
      }
      hash = hashStep(hash, byte);
      text[length++] = byte;
    }
    this.#length = length;
    this.#hash = hash;
    this.#constants = found;
    return true;
  }
}

function afterDigits(bytes: Buffer, start: number): number {
  let at = start;
  while (kinds[bytes[at] as number] === digit) {
    at++;
  }
  return at;
}

/** Tells most texts apart, and costs next to nothing. */
function somewhere(bytes: Buffer, start: number, end: number): number {
  let hash = 0;
  for (let at = start + 3; at < end && at < start + 48; at += 7) {
    hash = Math.imul(hash, 31) + (bytes[at] as number);
  }
  return hash & 255;
}

/** Whether the text in [start, end) has this pattern. */
function fits(pattern: Uint8Array, bytes: Buffer, start: number, end: number): boolean {
  const { length } = pattern;
  let at = start;
  for (let each = 0; each < length; each++) {
    const wanted = pattern[each] as number;
    if (wanted > anyString) {
      if (bytes[at] !== wanted) {
        return false;
      }
      at++;
    } else if (wanted === anyNumber) {
      const after = afterDigits(bytes, at);
      if (after === at) {
        return false;
      }
      at = after;
    } else {
      at = bytes[at] === quote ? skipString(bytes, at, end) : -1;
      if (at < 0) {
        return false;
      }
    }
  }
  return at === end;
}
