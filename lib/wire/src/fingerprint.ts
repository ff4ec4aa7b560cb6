/**
 * What stays the same of a query that comes again and again: its text without constants, comments, spaces and the case
 * of its words. A list of constants counts as one, and so do the rows of VALUES. Names that programs make up
 * (savepoints, cursors) are constants, too, and so are values that are written like names.
 */
import "./buffer.ts";
import { OptionValues, verbsWithOptions } from "./option-values.ts";
import { hashOf, hashStart, hashStep, skipComment, skipLine, WordSet } from "./sql-words.ts";

/** What comes later in a text doesn't count: words, signs and constants, and how long all of them may be. */
const maxParts = 1_000;
export const lookedAt = 16 * 1024;
const longestShown = 500;

const space = 1;
const letter = 2;
const digit = 3;
const classes = new Uint8Array(256);
for (let byte = 0; byte < 256; byte++) {
  if (byte === 0x20 || (byte >= 0x09 && byte <= 0x0d) || byte === 0x3b) {
    classes[byte] = space; // a semicolon separates, and no more
  } else if (byte >= 0x30 && byte <= 0x39) {
    classes[byte] = digit;
  } else if (((byte | 32) >= 0x61 && (byte | 32) <= 0x7a) || byte === 0x5f || byte >= 0x80) {
    classes[byte] = letter;
  }
}

const quote = 0x27;
const doubleQuote = 0x22;
const dollar = 0x24;
const ampersand = 0x26;
const letterU = 0x75;
const open = 0x28;
const close = 0x29;
const comma = 0x2c;
const minus = 0x2d;
const dot = 0x2e;
const slash = 0x2f;
const star = 0x2a;
const backslash = 0x5c;
const semicolon = 0x3b;
const questionMark = 0x3f;

/** What follows these words is made up, or is a value. */
const oneWordCounts = new WordSet(
  "savepoint release rollback fetch move close deallocate listen unlisten notify".split(" "),
);
const setWord = new WordSet(["set"]);
const scopeWords = new WordSet(["local", "session"]);
/** Constants where others may stand as well: in a list, and as the first of a row. */
const constantWords = new WordSet(["null", "default", "true", "false"]);
/**
 * Constants everywhere but in IS TRUE and IS NOT FALSE. Outside of lists they aren't shown, but they count for the
 * fingerprint, because a ban of a query must hold in the next release, too.
 */
const booleanWords = new WordSet(["true", "false"]);
const [isHash, notHash] = [hashOf("is"), hashOf("not")];

/** Where in a statement the reading is. Of `rest`, and of what follows a setting's name, only one `?` is kept. */
const place = { start: 0, body: 1, name: 2, afterName: 3, rest: 4 } as const;

function placeAfterWord(now: number, hash: number, bytes: Buffer, from: number, to: number): number {
  if (now === place.name) {
    return scopeWords.has(hash, bytes, from, to, true) ? place.name : place.afterName;
  }
  if (oneWordCounts.has(hash, bytes, from, to, true)) {
    return place.rest;
  }
  return setWord.has(hash, bytes, from, to, true) ? place.name : place.body;
}

/** Returns the place of the part that begins with `byte`, in a statement that begins with SET. */
function placeInSetting(now: number, byte: number): number {
  const isName = now === place.name && (classes[byte] === letter || byte === doubleQuote);
  return isName || byte === dot ? place.name : place.rest;
}

/** What came last. */
const came = { other: 0, open: 1, constant: 2, constantAndComma: 3, row: 4, rowAndComma: 5, is: 6 } as const;

/** Puts the parts of a text together: to a number and, if somebody wants to read it, to a text. */
class Fold {
  #hash = hashStart;
  #last: number = came.other;
  /** As they were behind the first constant of a list, and behind the first row. */
  #listHash = 0;
  #rowHash = 0;
  /** The open row stands behind another one. */
  #again = false;
  readonly reads: boolean;
  #text = "";
  #listText = "";
  #rowText = "";

  constructor(reads: boolean) {
    this.reads = reads;
  }

  begin(): void {
    this.#hash = hashStart;
    this.#last = came.other;
    this.#again = false;
  }

  get hash(): number {
    return this.#hash;
  }

  get text(): string {
    return this.#text;
  }

  /** Another constant may stand here just as well. */
  get inList(): boolean {
    return this.#last === came.open || this.#last === came.constantAndComma;
  }

  get isAfterIs(): boolean {
    return this.#last === came.is;
  }

  word(hash: number): void {
    this.#hash = Math.imul(this.#hash ^ hash, 0x01000193);
    this.#last = hash === isHash || (hash === notHash && this.#last === came.is) ? came.is : came.other;
    this.#again = false;
  }

