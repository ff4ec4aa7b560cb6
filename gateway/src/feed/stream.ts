/** START_REPLICATION of a feed: carries out what lib/sharding/src/feed/ decides, as fast as the consumer reads. */
import {
  BrokenFeed,
  isOfTableSync,
  isOn,
  type Lsn,
  Merge,
  parseCheckpoint,
  parseLsn,
  type StartSlot,
} from "@quorate/sharding/feed/index.ts";
import { commandComplete, message } from "@quorate/wire/build.ts";
import { be, fe } from "@quorate/wire/codec.ts";
import { quoteReplicationLiteral } from "@quorate/wire/quote.ts";
import { quoteName } from "../backend/settings.ts";
import { failure, unsupported } from "../shards/connections/messages.ts";
import type { FeedState } from "../stats/feed-metrics.ts";
import { queueHighBytes } from "../transport/transport.ts";
import type { FeedContext } from "./context.ts";
import { Marker } from "./marker.ts";
import { ProgressSaver } from "./progress-saver.ts";
import { keepaliveBytes, nowUs, readStatus, xlogDataBytes } from "./protocol.ts";
import { beginAgain, type Feed, idAtHome } from "./registry.ts";
import { type Reading, ShardReader } from "./shard-reader.ts";

export const twoPhaseRefused = unsupported(
  "decoding prepared transactions",
  "Set two_phase to false. A transaction then comes when it has committed.",
);

const beatMs = 1_000;
/** Some consumers confirm only when they are asked. */
const askEveryBeats = 5;
const copyBoth = message(be.copyBoth, Buffer.alloc(3));

/** Marks are messages. Transactions come whole, which a consumer that has asked for `streaming` must accept, too. */
function optionsOf({ options }: StartSlot): string {
  if (isOn(options, "two_phase") !== false) {
    throw twoPhaseRefused;
  }
  const passed = [...options].filter(([name]) => !/^(streaming|messages|two_phase)$/.test(name));
  return [...passed, ["messages", "true"] as const]
    .map(
      ([name, value]) =>
        `${quoteName(name)}${value === undefined ? "" : ` ${quoteReplicationLiteral(value)}`}`,
    )
    .join(", ");
}

const usualTimeoutMs = 60_000;

/** The nodes' 5 s are meant for followers, as in extension/src/clients/consumers.c. */
const timeoutSql = `SELECT setting FROM pg_catalog.pg_settings WHERE name OPERATOR(pg_catalog.=) 'wal_sender_timeout'
  AND NOT (setting OPERATOR(pg_catalog.=) '5000' AND source OPERATOR(pg_catalog.=) 'configuration file')`;

/** The session's `wal_sender_timeout`. 0: there is none. */
export async function consumerTimeoutMs({
  transactions,
  shardSessions,
}: Pick<FeedContext, "shardSessions" | "transactions">): Promise<number> {
  const [[setting] = []] = await (await transactions.outside(shardSessions.home)).ask(timeoutSql);
  return /^\d+$/.test(setting ?? "") ? Number(setting) : usualTimeoutMs;
}

export class Stream {
  readonly #context: FeedContext;
  readonly #reading: Reading;
  readonly #merge: Merge;
  readonly #marker: Marker;
  readonly #progressSaver: ProgressSaver;
  #readers: readonly ShardReader[] = [];
  /** What waits for CopyBothResponse. Undefined: that has been sent. */
  #early: Buffer[] | undefined = [];
  /** The merge waits until the consumer has answered a keepalive with this position. */
  #awaited: Lsn | undefined;
  #told: Lsn = 0n;
  #timeUs = nowUs();
  #beats = { due: 0, done: 0 };
  readonly #timeoutMs: number;
  /** The beat in which the consumer last sent something, or in which it was told that the stream begins. */
  #heardIn = 0;
  #failed: { readonly error: unknown } | undefined;

