/**
 * The rests that the gateway does itself: it merges sorted rows, and combines totals. It knows no types for that, because
 * each row comes with keys that are compared as bytes. See extension/src/sharding/executor/merge.c.
 */
import { commandComplete, int32Bytes, message } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { failure } from "../connections/messages.ts";
import type { End } from "./context.ts";
import { descriptionKind, kindAt, type Round } from "./pieces.ts";
import type { Reply } from "./reply.ts";

/** The first row of a chunk comes after the kind and a count. */
const firstRowAt = kindAt + 5;

/** The rows of one shard, of which one is at hand. */
class Cursor {
  readonly #reply: Reply;
  readonly #round: Round;
  readonly #shard: number;
  #chunks: Buffer[] = [];
  #chunk: Buffer = Buffer.alloc(0);
  /** Where the row's key begins, with its length. */
  #at = 0;

  constructor(reply: Reply, round: Round, shard: number) {
    this.#reply = reply;
    this.#round = round;
    this.#shard = shard;
  }

  get hasRow(): boolean {
    return this.#at < this.#chunk.length;
  }

  /** Waits for the next chunk. Returns false if the shard has no more. */
  async fill(): Promise<boolean> {
    while (!this.hasRow) {
      this.#chunks = this.#chunks.length > 0 ? this.#chunks : await this.#round.next(this.#shard);
      const chunk = this.#chunks.shift();
      if (chunk === undefined) {
        return false;
      }
      if (chunk[kindAt] === descriptionKind) {
        this.#reply.opens(chunk.subarray(kindAt + 1));
      } else {
        this.#chunk = chunk;
        this.#at = firstRowAt;
      }
    }
    return true;
  }

  get #keyEnd(): number {
    return this.#at + 4 + this.#chunk.readUInt32BE(this.#at);
  }

  isBefore(other: Cursor): boolean {
    return this.#chunk.compare(other.#chunk, other.#at + 4, other.#keyEnd, this.#at + 4, this.#keyEnd) < 0;
  }

  takeKey(): Buffer {
    const start = this.#at + 4;
    this.#at = this.#keyEnd;
    return this.#chunk.subarray(start, this.#at);
  }

  /** Skips that many keys, and returns the DataRow after them. */
  takeRow(keys: number): Buffer {
    for (let count = 0; count < keys; count++) {
      this.#at = this.#keyEnd;
    }
    const start = this.#at;
    this.#at += 1 + this.#chunk.readUInt32BE(start + 1);
    return this.#chunk.subarray(start, this.#at);
  }
}

const cursorsOf = (reply: Reply, round: Round): Cursor[] =>
  Array.from({ length: round.size }, (_, shard) => new Cursor(reply, round, shard));

/** `rule`: "OFFSET,LIMIT". Rows with equal keys come in the order of their shards. */
export async function mergeRows(reply: Reply, round: Round, rule: string): Promise<End> {
  const [offset = 0, limit = 0] = rule.split(",").map(Number);
  const open: Cursor[] = [];
  for (const cursor of cursorsOf(reply, round)) {
    void ((await cursor.fill()) && open.push(cursor));
  }
  let taken = 0;
  for (; open.length > 0 && taken < offset + limit; taken++) {
    const first = open.reduce((best, each) => (each.isBefore(best) ? each : best));
    const row = first.takeRow(1);
    if (taken >= offset) {
      reply.context.client.send(row);
    }
    if (!first.hasRow && !(await first.fill())) {
      open.splice(open.indexOf(first), 1);
    }
  }
  // A shard may still fail, and one that is cancelled would abort the transaction. Its own LIMIT bounds what is left.
  for (let shard = 0; shard < round.size; shard++) {
    while ((await round.next(shard)).length > 0) {
      // These rows come after the limit.
    }
  }
  return commandComplete(`SELECT ${Math.max(0, taken - offset)}`);
}

type Cell = { readonly key: Buffer; readonly value: Buffer | undefined };

function cellsOf(cursor: Cursor, columns: number): Cell[] {
  const keys = Array.from({ length: columns }, () => cursor.takeKey());
  const row = cursor.takeRow(0);
  let at = 7;
  return keys.map((key) => {
    const length = row.readInt32BE(at);
    at += 4 + Math.max(0, length);
    return { key, value: length < 0 ? undefined : row.subarray(at - length, at) };
  });
}

/** As PostgreSQL says it. */
const outOfRange = failure({ code: "22003", message: "bigint out of range" });

function sumOf(values: readonly Buffer[], isBinary: boolean): Buffer {
  const read = (value: Buffer): bigint => (isBinary ? value.readBigInt64BE() : BigInt(value.toString()));
  const sum = values.reduce((all, each) => all + read(each), 0n);
  if (BigInt.asIntN(64, sum) !== sum) {
    throw outOfRange;
  }
  const bytes = isBinary ? Buffer.alloc(8) : Buffer.from(String(sum));
  void (isBinary && bytes.writeBigInt64BE(sum));
  return bytes;
}

/** `rule` has a letter for each column: "c" for a count, "s" for a sum, "f" for the value with the first key. */
export async function mergeTotals(
  reply: Reply,
  round: Round,
  rule: string,
  formats: readonly number[],
): Promise<End> {
  const rows: Cell[][] = [];
  for (const cursor of cursorsOf(reply, round)) {
    while (await cursor.fill()) {
      rows.push(cellsOf(cursor, rule.length));
    }
  }
  const totals = [...rule].map((letter, column) => {
    const cells = rows.map((row) => row[column] as Cell);
    if (letter === "f") {
      return cells.sort((one, other) => one.key.compare(other.key))[0]?.value;
    }
    const values = cells.flatMap(({ value }) => value ?? []);
    const isBinary = formats[formats.length > 1 ? column : 0] === 1;
    return letter === "s" && values.length === 0 ? undefined : sumOf(values, isBinary);
  });
  const fields = totals.flatMap((each) =>
    each === undefined ? [int32Bytes(-1)] : [int32Bytes(each.length), each],
  );
  reply.context.client.send(message(be.dataRow, int32Bytes(totals.length).subarray(2), ...fields));
  return commandComplete("SELECT 1");
}