  constant(): void {
    if (this.#last === came.constantAndComma) {
      this.#hash = this.#listHash;
      this.#text = this.#listText;
    } else {
      this.#hash = hashStep(this.#hash, questionMark);
      this.#listHash = this.#hash;
      if (this.reads) {
        this.show("?");
        this.#listText = this.#text;
      }
    }
    this.#last = came.constant;
  }

  sign(byte: number): void {
    const before = this.#last;
    this.#hash = hashStep(this.#hash, byte);
    if (this.reads) {
      this.#text += String.fromCharCode(byte);
    }
    this.#last = came.other;
    if (byte === comma && before === came.constant) {
      this.#last = came.constantAndComma;
    } else if (byte === comma && before === came.row) {
      this.#last = came.rowAndComma;
    } else if (byte === open) {
      this.#again = before === came.rowAndComma;
      this.#last = came.open;
    } else if (byte === close) {
      if (before === came.constant) {
        this.#rowEnds();
      }
      this.#again = false;
    }
  }

  #rowEnds(): void {
    if (this.#again) {
      this.#hash = this.#rowHash;
      this.#text = this.#rowText;
    } else {
      this.#rowHash = this.#hash;
      this.#rowText = this.#text;
    }
    this.#last = came.row;
  }

  /** The text goes on, but isn't looked at any further: whether a row has just begun is chance. */
  cut(): void {
    if (this.#again || this.#last === came.rowAndComma) {
      this.#hash = this.#rowHash;
      this.#text = this.#rowText;
    } else if (this.#last === came.constantAndComma) {
      this.#hash = this.#listHash;
      this.#text = this.#listText;
    }
  }

  /** Only for those who read it. */
  show(part: string): void {
    if (this.reads) {
      this.#text += part;
    }
  }

  /** Another statement begins. The number doesn't depend on it. */
  separate(): void {
    if (this.reads) {
      this.#text = `${this.#text.trimEnd()}; `;
    }
  }

  /** One constant stands for the rest of a statement, which begins at `at`. */
  rest(bytes: Buffer, at: number, end: number): void {
    if (this.reads) {
      const first = partAt(bytes, at, end);
      this.space();
      this.show(first === "=" || first === "to" ? `${bytes.latin1Slice(at, at + first.length)} ` : "");
    }
    this.constant();
  }

  space(): void {
    if (this.reads && !this.#text.endsWith(" ")) {
      this.#text += " ";
    }
  }
}

const forHash = new Fold(false);
/** Takes the parts that don't count. They are still read, to find the end of their statement. */
const discarded = new Fold(false);

/** Of the statement in [start, end), without its terminating zero. */
export function fingerprintOf(bytes: Buffer, start: number, end: number): number {
  forHash.begin();
  look(bytes, start, end, forHash);
  return forHash.hash;
}

/** The same to be read. */
export function withoutConstants(bytes: Buffer, start: number, end: number): string {
  const fold = new Fold(true);
  look(bytes, start, end, fold);
  const text = fold.text.trim();
  return text.length > longestShown ? `${text.slice(0, longestShown)} ...` : text;
}

function look(bytes: Buffer, start: number, end: number, result: Fold): void {
  const stop = end - start > lookedAt ? start + lookedAt : end;
  let at = start;
  let fold = result;
  let now: number = place.start;
  let hasEnded = false;
  let parts = 0;
  let options: OptionValues | undefined;
  while (at < stop) {
    const byte = bytes[at] as number;
    const kind = classes[byte];
    if (kind === space) {
      if (byte === semicolon) {
        fold = result;
        now = place.start;
        options = undefined;
        hasEnded = parts > 0;
      }
      at++;
      fold.space();
      continue;
    }
    if ((byte === minus || byte === slash) && isComment(bytes, at)) {
      at = afterComment(bytes, at, stop);
      fold.space();
      continue;
    }
    if (parts++ === maxParts) {
      result.cut();
      return;
    }
    if (hasEnded) {
      result.separate();
      hasEnded = false;
    }
    if (now > place.body) {
      now = now === place.rest ? now : placeInSetting(now, byte);
      if (now === place.rest) {
        result.rest(bytes, at, stop);
        fold = discarded;
        now = place.body;
      }
    }
    const meaning = options?.next(partAt(bytes, at, stop));
    if (kind === letter) {
      const from = at;
      let hash = hashStart;
      for (; at < stop; at++) {
        let each = bytes[at] as number;
        if (each >= 0x41 && each <= 0x5a) {
          each += 32;
        } else if (classes[each] !== letter && classes[each] !== digit && each !== dollar) {
          break;
        }
        hash = hashStep(hash, each);
      }
      if (at === from + 1 && isStringPrefix(bytes, from)) {
        at = skipString(bytes, bytes[at] === quote ? at : at + 1, stop, (byte | 32) === 0x65);
        fold.constant();
      } else if (meaning === "value" || (fold.inList && constantWords.has(hash, bytes, from, at, true))) {
        fold.constant();
      } else {
        if (fold.reads) {
          const isBoolean = !fold.isAfterIs && booleanWords.has(hash, bytes, from, at, true);
          fold.show(isBoolean ? "?" : bytes.utf8Slice(from, at));
        }
        fold.word(hash);
      }
      if (now === place.start && verbsWithOptions.has(hash, bytes, from, at, true)) {
        options = new OptionValues(partAt(bytes, from, stop));
      }
      now = now === place.body ? now : placeAfterWord(now, hash, bytes, from, at);
    } else if (kind === digit || (byte === dot && classes[bytes[at + 1] as number] === digit)) {
      at = afterName(bytes, at, stop, dot); // 1.5, 0x1F, 1_000, 2e5
      fold.constant();
    } else if (byte === quote) {
      at = skipString(bytes, at, stop, false);
      fold.constant();
    } else if (byte === dollar) {
      at = skipDollar(bytes, at, stop);
      fold.constant();
    } else if (byte === doubleQuote) {
      at = readQuotedName(bytes, at, stop, fold, meaning === "value");
      now = now === place.name ? place.afterName : now;
    } else {
      fold.sign(byte);
      at++;
    }
    if (meaning === "setting" || meaning === "rest") {
      now = meaning === "setting" ? place.name : place.rest;
      options = undefined;
    }
  }
  if (stop < end) {
    result.cut();
  }
}

