/** What lexers of SQL share: sets of words, and the ends of comments. */

const slash = 0x2f;
const star = 0x2a;

/** Words that a lexer knows: a hash finds the candidate, its bytes are compared. */
export class WordSet {
  readonly #buckets = new Map<number, Uint8Array[]>();
  /** Zero if no known word's hash ends like this. For most words of a statement, this one look is enough. */
  readonly #endings = new Uint8Array(4096);

  constructor(words: Iterable<string> = []) {
    for (const word of words) {
      this.add(word);
    }
  }

  add(word: string): void {
    const bytes = new TextEncoder().encode(word);
    const hash = hashOf(word);
    this.#endings[hash & 4095] = 1;
    const bucket = this.#buckets.get(hash);
    if (bucket === undefined) {
      this.#buckets.set(hash, [bytes]);
    } else if (!bucket.some((each) => sameWord(each, bytes, 0, bytes.length, false))) {
      bucket.push(bytes);
    }
  }

  get size(): number {
    return this.#buckets.size;
  }

  /** `hash` is that of the (lower-cased, if `fold`) bytes in [start, end). */
  has(hash: number, bytes: Uint8Array, start: number, end: number, fold: boolean): boolean {
    if (this.#endings[hash & 4095] === 0) {
      return false;
    }
    const bucket = this.#buckets.get(hash);
    if (bucket === undefined) {
      return false;
    }
    for (const each of bucket) {
      if (sameWord(each, bytes, start, end, fold)) {
        return true;
      }
    }
    return false;
  }
}

export const hashStart = 0x811c9dc5 | 0;

export function hashStep(hash: number, byte: number): number {
  return Math.imul(hash ^ byte, 0x01000193);
}

export function hashOf(word: string): number {
  let hash = hashStart;
  for (const byte of new TextEncoder().encode(word)) {
    hash = hashStep(hash, byte);
  }
  return hash;
}

function sameWord(word: Uint8Array, bytes: Uint8Array, start: number, end: number, fold: boolean): boolean {
  if (word.length !== end - start) {
    return false;
  }
  for (let at = 0; at < word.length; at++) {
    let byte = bytes[start + at] as number;
    if (fold && byte >= 0x41 && byte <= 0x5a) {
      byte += 32;
    }
    if (byte !== word[at]) {
      return false;
    }
  }
  return true;
}

export function skipLine(bytes: Uint8Array, start: number, end: number): number {
  let at = start;
  while (at < end && bytes[at] !== 0x0a && bytes[at] !== 0x0d) {
    at++;
  }
  return at;
}

export function skipComment(bytes: Uint8Array, start: number, end: number): number {
  let depth = 0;
  let at = start;
  while (at + 1 < end) {
    if (bytes[at] === slash && bytes[at + 1] === star) {
      depth++;
      at += 2;
    } else if (bytes[at] === star && bytes[at + 1] === slash) {
      depth--;
      at += 2;
      if (depth === 0) {
        return at;
      }
    } else {
      at++;
    }
  }
  return -1;
}
