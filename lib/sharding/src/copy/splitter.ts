/** COPY FROM: each row goes to the shard of its key, unchanged. */
import { hashBytes, type KeyHash, type KeyType, nullKeyHash } from "../key-hash.ts";
import { isTimeType } from "../key-times.ts";
import { hashOfBinary, hashOfText } from "../key-values.ts";
import { type Group, type ShardedTable, type ShardName, shardOf, shardsOf } from "../map.ts";
import { parentType, textOfBinary } from "../parents.ts";
import type { CopiedKey } from "../plans.ts";
import type { ClientError } from "../refusals.ts";
import type { Statement } from "../texts/statements.ts";
import { type Doubt, doubtOf } from "./doubts.ts";
import {
  BadCopyData,
  type CopyFormat,
  formatOf,
  linesOf,
  type Reported,
  type Unit,
  type UnitReader,
} from "./format.ts";
import { HeldData, tooLong } from "./held.ts";
import { LineNumbers } from "./line-numbers.ts";
import { LineReader } from "./lines.ts";
import { TupleReader } from "./tuples.ts";

/** What is wrong with the data at this line of the file. */
export type DataError = ClientError & { readonly line: number };

export type Split = {
  readonly data: ReadonlyMap<ShardName, Uint8Array>;
  /** It comes behind `data`. The COPY must fail on all shards. */
  readonly error?: DataError;
  /** More rows wait for the hashes of these keys. The next call must be `resolve`. */
  readonly doubts?: readonly Doubt[];
};

/** So much waits behind a key in doubt, so that one question is for many rows. */
const waitingBytes = 512 * 1024;

/** A longer key is taken as it is. If a shard reads it otherwise, the table's constraint refuses the row. */
const longestDoubtBytes = 64 * 1024 * 1024;

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
const space = 0x20;

/** PostgreSQL also reads other spaces, other bases and underscores. */
const mayBeInteger = (text: string): boolean => /\d/.test(text) && !/[^\s\d_+\-a-fox]/i.test(text);

/** A row that PostgreSQL will refuse, or skip with ON_ERROR, gets 0. Undefined: the key is in doubt. */
function hashOf(type: KeyType, key: Uint8Array, binary: boolean, isUtf8: boolean): KeyHash | undefined {
  if (key.length > longestDoubtBytes) {
    return hashBytes(key);
  }
  if (type === "text") {
    const isSure = key.at(-1) !== space && (isUtf8 || key.every((byte) => byte < 0x80));
    return isSure ? hashBytes(key) : undefined;
  }
  if (binary) {
    return hashOfBinary(type, key) ?? 0;
  }
  const text = decoder.decode(key);
  return (
    hashOfText(type, text) ?? ((type === "integer" ? mayBeInteger(text) : isTimeType(type)) ? undefined : 0)
  );
}

/** It may be the only part itself. */
export function joined(parts: readonly Uint8Array[]): Uint8Array {
  if (parts.length === 1) {
    return parts[0] as Uint8Array;
  }
  const all = new Uint8Array(parts.reduce((sum, { length }) => sum + length, 0));
  let at = 0;
  for (const part of parts) {
    all.set(part, at);
    at += part.length;
  }
  return all;
}

/** `line`: of the file, where it ends. */
type Row = { readonly unit: Unit; readonly bytes: Uint8Array; readonly line: number };
type Parts = Map<ShardName, Uint8Array[]>;

export class RowSplitter {
  /** Each of them runs the client's COPY, and gets the header. */
  readonly shards: readonly ShardName[];
  readonly format: CopyFormat;
  readonly group: Group;
  /** Each of its values is a doubt: only the shards know where that parent is. */
  readonly follower: ShardedTable | undefined;
  readonly #reader: UnitReader;
  readonly #numbers: ReadonlyMap<ShardName, LineNumbers>;
  readonly #held = new HeldData();
  #lines: number;
  #rows = 0;
  /** From the first row in doubt on, because each shard gets its rows in the order of the file. */
  #waiting: { readonly row: Row; readonly key: KeyHash | Doubt }[] = [];
  #waitingBytes = 0;
  #error: DataError | undefined;
  #shardsOfRows: ShardName[] | undefined;

  /** For a statement whose plan is "lines". `linesBefore`: earlier statements have taken so much of the file. */
  constructor(
    { node }: Statement,
    { group, field, follower }: CopiedKey,
    reported: Reported,
    linesBefore = 0,
  ) {
    this.format = formatOf(node, reported);
    this.group = group;
    this.follower = follower;
    this.shards = shardsOf(group);
    this.#reader =
      this.format.kind === "binary" ? new TupleReader(field) : new LineReader(this.format, field, reported);
    this.#numbers = new Map(this.shards.map((shard) => [shard, new LineNumbers()]));
    this.#lines = linesBefore;
  }

  /** Of the file, so far. */
  get lines(): number {
    return this.#lines;
  }

