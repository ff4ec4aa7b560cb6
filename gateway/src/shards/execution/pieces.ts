/**
 * One round of `quorate.pieces()` on several shards, see extension/src/sharding/executor/pieces.c. The shards work at
 * the same time, but their answers are taken one after the other, so the same rows always come in the same order.
 */

import { setTimeout as sleep } from "node:timers/promises";
import type { Parameter } from "@quorate/sharding";
import { syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { heardClock } from "../connections/clock.ts";
import { bind, execute, type Failure, failure, parse, typesOf, valuesOf } from "../connections/messages.ts";
import type { Options } from "../connections/pending.ts";
import type { Answer, ShardSession } from "../connections/shard-session.ts";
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
  readonly merges?: boolean;
};

const oids = { bytea: 17, int8: 20, text: 25, texts: 1009 } as const;

const given = (typeOid: number, value: Buffer | string | bigint | undefined): Parameter => ({
  typeOid,
  binary: value instanceof Buffer,
  bytes: value === undefined ? null : value instanceof Buffer ? value : Buffer.from(String(value)),
});

/** Without its Sync. */
export const call = (sql: string, parameters: readonly Parameter[] = []): Buffer =>
  Buffer.concat([parse(sql, typesOf(parameters)), bind("", valuesOf(parameters, [])), execute("", 0)]);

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
    given(oids.bytea, formats && Buffer.from(formats)),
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

type Stream = {
  readonly shardSession: ShardSession;
  readonly request: Buffer;
  started: boolean;
  outcome?: Outcome;
  rows: Buffer[];
  bytes: number;
  answer?: Answer;
};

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
  readonly #options: Pick<Options, "route" | "keepsParsing">;
  #isOver = false;
  #error: Failure | undefined;
  #wake: (() => void) | undefined;

  /** `inTurn`: a shard begins when those before it have ended, so that two statements take their locks in the same order. */
  constructor(
    reply: Listener,
    shardSessions: readonly ShardSession[],
    requestFor: (shardSession: ShardSession) => Buffer,
    inTurn: boolean,
    options: Pick<Options, "route" | "keepsParsing"> = {},
  ) {
    this.#options = options;
    reply.context.checkCancel();
    this.#reply = reply;
    reply.setRowsFrom?.(shardSessions[0]?.shard);
    this.#streams = shardSessions.map((shardSession) => ({
      shardSession,
      request: requestFor(shardSession),
      started: false,
      rows: [],
      bytes: 0,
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
    stream.started = true;
    const hear = (message: Buffer): void => this.#hear(stream, message);
    const isFull = (): boolean => stream.bytes > maxHeldBytes;
    void stream.shardSession
      .request(Buffer.concat([stream.request, syncBytes]), { hear, isFull, ...this.#options })
      .then((answer) => {
        stream.answer = answer;
        this.#error ??= answer.error;
        this.#wake?.();
      });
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
      const [kind, clock = "", shape = "", rounds, repeats = "0", wide, rule = ""] = message
        .toString("latin1", kindAt + 1)
        .split(" ");
      heardClock(BigInt(clock));
      stream.outcome = {
        kind: kind as Outcome["kind"],
        shape,
        rounds: Number(rounds),
        repeats: Number(repeats),
        isWide: wide === "1",
        rule,
      };
    } else {
      if (stream !== this.#streams[0]) {
        this.#reply.setRowsFrom?.(stream.shardSession.shard);
      }
      stream.rows.push(message);
      stream.bytes += message.length;
    }
    stream.shardSession.wake();
    this.#wake?.();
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

  /** After `outcome`. Shards of different releases may not. */
  get agrees(): boolean {
    return new Set(this.#streams.map(({ outcome }) => outcome?.kind)).size === 1;
  }

  /** After `outcome`: some shards have left the rest to the gateway, and others have not. */
  get mergesOnlyPartly(): boolean {
    const merging = this.#streams.filter(({ outcome }) => outcome !== undefined && outcome.rule !== "");
    return merging.length > 0 && merging.length < this.#streams.length;
  }

  /** The number of its shards. */
  get size(): number {
    return this.#streams.length;
  }

  /** Waits for more DataRows of the shard with this index. There are none once it has ended. */
  async next(at: number): Promise<Buffer[]> {
    const [stream, first] = [this.#streams[at] as Stream, this.#streams[0]?.outcome];
    await this.#until(() => stream.rows.length > 0 || stream.answer !== undefined);
    const { outcome } = stream;
    if (outcome?.kind !== first?.kind || outcome?.shape !== first?.shape || outcome?.rule !== first?.rule) {
      throw misunderstood;
    }
    return this.#take(stream);
  }

  /**
   * The DataRows of one shard after the other. The first shard's shard session is free once another one's rows come.
   */
  async *rows(): AsyncGenerator<readonly Buffer[]> {
    for (const [at, stream] of this.#streams.entries()) {
      if (!stream.started) {
        await this.#passSettingsOn(this.#streams[at - 1] as Stream);
        this.#reply.context.checkCancel();
        this.#start(stream);
      }
      do {
        yield await this.next(at);
      } while (stream.rows.length > 0 || stream.answer === undefined);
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
    this.#wake?.();
  }

  /** Afterwards no shard session has a request of this round. What still runs is cancelled, unless it `isSpared`. */
  async end(isSpared: (shardSession: ShardSession) => boolean = () => false): Promise<void> {
    const running = () => this.#streams.filter(({ started, answer }) => started && answer === undefined);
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
