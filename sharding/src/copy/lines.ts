/**
 * The lines of COPY in text and CSV, read as PostgreSQL 18 reads them (copyfromparse.c). The options about NULL don't
 * matter here: a key is NOT NULL, so any shard refuses such a row.
 */
import { BadCopyData, type CopyFormat, type Reported, type Unit, type UnitReader } from "./format.ts";

const [newline, carriageReturn, backslash, dot] = [0x0a, 0x0d, 0x5c, 0x2e];

const letterEscapes = new Map([..."bfnrtv"].map((letter, at) => [letter, "\b\f\n\r\t\v".charCodeAt(at)]));

function unescaped(field: Uint8Array): Uint8Array {
  const bytes: number[] = [];
  for (let at = 0; at < field.length; at++) {
    if (field[at] !== backslash) {
      bytes.push(field[at] as number);
    } else if (at + 1 < field.length) {
      const next = String.fromCharCode(...field.subarray(at + 1, at + 4));
      const [all = next.charAt(0), octal, hex] = /^(?:([0-7]{1,3})|x([0-9a-fA-F]{1,2}))/.exec(next) ?? [];
      const number = Number.parseInt(octal ?? hex ?? "", octal === undefined ? 16 : 8);
      bytes.push(Number.isNaN(number) ? (letterEscapes.get(all) ?? all.charCodeAt(0)) : number);
      at += all.length;
    }
  }
  return Uint8Array.from(bytes);
}

function textField(line: Uint8Array, wanted: number, { delimiter }: CopyFormat): Uint8Array | undefined {
  let [start, field] = [0, 0];
  let at = 0;
  for (; at < line.length; at++) {
    if (line[at] === backslash) {
      at++;
    } else if (line[at] === delimiter) {
      if (field === wanted) {
        break;
      }
      field++;
      start = at + 1;
    }
  }
  const value = line.subarray(start, at);
  return field < wanted ? undefined : value.includes(backslash) ? unescaped(value) : value;
}

function csvField(line: Uint8Array, wanted: number, format: CopyFormat): Uint8Array | undefined {
  const value: number[] = [];
  let [field, isQuoted] = [0, false];
  for (let at = 0; at < line.length && field <= wanted; at++) {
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
      value.push(byte);
    }
  }
  return field < wanted ? undefined : Uint8Array.from(value);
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
      this.#format.kind === "csv" ? this.#scanCsv(bytes, from) : this.#scanText(bytes, start, from, last);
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
    const fieldOf = this.#format.kind === "csv" ? csvField : textField;
    return kind === "header" ? { kind, end } : { kind, end, key: fieldOf(line, this.#field, this.#format) };
  }

  #lineEndAt(bytes: Uint8Array, at: number): LineEnd {
    const isPair = this.#lineEnd !== "\r" && bytes[at + 1] === newline;
    const found = bytes[at] === newline ? "\n" : isPair ? "\r\n" : "\r";
    this.#lineEnd ??= found;
    if (found !== this.#lineEnd) {
      const how = this.#format.kind === "csv" ? "unquoted" : "literal";
      throw new BadCopyData(`${how} ${found === "\n" ? "newline" : "carriage return"} found in data`);
    }
    return found;
  }

  /** Up to the line's end, the data's end, or a backslash whose next byte is yet to come. */
  #scanText(bytes: Uint8Array, start: number, from: number, last: boolean): number {
    for (let at = from; at < bytes.length; at++) {
      const byte = bytes[at];
      if (
        byte === newline ||
        byte === carriageReturn ||
        (byte === backslash && at + 1 === bytes.length && !last)
      ) {
        return at;
      }
      if (byte === backslash && bytes[++at] === dot && at - 1 > start) {
        throw new BadCopyData("end-of-copy marker is not alone on its line");
      }
    }
    return bytes.length;
  }

  #scanCsv(bytes: Uint8Array, from: number): number {
    const { quote, escape: escaper } = this.#format;
    let [at, quoting] = [from, this.#quoting];
    for (; at < bytes.length; at++) {
      const byte = bytes[at];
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
