/**
 * The lines of COPY in text and CSV, read as PostgreSQL 18 reads them (copyfromparse.c). The options about NULL don't
 * matter here: a key is NOT NULL, so any shard refuses such a row.
 */
import { BadCopyData, type CopyFormat, type Reported, type Unit, type UnitReader } from "./format.ts";

const [newline, carriageReturn, backslash, dot] = [0x0a, 0x0d, 0x5c, 0x2e];

const letterEscapes = new Map([..."bfnrtv"].map((letter, at) => [letter, "\b\f\n\r\t\v".charCodeAt(at)]));

const oneLine = { first: 1, later: 1 };

/** No second byte is below "0". PostgreSQL refuses such data, but its lines still end where they seem to. */
export const isPair = (bytes: Uint8Array, at: number, leads: CopyFormat["leads"]): boolean =>
  leads?.(bytes[at] as number) === true && (bytes[at + 1] ?? 0) >= 0x30;

function unescaped(field: Uint8Array, { leads }: CopyFormat): Uint8Array {
  const bytes = new Uint8Array(field.length);
  let length = 0;
  for (let at = 0; at < field.length; at++) {
    if (isPair(field, at, leads)) {
      bytes[length++] = field[at] as number;
      bytes[length++] = field[++at] as number;
    } else if (field[at] !== backslash) {
      bytes[length++] = field[at] as number;
    } else if (at + 1 < field.length && !isPair(field, at + 1, leads)) {
      const next = String.fromCharCode(...field.subarray(at + 1, at + 4));
      const [all = next.charAt(0), octal, hex] = /^(?:([0-7]{1,3})|x([0-9a-fA-F]{1,2}))/.exec(next) ?? [];
      const number = Number.parseInt(octal ?? hex ?? "", octal === undefined ? 16 : 8);
      bytes[length++] = Number.isNaN(number) ? (letterEscapes.get(all) ?? all.charCodeAt(0)) : number;
      at += all.length;
    }
  }
  return bytes.subarray(0, length);
}

/** With its escapes. */
function textField(
  line: Uint8Array,
  wanted: number,
  { delimiter, leads }: CopyFormat,
): Uint8Array | undefined {
  let [start, field] = [0, 0];
  let at = 0;
  for (; at < line.length; at++) {
    if (line[at] === backslash) {
      at += isPair(line, at + 1, leads) ? 2 : 1;
    } else if (isPair(line, at, leads)) {
      at++;
    } else if (line[at] === delimiter) {
      if (field === wanted) {
        break;
      }
      field++;
      start = at + 1;
    }
  }
  return field < wanted ? undefined : line.subarray(start, at);
}

function csvField(line: Uint8Array, wanted: number, format: CopyFormat): Uint8Array | undefined {
  // No array of numbers: a quote that isn't closed makes the rest of the file one field.
  let value = new Uint8Array(64);
  let [field, isQuoted, length] = [0, false, 0];
  for (let at = 0; at < line.length && field <= wanted; at++) {
    if (length + 2 > value.length) {
      const larger = new Uint8Array(2 * value.length);
      larger.set(value);
      value = larger;
    }
    if (isPair(line, at, format.leads)) {
      if (field === wanted) {
        value[length++] = line[at] as number;
        value[length++] = line[at + 1] as number;
      }
      at++;
      continue;
    }
    const escapes =
      isQuoted &&
      line[at] === format.escape &&
      (line[at + 1] === format.escape || line[at + 1] === format.quote);
    const byte = line[escapes ? ++at : at] as number;
    if (!escapes && byte === format.quote) {
      isQuoted = !isQuoted;
    } else if (!isQuoted && byte === format.delimiter) {
      field++;
    } else if (field === wanted) {
      value[length++] = byte;
    }
  }
  return field < wanted ? undefined : value.slice(0, length);
}

type LineEnd = "\n" | "\r" | "\r\n";

export class LineReader implements UnitReader {
  readonly #format: CopyFormat;
  readonly #field: number;
  /** PostgreSQL 17 ends CSV at `\.`, too. The one shard that got this line would drop the rest of its rows. */
  readonly #csvHasMarker: boolean;
  #next: "header" | "row" | "nothing";
  /** The first line decides. Each shard would go by its own first line, so the others are checked here. */
  #lineEnd: LineEnd | undefined;
  /** How far the incomplete line has been read, and the state of CSV there. */
  #scanned = 0;
  #quoting: "outside" | "inside" | "escaped" = "outside";
  /** In its quotes. */
  #newlines = 0;
  #returns = 0;

  constructor(format: CopyFormat, field: number, reported: Reported) {
    this.#csvHasMarker = Number.parseInt(reported.get("server_version") ?? "", 10) < 18;
    this.#format = format;
    this.#field = field;
    this.#next = format.header ? "header" : "row";
  }

