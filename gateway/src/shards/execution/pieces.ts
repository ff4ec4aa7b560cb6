/**
 * One round of `quorate.pieces()` on several shards, see extension/src/sharding/executor/pieces.c. The shards work at
 * the same time, but their answers are taken one after the other, so the same rows always come in the same order.
 */

import { setTimeout as sleep } from "node:timers/promises";
import type { Parameter } from "@quorate/sharding";
import { syncBytes } from "@quorate/wire/build.ts";
import { be, fe, int32, putInt32 } from "@quorate/wire/codec.ts";
import { heardClock } from "../connections/clock.ts";
import { execute, type Failure, failure } from "../connections/messages.ts";
import type { Options, Taker } from "../connections/pending.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { GatherOutcome } from "../routing/statements.ts";
import type { Reply } from "./reply.ts";

export const piecesSql = "SELECT quorate.pieces()";
const [stageSql, deliverSql] = ["SELECT quorate.stage()", "SELECT quorate.deliver()"];

/** A shard trusts these texts, so no client may send them. */
export const isGatewaysCall = (text: string): boolean => [piecesSql, stageSql, deliverSql].includes(text);

export type Question = {
  readonly text: string;
  readonly parameters: readonly Parameter[];
  readonly gatherer: string;
  /** Without a transaction of the session: what its shards would have agreed on. */
  readonly alone?: { readonly stamp: bigint; readonly nowUs: bigint };
  /** Of the client's rows, if it may get them from each shard as they are. */
  readonly formats: readonly number[] | undefined;
  /** The columns of its temporary tables, as an array of texts. */
  readonly temporary: string | undefined;
  /** The shards may leave the rest to the gateway, see merge.ts. Only for the first round. */
  readonly merges?: boolean | undefined;
};

const oids = { bytea: 17, int8: 20, text: 25, texts: 1009 } as const;

/** A string goes as text. */
type Argument = Omit<Parameter, "bytes"> & { readonly bytes: Parameter["bytes"] | string };

const given = (typeOid: number, value: Buffer | string | bigint | undefined): Argument => ({
  typeOid,
  binary: typeof value === "object",
  bytes: typeof value === "bigint" ? String(value) : (value ?? null),
});

const lengthOf = ({ bytes }: Argument): number =>
  typeof bytes === "string" ? Buffer.byteLength(bytes) : (bytes?.length ?? 0);

const executeAll = execute("", 0);
const noFormats = Buffer.alloc(0);

/** Parse, Bind and Execute, without a Sync. It writes into one buffer, because every read of several shards calls it. */
export function call(sql: string, values: readonly Argument[] = []): Buffer {
  const count = values.length;
  const bindAt = 9 + Buffer.byteLength(sql) + 4 * count;
  const executeAt = values.reduce((sum, each) => sum + 6 + lengthOf(each), bindAt + 13);
  const request = Buffer.allocUnsafe(executeAt + executeAll.length).fill(0, 0, bindAt + 9 + 2 * count);
  request[0] = fe.parse;
  putInt32(request, 1, bindAt - 1);
  const typesAt = request.writeUInt16BE(count & 0xffff, 7 + request.write(sql, 6));
  request[bindAt] = fe.bind;
  putInt32(request, bindAt + 1, executeAt - bindAt - 1);
  const formatsAt = request.writeUInt16BE(count & 0xffff, bindAt + 7);
  let at = request.writeUInt16BE(count & 0xffff, formatsAt + 2 * count);
  for (let index = 0; index < count; index++) {
    const { typeOid, binary, bytes } = values[index] as Argument;
    putInt32(request, typesAt + 4 * index, typeOid);
    request[formatsAt + 2 * index + 1] = Number(binary);
    const length = typeof bytes === "string" ? request.write(bytes, at + 4) : (bytes?.length ?? -1);
    if (typeof bytes === "object" && bytes !== null) {
      request.set(bytes, at + 4);
    }
    putInt32(request, at, length);
    at += 4 + Math.max(0, length);
  }
  request.set(executeAll, request.writeUInt16BE(0, at));
  return request;
}

export const piecesCall = (
  { text, parameters, gatherer, alone, formats, temporary, merges }: Question,
  round = 0,
): Buffer =>
  call(piecesSql, [
    ...parameters,
    given(oids.text, text),
    given(oids.text, gatherer),
    given(oids.int8, alone?.stamp),
    given(oids.int8, alone?.nowUs),
    given(oids.bytea, formats && (formats.length === 0 ? noFormats : Buffer.from(formats))),
    given(oids.texts, temporary),
    given(oids.int8, merges === true ? undefined : String(round)),
    given(oids.texts, undefined),
  ]);

