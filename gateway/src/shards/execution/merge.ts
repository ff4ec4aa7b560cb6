/**
 * Answers that need no rest on a shard. The gateway passes rows on, merges sorted rows, or combines totals. It knows no types
 * for that, because each row comes with keys that are compared as bytes. See extension/src/sharding/executor/merge.c.
 */
import { commandComplete, int32Bytes, message } from "@quorate/wire/build.ts";
import { be, int32 } from "@quorate/wire/codec.ts";
import { failure } from "../connections/messages.ts";
import { descriptionKind, kindAt, type Outcome, type Round } from "./pieces.ts";
import type { Reply } from "./reply.ts";

/** It yields the index of a shard, and gets that shard's next chunks. So the same code works with and without waiting. */
type Steps<Result> = Generator<number, Result, Buffer[]>;

/** The first row of a chunk comes after the kind and a count. */
export const firstRowAt = kindAt + 5;

/** The rows of one shard, of which one is at hand. */
class Cursor {
  readonly #reply: Reply;
  readonly #shard: number;
  #chunks: Buffer[] = [];
  #chunk: Buffer = noChunk;
  /** Where the row's key begins, with its length. */
  #at = 0;

  constructor(reply: Reply, shard: number) {
    this.#reply = reply;
    this.#shard = shard;
  }

  get hasRow(): boolean {
    return this.#at < this.#chunk.length;
  }

  /** Gets the next chunk, if this one is used up. Returns false if the shard has no more. */
  *fill(): Steps<boolean> {
    while (!this.hasRow) {
      this.#chunks = this.#chunks.length > 0 ? this.#chunks : yield this.#shard;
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
    return this.#at + 4 + int32(this.#chunk, this.#at);
  }

  /** Most keys differ after a few bytes, so this loop is quicker than a call of `Buffer.compare`. */
  isBefore(other: Cursor): boolean {
    const end = this.#keyEnd;
    const otherEnd = other.#keyEnd;
    let at = this.#at + 4;
    let otherAt = other.#at + 4;
    while (at < end && otherAt < otherEnd && this.#chunk[at] === other.#chunk[otherAt]) {
      at++;
      otherAt++;
    }
    return (
      otherAt < otherEnd && (at === end || (this.#chunk[at] as number) < (other.#chunk[otherAt] as number))
    );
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
    this.#at += 1 + int32(this.#chunk, start + 1);
    return this.#chunk.subarray(start, this.#at);
  }
}

const noChunk = Buffer.alloc(0);

/** The rows of one shard after the other. They have no keys. */
function* joinRows(reply: Reply, shards: number): Steps<Buffer> {
  let count = 0;
  for (let shard = 0; shard < shards; shard++) {
    for (let chunks = yield shard; chunks.length > 0; chunks = yield shard) {
      for (const chunk of chunks) {
        if (chunk[kindAt] === descriptionKind) {
          reply.opens(chunk.subarray(kindAt + 1));
        } else {
          const rows = int32(chunk, kindAt + 1);
          count += rows;
          reply.context.client.send(chunk.subarray(firstRowAt), rows);
        }
      }
    }
  }
  return commandComplete(`SELECT ${count}`);
}

/** `rule`: "OFFSET,LIMIT". Rows with equal keys come in the order of their shards. */
function* mergeRows(reply: Reply, shards: number, rule: string): Steps<Buffer> {
  const [offset = 0, limit = 0] = rule.split(",").map(Number);
  const open: Cursor[] = [];
  for (let shard = 0; shard < shards; shard++) {
    const cursor = new Cursor(reply, shard);
    void ((yield* cursor.fill()) && open.push(cursor));
  }
  let taken = 0;
  for (; open.length > 0 && taken < offset + limit; taken++) {
    const first = open.reduce((best, each) => (each.isBefore(best) ? each : best));
    const row = first.takeRow(1);
    if (taken >= offset) {
      reply.context.client.send(row);
    }
    if (!first.hasRow && !(yield* first.fill())) {
      open.splice(open.indexOf(first), 1);
    }
  }
  // A shard may still fail, and one that is cancelled would abort the transaction. Its own LIMIT bounds what is left.
  for (let shard = 0; shard < shards; shard++) {
    while ((yield shard).length > 0) {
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
function* mergeTotals(reply: Reply, shards: number, rule: string, formats: readonly number[]): Steps<Buffer> {
  const rows: Cell[][] = [];
  for (let shard = 0; shard < shards; shard++) {
    const cursor = new Cursor(reply, shard);
    while (yield* cursor.fill()) {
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

function stepsOf(
  reply: Reply,
  round: Round,
  { kind, rule }: Outcome,
  formats: readonly number[],
): Steps<Buffer> {
  for (const notice of round.earlyNotices) {
    reply.hear(notice);
  }
  if (kind === "totals") {
    return mergeTotals(reply, round.size, rule, formats);
  }
  return kind === "merged" ? mergeRows(reply, round.size, rule) : joinRows(reply, round.size);
}

/** Gives the client its rows as they come, and returns the CommandComplete. The outcome must need no rest. */
export async function answerFrom(
  reply: Reply,
  round: Round,
  outcome: Outcome,
  formats: readonly number[],
): Promise<Buffer> {
  const steps = stepsOf(reply, round, outcome, formats);
  let step = steps.next();
  while (step.done !== true) {
    step = steps.next(await round.next(step.value));
  }
  return step.value;
}

/** The same for a round that has ended without an error. */
export function answerNow(reply: Reply, round: Round, outcome: Outcome, formats: readonly number[]): Buffer {
  const steps = stepsOf(reply, round, outcome, formats);
  let step = steps.next();
  while (step.done !== true) {
    step = steps.next(round.nextNow(step.value));
  }
  return step.value;
}