  constructor(context: FeedContext, feed: Feed, command: StartSlot, timeoutMs: number) {
    if (feed.checkpoint === null || feed.confirmed === null) {
      throw failure({
        code: "55000",
        message: `the creation of slot "${feed.name}" has not ended`,
        hint: beginAgain,
      });
    }
    const saved = { confirmed: parseLsn(feed.confirmed), checkpoint: parseCheckpoint(feed.checkpoint) };
    const fail = (error: unknown): void => {
      this.#failed ??= { error };
      context.client.wake();
    };
    this.#context = context;
    this.#timeoutMs = timeoutMs;
    this.#reading = { context, feed, options: optionsOf(command), fail };
    this.#merge = new Merge(saved.checkpoint, {
      start: command.at > saved.confirmed ? command.at : saved.confirmed,
      wantsMessages: isOn(command.options, "messages") === true,
      joinsAt: isOfTableSync(feed.name) ? this.#timeUs : undefined,
      send: (position, bytes) => this.#send(position, bytes),
    });
    this.#marker = new Marker(context, this.#merge, fail);
    this.#progressSaver = new ProgressSaver(context, feed.part, saved, this.#merge, fail);
  }

  #send(position: Lsn, payload: Uint8Array): void {
    const bytes = xlogDataBytes(position, payload, this.#timeUs);
    void (this.#early === undefined ? this.#context.client.send(bytes) : this.#early.push(bytes));
  }

  /** Ends when the consumer has ended it, or has gone. */
  async run(): Promise<void> {
    const { client, tally } = this.#context;
    const timer = setInterval(() => {
      this.#beats.due++;
      client.wake();
    }, beatMs);
    const forget = tally.feeds.watch(() => this.#state);
    let end: "done" | "gone" | undefined;
    try {
      this.#followShards();
      for (end = this.#listen(); end === undefined; end = this.#listen()) {
        await this.#work();
      }
    } catch (error) {
      throw error instanceof BrokenFeed
        ? failure({ code: "55000", message: error.message, hint: beginAgain })
        : error;
    } finally {
      clearInterval(timer);
      forget();
      await this.#progressSaver.saveLast(this.#readers);
      for (const reader of this.#readers) {
        reader.close();
      }
    }
    // As PostgreSQL answers: libpq takes the first for the end of COPY.
    for (const bytes of end === "done"
      ? [message(be.copyDone), commandComplete("COPY 0"), commandComplete("START_REPLICATION")]
      : []) {
      client.send(bytes);
    }
  }

  get #state(): FeedState {
    return {
      database: this.#context.pool.account.database,
      slot: this.#reading.feed.name,
      unconfirmedBytes: this.#progressSaver.unconfirmedBytes,
      shards: this.#readers.map(({ log, isStreaming }) => ({ shard: log.shard, isStreaming })),
    };
  }

  #followShards(): void {
    const { logs } = this.#merge;
    const before = this.#readers;
    if (logs.length === before.length && logs.every((log, at) => before[at]?.log === log)) {
      return;
    }
    for (const reader of before.filter(({ log }) => !logs.includes(log))) {
      reader.close();
    }
    this.#readers = logs.map(
      (log) => before.find((each) => each.log === log) ?? new ShardReader(this.#reading, log),
    );
    this.#marker.spreadAgain();
  }

  /** Takes all that the consumer has sent. Undefined: it reads on. */
  #listen(): "done" | "gone" | undefined {
    const { client, checkCancel, walSenders } = this.#context;
    for (let next = client.ready; next !== undefined; next = client.ready) {
      if (next[0] === fe.terminate) {
        return "gone";
      }
      if (next[0] !== fe.copyData && next[0] !== fe.copyDone) {
        throw failure({ code: "08P01", message: `invalid standby message type ${next[0]}` });
      }
      client.drop();
      this.#heardIn = this.#beats.due;
      if (next[0] === fe.copyDone) {
        return this.#done();
      }
      const status = readStatus(next);
      this.#progressSaver.confirmed(status?.flushed ?? 0n);
      this.#awaited = (status?.written ?? 0n) >= (this.#awaited ?? 0n) ? undefined : this.#awaited;
      void (status?.wantsReply === true && this.#tell(false));
    }
    checkCancel();
    if (walSenders.shared.draining) {
      throw failure({ code: "57P01", message: "the gateway is shutting down", hint: "Connect again." });
    }
    if (this.#failed !== undefined) {
      throw this.#failed.error;
    }
    // A whole beat more, because it may have been heard just before one.
    if (this.#timeoutMs > 0 && this.#silentMs > this.#timeoutMs + beatMs) {
      const fields = { slot: this.#reading.feed.name, timeoutMs: this.#timeoutMs };
      walSenders.shared.log(
        "warn",
        "the consumer of a change feed is silent, so its slot is released",
        fields,
      );
      throw failure({
        code: "08006",
        message: `terminating change feed "${fields.slot}" due to replication timeout`,
        hint: "Answer the keepalive messages, or raise wal_sender_timeout for this connection or its role.",
      });
    }
    return undefined;
  }

  get #silentMs(): number {
    return this.#early === undefined ? (this.#beats.due - this.#heardIn) * beatMs : 0;
  }

  /** A subscriber that hasn't seen the BEGIN in time would take its table for whole. After an error it tries again. */
  #done(): "done" {
    if (this.#merge.isJoining) {
      throw failure({
        code: "40001",
        message: "the table's first copy lacks its last changes",
        hint: "Connect again.",
      });
    }
    return "done";
  }

  #tell(wantsReply: boolean): void {
    if (this.#early === undefined) {
      this.#told = this.#merge.position;
      this.#context.client.send(keepaliveBytes(this.#awaited ?? this.#told, wantsReply));
    }
  }

  /** Until something may have changed. */
  async #work(): Promise<void> {
    const { client, walSenders } = this.#context;
    if (this.#early !== undefined && this.#readers.every(({ isStreaming }) => isStreaming)) {
      for (const bytes of [copyBoth, ...this.#early]) {
        client.send(bytes);
      }
      this.#early = undefined;
      this.#heardIn = this.#beats.due;
      this.#awaited = this.#merge.isJoining ? this.#merge.position + 1n : undefined;
      this.#tell(this.#merge.isJoining);
    }
    const step =
      this.#early === undefined && this.#awaited === undefined
        ? this.#pump(walSenders.shared.nowMs())
        : "goes on";
    this.#followShards();
    for (const reader of this.#readers) {
      reader.pace();
    }
    if (this.#beats.done < this.#beats.due) {
      this.#beat(step === "waits");
    }
    if (typeof step === "object") {
      this.#merge.learn(step.lacks, await idAtHome(this.#context, step.lacks));
      return;
    }
    if (step === "waits") {
      this.#marker.waits();
      void (this.#merge.position > this.#told && this.#tell(false));
    }
    await client.more();
  }

  /** "goes on": the consumer is behind. */
  #pump(nowMs: number): ReturnType<Merge["step"]> {
    const { client, tally } = this.#context;
    const before = this.#merge.changes;
    let step: ReturnType<Merge["step"]> = "goes on";
    this.#timeUs = nowUs();
    while (step === "goes on" && client.link.queued <= queueHighBytes) {
      this.#progressSaver.offer(nowMs);
      step = this.#merge.step();
    }
    tally.feeds.count("changes", this.#merge.changes - before);
    return step;
  }

  #beat(waits: boolean): void {
    const { due, done } = this.#beats;
    this.#beats.done = due;
    for (const reader of this.#readers) {
      reader.report();
    }
    this.#progressSaver.save(this.#readers);
    void (waits && this.#marker.beat(this.#readers));
    const isTimeToAsk =
      Math.floor(due / askEveryBeats) > Math.floor(done / askEveryBeats) ||
      (this.#timeoutMs > 0 && this.#silentMs >= this.#timeoutMs / 2);
    void (isTimeToAsk && this.#context.client.link.queued <= queueHighBytes && this.#tell(true));
  }
}