/** A DataRow has its type, its length and a count before the length of its one value. */
const lengthAt = 7;
export const kindAt = 11;
export const descriptionKind = "T".charCodeAt(0);

export const chunksOf = (rows: readonly Buffer[]): Buffer =>
  Buffer.concat(rows.map((row) => row.subarray(lengthAt)));

export const stageChunksCall = (chunks: Buffer): Buffer => call(stageSql, [given(oids.bytea, chunks)]);

export const stageCall = (rows: readonly Buffer[]): Buffer => stageChunksCall(chunksOf(rows));

export const deliverCall = (handle: string, secret: Buffer, answer: Buffer): Buffer =>
  call(deliverSql, [given(oids.int8, handle), given(oids.bytea, secret), given(oids.bytea, answer)]);

export type Outcome = {
  readonly kind: GatherOutcome;
  readonly shape: string;
  readonly rounds: number;
  /** See `Repeats`. */
  readonly repeats: number;
  /** A STABLE function of the statement is expected to ask all shards. */
  readonly isWide: boolean;
  /** How the gateway merges the rows, or "". */
  readonly rule: string;
};

/** With these outcomes the shards send rows in the client's formats, and no rest runs. */
export const needsNoRest = (kind: Outcome["kind"] | undefined): boolean =>
  kind === "final" || kind === "merged" || kind === "totals";

function outcomeOf(message: Buffer): Outcome {
  const words = message.latin1Slice(kindAt + 1, message.length).split(" ");
  heardClock(BigInt(words[1] ?? ""));
  return {
    kind: words[0] as Outcome["kind"],
    shape: words[2] ?? "",
    rounds: Number(words[3]),
    repeats: Number(words[4] ?? 0),
    isWide: words[5] === "1",
    rule: words[6] ?? "",
  };
}

const areAlike = (one: Outcome | undefined, other: Outcome | undefined): boolean =>
  one?.kind === other?.kind && one?.shape === other?.shape && one?.rule === other?.rule;

type Stream = {
  readonly shardSession: ShardSession;
  readonly request: Buffer;
  started: boolean;
  outcome: Outcome | undefined;
  rows: Buffer[];
  bytes: number;
  hasEnded: boolean;
};

/** Follows a round without promises. Its shard sessions must be able to take a request at once, see `ShardSession.pass`. */
export interface Watcher {
  /** All shards have answered with a few rows that need no rest, and with nothing else. */
  ended(round: Round): void;
  /** An answer is different. From now on the watcher hears nothing, and must wait for the round like anybody else. */
  needsCare(round: Round): void;
}

type RoundOptions = Pick<Options, "route"> & { readonly watcher?: Watcher };

/** A watcher waits for the end of an answer that has at most one full chunk, see CHUNK_BYTES in output.c. */
const maxWatchedBytes = 64 * 1024;

/** Of one shard's answer, while it isn't that shard's turn. */
const maxHeldBytes = 1024 * 1024;
/** A cancel request takes a new process. Most answers are here sooner. */
const cancelAfterMs = 50;
const cancelTakesMs = 5_000;

export const misunderstood = failure({
  code: "40001",
  message: "the shards have understood this statement in different ways",
  hint: "Repeat it. If it fails again, see that all shards have the same version of Quorate and the same settings.",
});

const lastWork = new WeakMap<object, Promise<unknown>>();

/**
 * While a shard has its turn, the gateway stages its rows on the others, and the functions of its policies ask those. A shard
 * session takes one request at a time, so each kind of work waits for the other.
 */
export function whenOthersAreFree<Result>(
  { shardSessions }: Pick<Reply["context"], "shardSessions">,
  work: () => Promise<Result>,
): Promise<Result> {
  const result = (lastWork.get(shardSessions) ?? Promise.resolve()).then(work);
  lastWork.set(shardSessions, result.then(ignore, ignore));
  return result;
}

const ignore = (): void => {};

type Listener = Pick<Reply, "context" | "hear"> & Partial<Pick<Reply, "setRowsFrom">>;

export class Round {
  /** Those of the first shard from before its outcome. If the statement has a rest, that repeats them. */
  readonly earlyNotices: Buffer[] = [];
  readonly #reply: Listener;
  readonly #streams: readonly Stream[];
  readonly #options: RoundOptions;
  #watcher: Watcher | undefined;
  #isOver = false;
  #error: Failure | undefined;
  #wake: (() => void) | undefined;