  get rows(): number {
    return this.#rows;
  }

  /** Gives a list that gets the shard of each row from now on. */
  noteShards(): ShardName[] {
    this.#shardsOfRows = [];
    return this.#shardsOfRows;
  }

  /** Before the first row: the shards will name their lines at the end of the COPY. */
  keepAllLines(): void {
    for (const numbers of this.#numbers.values()) {
      numbers.keepAll();
    }
  }

  /** The file's number for a line that a shard has named. Undefined: it is too long ago. */
  lineInFile(shard: ShardName, line: number): number | undefined {
    const found = this.#numbers.get(shard)?.inFile(line);
    return found === "next" ? this.#lines + 1 : found;
  }

  /** The first line that has this key, of those that wait. */
  lineOfDoubt(doubt: Doubt): number {
    return this.#waiting.find(({ key }) => key === doubt)?.row.line ?? this.#lines;
  }

  /** The data may be cut anywhere. Neither `bytes` nor the result shares memory with the splitter. */
  push(bytes: Uint8Array): Split {
    if (this.#error === undefined) {
      this.#held.add([bytes]);
    }
    return this.#split(false);
  }

  end(): Split {
    return this.#split(true);
  }

  /** Gives the rows that have waited, up to the first whose key has no hash here. */
  resolve(hashes: ReadonlyMap<Doubt, KeyHash>): Split {
    const parts: Parts = new Map();
    for (const { row, key } of this.#waiting) {
      const hash = typeof key === "string" ? hashes.get(key) : key;
      if (hash === undefined) {
        break;
      }
      this.#give(parts, shardOf(this.group, hash), row);
    }
    this.#waiting = [];
    this.#waitingBytes = 0;
    return { data: dataOf(parts), ...(this.#error && { error: this.#error }) };
  }

  #split(last: boolean): Split {
    const parts: Parts = new Map();
    try {
      if (this.#error === undefined) {
        this.#dealInto(parts, last);
      }
    } catch (error) {
      if (!(error instanceof BadCopyData)) {
        throw error;
      }
      this.#error = { code: "22P04", message: error.message, line: this.#lines + 1 };
    }
    const asks = last || this.#error !== undefined || this.#waitingBytes >= waitingBytes;
    if (asks && this.#waiting.length > 0) {
      const doubts = new Set(this.#waiting.map(({ key }) => key).filter((key) => typeof key === "string"));
      return { data: dataOf(parts), doubts: [...doubts] };
    }
    return { data: dataOf(parts), ...(this.#error && { error: this.#error }) };
  }

  #dealInto(parts: Parts, last: boolean): void {
    const { bytes } = this.#held;
    let start = 0;
    while (start < bytes.length) {
      const unit = this.#reader.read(bytes, start, last);
      if (unit === undefined) {
        break;
      }
      // The data of a later statement repeats the header.
      const counts = unit.kind === "row" || (unit.kind === "header" && this.#lines === 0);
      this.#lines += counts ? linesOf(unit, this.#lines === 0) : 0;
      const row = { unit, bytes: bytes.subarray(start, unit.end), line: this.#lines };
      if (unit.kind === "row") {
        this.#deal(parts, row, unit.key, this.format.isUtf8 || unit.isUtf8 === true);
      } else if (unit.kind === "header") {
        for (const shard of this.shards) {
          this.#give(parts, shard, row);
        }
      }
      start = unit.end;
    }
    this.#held.drop(start);
    this.#error = this.#held.isTooLong ? { ...tooLong, line: this.#lines + 1 } : undefined;
  }

  #deal(parts: Parts, row: Row, field: Uint8Array | undefined, isUtf8: boolean): void {
    const { follower } = this;
    const isBinary = this.format.kind === "binary";
    const key = field && follower && isBinary ? textOfBinary(parentType(follower), field) : field;
    const hash =
      key === undefined ? nullKeyHash : follower ? undefined : hashOf(this.group.type, key, isBinary, isUtf8);
    this.#rows++;
    if (hash !== undefined && this.#waiting.length === 0) {
      this.#give(parts, shardOf(this.group, hash), row);
    } else {
      this.#waiting.push({ row, key: hash ?? doubtOf(key as Uint8Array, isUtf8) });
      this.#waitingBytes += row.bytes.length;
    }
  }

  #give(parts: Parts, shard: ShardName, { unit, bytes, line }: Row): void {
    const numbers = this.#numbers.get(shard) as LineNumbers;
    numbers.add(linesOf(unit, numbers.isEmpty), line);
    void (unit.kind === "row" && this.#shardsOfRows?.push(shard));
    (parts.get(shard) ?? parts.set(shard, []).get(shard))?.push(bytes);
  }
}

const dataOf = (parts: Parts): Split["data"] =>
  new Map([...parts].map(([shard, own]) => [shard, joined(own)]));