  read(bytes: Uint8Array, start: number, last: boolean): Unit | undefined {
    if (this.#next === "nothing") {
      return { kind: "nothing", end: bytes.length };
    }
    const from = start + this.#scanned;
    const at =
      this.#format.kind === "csv"
        ? this.#scanCsv(bytes, from, last)
        : this.#scanText(bytes, start, from, last);
    const mayGoOn = bytes[at] === carriageReturn && at + 1 === bytes.length;
    if (!last && (mayGoOn || (bytes[at] !== newline && bytes[at] !== carriageReturn))) {
      this.#scanned = at - start;
      return undefined;
    }
    this.#scanned = 0;
    const end = at === bytes.length ? at : at + this.#lineEndAt(bytes, at).length;
    const line = bytes.subarray(start, at);
    const kind = this.#next;
    const mayBeMarker =
      this.#format.kind === "text" ||
      (this.#csvHasMarker && (bytes[start + 2] === newline || bytes[start + 2] === carriageReturn));
    if (mayBeMarker && line[0] === backslash && line[1] === dot) {
      if (line.length > 2 || end === at) {
        throw new BadCopyData("end-of-copy marker is not alone on its line");
      }
      this.#next = "nothing";
      // The shards must see that the header is missing.
      return { kind: kind === "header" ? kind : "nothing", end };
    }
    this.#next = "row";
    const lines = this.#takeLines();
    if (kind === "header") {
      return { kind, end, lines };
    }
    if (this.#format.kind === "csv") {
      return { kind, end, lines, key: csvField(line, this.#field, this.#format) };
    }
    const key = textField(line, this.#field, this.#format);
    return key?.includes(backslash) === true
      ? { kind, end, lines, key: unescaped(key, this.#format), isUtf8: key.every((byte) => byte < 0x80) }
      : { kind, end, lines, key };
  }

  #takeLines(): NonNullable<Unit["lines"]> {
    const [newlines, returns] = [this.#newlines, this.#returns];
    this.#newlines = 0;
    this.#returns = 0;
    return newlines + returns === 0
      ? oneLine
      : { first: 1 + returns, later: 1 + (this.#lineEnd === "\n" ? newlines : returns) };
  }

  #lineEndAt(bytes: Uint8Array, at: number): LineEnd {
    const hasBoth = this.#lineEnd !== "\r" && bytes[at + 1] === newline;
    const found = bytes[at] === newline ? "\n" : hasBoth ? "\r\n" : "\r";
    this.#lineEnd ??= found;
    if (found !== this.#lineEnd) {
      const how = this.#format.kind === "csv" ? "unquoted" : "literal";
      throw new BadCopyData(`${how} ${found === "\n" ? "newline" : "carriage return"} found in data`);
    }
    return found;
  }

  /** Up to the line's end, the data's end, or a backslash or a pair whose rest is yet to come. */
  #scanText(bytes: Uint8Array, start: number, from: number, last: boolean): number {
    const { leads } = this.#format;
    for (let at = from; at < bytes.length; at++) {
      const byte = bytes[at] as number;
      if (
        byte === newline ||
        byte === carriageReturn ||
        (at + 1 === bytes.length && !last && (byte === backslash || leads?.(byte) === true))
      ) {
        return at;
      }
      if (leads !== undefined && (leads(byte) || (byte === backslash && leads(bytes[at + 1] ?? 0)))) {
        at += Number(isPair(bytes, at, leads)); // a backslash before a pair is looked at alone
        continue;
      }
      if (byte === backslash && bytes[++at] === dot && at - 1 > start) {
        throw new BadCopyData("end-of-copy marker is not alone on its line");
      }
    }
    return bytes.length;
  }

  #scanCsv(bytes: Uint8Array, from: number, last: boolean): number {
    const { quote, escape: escaper, leads } = this.#format;
    let [at, quoting] = [from, this.#quoting];
    for (; at < bytes.length; at++) {
      const byte = bytes[at] as number;
      if (leads?.(byte) === true) {
        if (at + 1 === bytes.length && !last) {
          break;
        }
        at += Number(isPair(bytes, at, leads));
      } else if (byte <= carriageReturn && quoting !== "outside") {
        this.#newlines += Number(byte === newline);
        this.#returns += Number(byte === carriageReturn);
      }
      if (quoting === "escaped") {
        quoting = "inside";
      } else if (byte === quote) {
        quoting = quoting === "inside" ? "outside" : "inside";
      } else if (quoting === "inside") {
        quoting = byte === escaper ? "escaped" : quoting;
      } else if (byte === newline || byte === carriageReturn) {
        break;
      }
    }
    this.#quoting = quoting;
    return at;
  }
}