  /** `inTurn`: a shard begins when those before it have ended, so that two statements take their locks in the same order. */
  constructor(
    reply: Listener,
    shardSessions: readonly ShardSession[],
    requestFor: (shardSession: ShardSession) => Buffer,
    inTurn: boolean,
    options: RoundOptions = {},
  ) {
    this.#options = options;
    this.#watcher = options.watcher;
    reply.context.checkCancel();
    this.#reply = reply;
    reply.setRowsFrom?.(shardSessions[0]?.shard);
    this.#streams = shardSessions.map((shardSession) => ({
      shardSession,
      request: requestFor(shardSession),
      started: false,
      outcome: undefined,
      rows: [],
      bytes: 0,
      hasEnded: false,
    }));
    this.#startTogether(this.#streams.slice(0, inTurn ? 1 : undefined));
  }

  /** The transport sends all that one of its turns has written with one system call. It would only log an error. */
  #startTogether(streams: readonly Stream[]): void {
    const errors: unknown[] = [];
    streams[0]?.shardSession.turn(() => {
      try {
        streams.forEach((stream) => void this.#start(stream));
      } catch (error) {
        errors.push(error);
      }
    });
    if (errors.length > 0) {
      throw errors[0];
    }
  }

  #start(stream: Stream): void {
    const { shardSession } = stream;
    const { route, watcher } = this.#options;
    const request = Buffer.concat([stream.request, syncBytes]);
    const isFull = (): boolean => stream.bytes > maxHeldBytes;
    const done = (error: Failure | undefined): void => this.#ended(stream, error);
    stream.started = true;
    if (watcher === undefined) {
      const hear = (message: Buffer): void => this.#hear(stream, message);
      void shardSession.request(request, { hear, isFull, route }).then(({ error }) => done(error));
      return;
    }
    const taker: Taker = {
      firm: false,
      isFull,
      done,
      skim: (bytes, start, end) => this.#skim(stream, bytes, start, end),
      hear: (message) => {
        this.#needsCare();
        this.#hear(stream, message);
      },
    };
    shardSession.pass(request, 0, request.length, taker, undefined, true);
  }

  #skim(stream: Stream, bytes: Buffer, start: number, end: number): number {
    let at = start;
    while (end - at >= 5) {
      const type = bytes[at];
      const next = at + int32(bytes, at + 1) + 1;
      const isKnown =
        type === be.dataRow ||
        type === be.parseComplete ||
        type === be.bindComplete ||
        type === be.commandComplete;
      if (next > end || !isKnown) {
        break;
      }
      if (type === be.dataRow && next - at > kindAt) {
        const row = bytes.subarray(at, next);
        this.#hear(stream, stream.outcome === undefined ? row : Buffer.from(row));
      }
      at = next;
    }
    if (
      stream.bytes > maxWatchedBytes ||
      (stream.outcome !== undefined && !needsNoRest(stream.outcome.kind))
    ) {
      this.#needsCare();
    }
    return at;
  }

  #needsCare(): void {
    const watcher = this.#watcher;
    this.#watcher = undefined;
    watcher?.needsCare(this);
  }

  #ended(stream: Stream, error: Failure | undefined): void {
    stream.hasEnded = true;
    this.#error ??= error;
    this.#notify();
    if (error !== undefined) {
      this.#needsCare();
    } else if (this.#streams.every(({ hasEnded }) => hasEnded)) {
      this.#watcher?.ended(this);
    }
  }

  #hear(stream: Stream, message: Buffer): void {
    if (this.#isOver) {
      return;
    }
    if (message[0] === be.notice && stream.outcome !== undefined) {
      this.#reply.hear(message);
    } else if (message[0] === be.notice && stream === this.#streams[0]) {
      this.earlyNotices.push(message);
    }
    if (message[0] !== be.dataRow || message.length <= kindAt) {
      return;
    }
    if (stream.outcome === undefined) {
      stream.outcome = outcomeOf(message);
    } else {
      if (stream !== this.#streams[0]) {
        this.#reply.setRowsFrom?.(stream.shardSession.shard);
      }
      stream.rows.push(message);
      stream.bytes += message.length;
    }
    this.#notify();
  }

  #notify(): void {
    const wake = this.#wake;
    if (wake !== undefined) {
      this.#wake = undefined;
      this.#streams[0]?.shardSession.wake();
      wake();
    }
  }

  #changed(): Promise<void> {
    return new Promise((resolve) => {
      this.#wake = resolve;
    });
  }

  async #until(holds: () => boolean): Promise<void> {
    while (this.#error === undefined && !holds()) {
      await this.#changed();
    }
    if (this.#error !== undefined) {
      throw this.#error;
    }
  }

  /** "late" as soon as one shard is. Else that of the first. */
  async outcome(): Promise<Outcome> {
    const late = () => this.#streams.find(({ outcome }) => outcome?.kind === "late");
    await this.#until(
      () => late() !== undefined || this.#streams.every(({ started, outcome }) => !started || outcome),
    );
    return (late() ?? this.#streams[0])?.outcome as Outcome;
  }

  /** After `outcome`: the highest of all shards. */
  get repeats(): number {
    return Math.max(...this.#streams.map(({ outcome }) => outcome?.repeats ?? 0));
  }

  /** After `outcome`: whether its kind is the same on all shards. */
  get agrees(): boolean {
    return new Set(this.#streams.map(({ outcome }) => outcome?.kind)).size === 1;
  }

  /** After `outcome`: the outcome, if it is exactly the same on all shards. */
  get common(): Outcome | undefined {
    const first = this.#streams[0]?.outcome;
    return this.#streams.every(({ outcome }) => areAlike(outcome, first)) ? first : undefined;
  }

  /** The number of its shards. */
  get size(): number {
    return this.#streams.length;
  }

  /** Waits for more DataRows of the shard with this index, and begins its turn if need be. There are none once it has ended. */
  async next(at: number): Promise<Buffer[]> {
    const stream = this.#streams[at] as Stream;
    if (!stream.started) {
      await this.#passSettingsOn(this.#streams[at - 1] as Stream);
      this.#reply.context.checkCancel();
      this.#start(stream);
    }
    await this.#until(() => stream.rows.length > 0 || stream.hasEnded);
    return this.nextNow(at);
  }

  /** The same without waiting, for a round that has ended. */
  nextNow(at: number): Buffer[] {
    const stream = this.#streams[at] as Stream;
    if (!areAlike(stream.outcome, this.#streams[0]?.outcome)) {
      throw misunderstood;
    }
    return this.#take(stream);
  }

  /**
   * The DataRows of one shard after the other. The first shard's shard session is free once another one's rows come.
   */
  async *rows(): AsyncGenerator<readonly Buffer[]> {
    for (const [at, stream] of this.#streams.entries()) {
      do {
        yield await this.next(at);
      } while (stream.rows.length > 0 || !stream.hasEnded);
    }
    await this.#until(() => true);
  }

  /** What the triggers and functions of one shard have set holds for the rows of the next. */
  async #passSettingsOn({ shardSession }: Stream): Promise<void> {
    const { transactions } = this.#reply.context;
    if (transactions.current !== undefined) {
      transactions.current.ranOn(shardSession);
      await transactions.shareSettings(transactions.current);
    }
  }

  #take(stream: Stream): Buffer[] {
    const { rows, bytes, shardSession } = stream;
    stream.rows = [];
    stream.bytes = 0;
    if (bytes > maxHeldBytes) {
      shardSession.turn(() => shardSession.readOn());
    }
    return rows;
  }

  /** Who waits for its outcome or its rows gets this error. */
  giveUp(error: Failure): void {
    this.#error ??= error;
    this.#notify();
  }

  /** Afterwards no shard session has a request of this round. What still runs is cancelled, unless it `isSpared`. */
  async end(isSpared: (shardSession: ShardSession) => boolean = () => false): Promise<void> {
    const running = () => this.#streams.filter(({ started, hasEnded }) => started && !hasEnded);
    this.#isOver = true;
    if (running().length === 0) {
      return;
    }
    const cancels: Promise<void>[] = [];
    const timer = setTimeout(() => {
      for (const { shardSession } of running().filter((each) => !isSpared(each.shardSession))) {
        cancels.push(new Promise((resolve) => shardSession.turn(() => shardSession.cancel(resolve))));
      }
    }, cancelAfterMs);
    for (const stream of running()) {
      this.#take(stream);
    }
    while (running().length > 0) {
      await this.#changed();
    }
    clearTimeout(timer);
    // One that is still on its way could hit the next request.
    await Promise.race([Promise.all(cancels), sleep(cancelTakesMs, undefined, { ref: false })]);
  }
}