/** Returns the word at `start` in lower case, or the first character of anything else. */
function partAt(bytes: Buffer, start: number, end: number): string {
  const after = classes[bytes[start] as number] === letter ? afterName(bytes, start, end, dollar) : start + 1;
  return bytes.latin1Slice(start, after).toLowerCase();
}

/** The letter at `at` begins E'…', B'…', X'…', N'…' or U&'…'. */
const isStringPrefix = (bytes: Buffer, at: number): boolean =>
  bytes[at + 1] === quote ||
  (((bytes[at] as number) | 32) === letterU && bytes[at + 1] === ampersand && bytes[at + 2] === quote);

/** Returns the offset after its closing quote. */
function readQuotedName(bytes: Buffer, start: number, end: number, fold: Fold, isValue: boolean): number {
  let at = start;
  let hash = hashStart;
  do {
    hash = hashStep(hash, bytes[at++] as number);
  } while (at < end && bytes[at] !== doubleQuote);
  if (isValue) {
    fold.constant();
  } else {
    fold.word(hash);
    if (fold.reads) {
      fold.show(bytes.utf8Slice(start, Math.min(at + 1, end)));
    }
  }
  return at + 1;
}

const isComment = (bytes: Buffer, at: number): boolean =>
  bytes[at + 1] === (bytes[at] === minus ? minus : star);

function afterComment(bytes: Buffer, start: number, end: number): number {
  const after = bytes[start] === minus ? skipLine(bytes, start, end) : skipComment(bytes, start, end);
  return after < 0 || after > end ? end : after;
}

/** Behind letters and digits, and the sign that may be among them. */
function afterName(bytes: Buffer, start: number, end: number, sign = 0): number {
  let at = start;
  while (at < end && ((classes[bytes[at] as number] as number) >= letter || bytes[at] === sign)) {
    at++;
  }
  return at;
}

/**
 * `start`: its quote. A backslash before a quote may end the string or not, depending on settings: then all that follows
 * counts as constant.
 */
function skipString(bytes: Buffer, start: number, end: number, escapes: boolean): number {
  let at = start + 1;
  while (at < end) {
    const byte = bytes[at] as number;
    if (byte === backslash) {
      const next = bytes[at + 1];
      // In SJIS, BIG5 and GBK it can be the second byte of a character.
      const unsure = !escapes || (bytes[at - 1] as number) >= 0x80;
      if (unsure && (next === quote || (escapes && next === backslash))) {
        return end;
      }
      at += escapes ? 2 : 1;
    } else if (byte !== quote) {
      at++;
    } else if (bytes[at + 1] === quote) {
      at += 2;
    } else {
      return at + 1;
    }
  }
  return end;
}

/** A parameter ($1), or a text between dollars ($$…$$, $name$…$name$). */
function skipDollar(bytes: Buffer, start: number, end: number): number {
  const at = afterName(bytes, start + 1, end);
  if (bytes[at] !== dollar && (bytes[at - 1] as number) >= 0x80) {
    return end; // In SJIS, BIG5 and GBK the name may go on, because a character's second byte can look like a sign.
  }
  if (bytes[at] !== dollar || classes[bytes[start + 1] as number] === digit) {
    return at;
  }
  const after = at + 1;
  const found = bytes.subarray(after, end).indexOf(bytes.subarray(start, after));
  return found < 0 ? end : found + after + after - start;
}
