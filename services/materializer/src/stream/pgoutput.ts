/** The messages of PostgreSQL's plugin pgoutput, version 1. Values stay the text that the source wrote. */
import { hash } from "node:crypto";
import type { Lsn } from "./lsn.ts";
import type { TableName } from "./plan.ts";

/** A value can have 1 GB, and a string only half of that. Even the most columns of this size fit into one string. */
const maxStringBytes = 32 << 10;

/**
 * A string has one character for each byte of UTF-8. Longer values, and only they, are buffers. Undefined: a large value
 * that the change left as it was, and didn't send.
 */
export type Value = string | Buffer | null | undefined;
export type Row = Value[];

export type Relation = TableName & {
  readonly kind: "relation";
  readonly id: number;
  readonly columns: readonly {
    readonly name: string;
    readonly typeId: number;
    readonly modifier: number;
    readonly identifies: boolean;
  }[];
};

export type Change = { readonly relation: number; readonly bytes: number } & (
  | { readonly kind: "insert"; readonly row: Row }
  /** `old` has the columns that identify the row. It is sent only if they changed, or if they are all columns. */
  | { readonly kind: "update"; readonly old: Row | undefined; readonly row: Row }
  | { readonly kind: "delete"; readonly old: Row }
);

export type Message =
  /** `lsn`: where its commit record begins. */
  | { readonly kind: "begin"; readonly lsn: Lsn }
  /** `lsn`: where it ends. */
  | { readonly kind: "commit"; readonly lsn: Lsn }
  | Relation
  | Change
  | { readonly kind: "truncate"; readonly relations: readonly number[] }
  /** Types, origins and logical messages. */
  | { readonly kind: "other" };

class Reader {
  readonly #bytes: Buffer;
  /** One string for a short message is faster than one for each value. */
  readonly #text: string | undefined;
  at = 1;

  constructor(bytes: Buffer) {
    this.#bytes = bytes;
    this.#text = bytes.length > maxStringBytes ? undefined : bytes.toString("latin1");
  }

  letter(): string {
    return String.fromCharCode(this.#bytes[this.at++] ?? 0);
  }

  number(size: 1 | 2 | 4): number {
    this.at += size;
    return this.#bytes.readUIntBE(this.at - size, size);
  }

  name(): string {
    const from = this.at;
    this.at = this.#bytes.indexOf(0, from) + 1;
    return this.#bytes.toString("utf8", from, this.at - 1);
  }

  #value(length: number): Value {
    const from = this.at;
    this.at += length;
    return length > maxStringBytes
      ? Buffer.copyBytesFrom(this.#bytes, from, length)
      : (this.#text?.slice(from, this.at) ?? this.#bytes.toString("latin1", from, this.at));
  }

  row(): Row {
    const row: Row = [];
    for (let left = this.number(2); left > 0; left--) {
      const form = this.letter();
      if (form === "t") {
        row.push(this.#value(this.number(4)));
      } else {
        row.push(form === "n" ? null : undefined);
      }
    }
    return row;
  }
}

function relationOf(reader: Reader): Relation {
  const [id, schema, name] = [reader.number(4), reader.name(), reader.name()];
  reader.letter();
  const columns = Array.from({ length: reader.number(2) }, () => {
    const column = { identifies: reader.number(1) === 1, name: reader.name(), typeId: reader.number(4) };
    return { ...column, modifier: reader.number(4) | 0 };
  });
  return { kind: "relation", id, schema, name, columns };
}

/** Keeps nothing of `bytes`, which the connection uses again. */
export function decode(bytes: Buffer): Message {
  const reader = new Reader(bytes);
  const tag = String.fromCharCode(bytes.readUInt8(0));
  switch (tag) {
    case "B":
      return { kind: "begin", lsn: bytes.readBigUInt64BE(1) };
    case "C":
      return { kind: "commit", lsn: bytes.readBigUInt64BE(10) };
    case "R":
      return relationOf(reader);
    case "I":
    case "U":
    case "D": {
      const relation = reader.number(4);
      const old = reader.letter() === "N" ? undefined : reader.row();
      if (tag === "D") {
        return { kind: "delete", relation, bytes: bytes.length, old: old ?? [] };
      }
      reader.at += old === undefined ? 0 : 1;
      return tag === "I"
        ? { kind: "insert", relation, bytes: bytes.length, row: reader.row() }
        : { kind: "update", relation, bytes: bytes.length, old, row: reader.row() };
    }
    case "T": {
      const length = reader.number(4);
      reader.number(1);
      return { kind: "truncate", relations: Array.from({ length }, () => reader.number(4)) };
    }
    case "Y":
    case "O":
    case "M":
      return { kind: "other" };
    default:
      throw new Error(`the source sent a message of the unknown kind "${tag}"`);
  }
}

export function readable(value: string | Buffer): string {
  if (typeof value !== "string") {
    return value.toString();
  }
  return /^[\0-\x7f]*$/.test(value) ? value : Buffer.from(value, "latin1").toString();
}

/** A short text without a zero byte, which is the same only for equal values. UTF-8 has no byte above 0xf4. */
export function identityOf(value: Value): string {
  if (typeof value === "string") {
    return value;
  }
  return value === null || value === undefined ? "\xfe" : `\xff${hash("sha256", value)}`;
}
