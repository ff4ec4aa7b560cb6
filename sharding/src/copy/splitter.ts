/** COPY FROM: each row goes to the shard of its key, unchanged. */
import { hashBytes } from "../key-hash.ts";
import { isTimeType } from "../key-times.ts";
import { hashOfBinary, hashOfText } from "../key-values.ts";
import { type Group, type ShardName, shardOf, shardsOf } from "../map.ts";
import { as } from "../planner/tree.ts";
import { type ClientError, errorOf, type RefusedPlan, refused } from "../refusals.ts";
import type { Statement } from "../texts/statements.ts";
import { BadCopyData, type CopyFormat, formatOf, type Reported, type UnitReader } from "./format.ts";
import { LineReader } from "./lines.ts";
import { TupleReader } from "./tuples.ts";

/** After an error the COPY must fail on all shards. */
export type Split = { readonly data: ReadonlyMap<ShardName, Uint8Array>; readonly error?: ClientError };

/** Undefined: the key's value is in doubt. */
type Placer = (key: Uint8Array | undefined) => ShardName | undefined;

/** A row is held until it is complete. */
export const longestRowBytes = 64 * 1024 * 1024;

export const tooLong: ClientError = {
  code: "54000",
  message: "a row of COPY into a sharded table is longer than 64 MB",
  hint: "Look for a quote that isn't closed. Use INSERT for such a row.",
};

const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** PostgreSQL also reads other spaces, other bases and underscores. */
const mayBeInteger = (text: string): boolean => /\d/.test(text) && !/[^\s\d_+\-a-fox]/i.test(text);

/** A row that PostgreSQL will refuse, or skip with ON_ERROR, goes to the first shard. */
function placerOf(group: Group, binary: boolean, isUtf8: boolean): Placer {
  const { type } = group;
  return (key) => {
    if (key === undefined) {
      return shardOf(group, 0);
    }
    if (type === "text") {
      return isUtf8 || key.every((byte) => byte < 0x80) ? shardOf(group, hashBytes(key)) : undefined;
    }
    if (binary) {
      return shardOf(group, hashOfBinary(type, key) ?? 0);
    }
    const text = decoder.decode(key);
    const hash = hashOfText(type, text);
    return hash === undefined && (type === "integer" ? mayBeInteger(text) : isTimeType(type))
      ? undefined
      : shardOf(group, hash ?? 0);
  };
}

export function joined(parts: readonly Uint8Array[]): Uint8Array {
  const all = new Uint8Array(parts.reduce((sum, { length }) => sum + length, 0));
  let at = 0;
  for (const part of parts) {
    all.set(part, at);
    at += part.length;
  }
  return all;
}

export class CopySplitter {
  readonly kind = "splitter";
  /** Each of them runs the client's COPY, and gets the header. */
  readonly shards: readonly ShardName[];
  readonly #table: string;
  readonly #reader: UnitReader;
  readonly #place: Placer;
  /** Its first bytes are the beginning of an incomplete row. */
  #buffer = new Uint8Array(0);
  #held = 0;
  #error: ClientError | undefined;

  constructor(table: string, shards: readonly ShardName[], reader: UnitReader, place: Placer) {
    this.#table = table;
    this.shards = shards;
    this.#reader = reader;
    this.#place = place;
  }

  /** The data may be cut anywhere. Neither `bytes` nor the result shares memory with the splitter. */
  push(bytes: Uint8Array): Split {
    const length = this.#held + bytes.length;
    if (this.#error === undefined) {
      if (length > this.#buffer.length) {
        const larger = new Uint8Array(2 * length);
        larger.set(this.#buffer.subarray(0, this.#held));
        this.#buffer = larger;
      }
      this.#buffer.set(bytes, this.#held);
      this.#held = length;
    }
    return this.#split(false);
  }

  end(): Split {
    return this.#split(true);
  }

  #split(last: boolean): Split {
    const parts = new Map<ShardName, Uint8Array[]>();
    try {
      this.#error ??= this.#dealInto(parts, last);
    } catch (error) {
      if (!(error instanceof BadCopyData)) {
        throw error;
      }
      this.#error = { code: "22P04", message: error.message };
    }
    if (this.#error !== undefined) {
      return { data: new Map(), error: this.#error };
    }
    return { data: new Map([...parts].map(([shard, own]) => [shard, joined(own)])) };
  }

  #dealInto(parts: Map<ShardName, Uint8Array[]>, last: boolean): ClientError | undefined {
    const bytes = this.#buffer.subarray(0, this.#held);
    let start = 0;
    while (start < bytes.length) {
      const unit = this.#reader.read(bytes, start, last);
      if (unit === undefined) {
        break;
      }
      const shards =
        unit.kind === "row" ? [this.#place(unit.key)] : unit.kind === "header" ? this.shards : [];
      for (const shard of shards) {
        if (shard === undefined) {
          return errorOf({ id: "key_in_doubt", name: this.#table });
        }
        const own = parts.get(shard) ?? [];
        own.push(bytes.subarray(start, unit.end));
        parts.set(shard, own);
      }
      start = unit.end;
    }
    if (start > 0) {
      this.#buffer = bytes.slice(start);
      this.#held = this.#buffer.length;
    }
    return this.#held > longestRowBytes ? tooLong : undefined;
  }
}

/** In the others a byte of a character may look like a delimiter or a backslash. */
const keepsAscii =
  /^(utf8|unicode|sqlascii|latin\d+|iso8859\d+|win(dows)?(125\d|866|874)|koi8[ru]?|euc[a-z0-9]+)$/;

/** Binary texts are always in the client's encoding. */
const encodingOf = ({ kind, encoding }: CopyFormat, clientEncoding: string): string =>
  kind === "binary" ? clientEncoding : (encoding ?? clientEncoding);

const plainName = (encoding: string): string => encoding.toLowerCase().replace(/[^a-z0-9]/g, "");

export function whyUnreadable(format: CopyFormat, clientEncoding: string): RefusedPlan | undefined {
  const encoding = encodingOf(format, clientEncoding);
  if (format.kind !== "binary" && !keepsAscii.test(plainName(encoding))) {
    return refused("unsupported", `COPY in the encoding ${encoding}`);
  }
  return format.hasRejectLimit ? refused("unsupported", "REJECT_LIMIT") : undefined;
}

/** For a statement whose plan is "lines". */
export function copySplitter(
  { node }: Statement,
  { group, field }: { readonly group: Group; readonly field: number },
  reported: Reported,
): CopySplitter | RefusedPlan {
  const clientEncoding = reported.get("client_encoding") ?? "";
  const format = formatOf(node);
  const binary = format.kind === "binary";
  const encoding = plainName(encodingOf(format, clientEncoding));
  const refusal = whyUnreadable(format, clientEncoding);
  if (refusal !== undefined) {
    return refusal;
  }
  return new CopySplitter(
    as(node, "CopyStmt")?.relation?.relname ?? "",
    shardsOf(group),
    binary ? new TupleReader(field) : new LineReader(format, field, reported),
    placerOf(group, binary, /^(utf8|unicode|sqlascii)$/.test(encoding)),
  );
}
