/** Reads one shard's slot of a feed, and goes on with that shard's next leader. */

import { sleep } from "@quorate/common";
import { formatLsn, type Lsn, parseLsn, type ShardLog } from "@quorate/sharding/feed/index.ts";
import { query } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { literal, quoteName } from "../backend/settings.ts";
import { asFailure, cancelled, Failure, failure } from "../shards/connections/messages.ts";
import type { FeedContext } from "./context.ts";
import { keepalive, letterAt, payloadAt, positionIn, statusBytes, xlogData } from "./protocol.ts";
import { beginAgain, type Feed } from "./registry.ts";
import type { WalSender } from "./wal-sender.ts";

export type Reading = {
  readonly context: FeedContext;
  readonly feed: Feed;
  /** Of pgoutput, as START_REPLICATION has them. */
  readonly options: string;
  /** The feed ends with it. */
  readonly fail: (error: unknown) => void;
};

/** A lost connection, a server that is starting, stopping or full, a slot or a lock in use, or a shard that the gateway has yet to learn of. */
export const isPassing = (error: unknown): boolean =>
  error instanceof Failure && /^(08\d|57P0[123]|53300|55006|55P03|40001|40003|25006|F0000)/.test(error.code);

const maxHeldBytes = 1 << 20;
const retryMs = 200;

export class ShardReader {
  readonly log: ShardLog;
  readonly #reading: Reading;
  readonly #slot: string;
  #sender: WalSender | undefined;
  #state: "connecting" | "streaming" | "closed" = "connecting";
  /** The server has sent all before it. */
  #heard: Lsn = 0n;
  #confirmed: Lsn = 0n;

  constructor(reading: Reading, log: ShardLog) {
    const { context, feed } = reading;
    this.log = log;
    this.#reading = reading;
    this.#slot = log.shard === context.shardSessions.home ? feed.name : feed.part;
    this.#live().catch(reading.fail);
  }

  get isStreaming(): boolean {
    return this.#state === "streaming";
  }

  /** How far the shard's log is known to go. */
  get end(): Lsn {
    return this.#heard > this.log.readTo ? this.#heard : this.log.readTo;
  }

  async #live(): Promise<void> {
    const { context, feed } = this.#reading;
    const { shared } = context.walSenders;
    for (let sinceMs = shared.nowMs(); ; await sleep(retryMs)) {
      const error = await this.#read().catch((each: unknown) => each);
      this.#sender?.close();
      if (this.#state === "closed") {
        return;
      }
      if (this.#state === "streaming" && isPassing(error)) {
        sinceMs = shared.nowMs();
        context.tally.feeds.count("reconnects", 1);
        const fields = { slot: feed.name, shard: this.log.shard, reason: asFailure(error).message };
        shared.log("info", "a change feed has lost a shard, and connects again", fields);
      }
      this.#state = "connecting";
      if (!isPassing(error) || feed.isTemporary || shared.nowMs() - sinceMs > context.pool.limits.waitMs) {
        throw error instanceof Failure
          ? error.with({ W: `reading the slot ${this.#slot} on shard ${this.log.shard}` })
          : error;
      }
    }
  }

  #checkOpen(): void {
    if (this.#state === "closed") {
      throw cancelled;
    }
  }

  /** Returns why it has ended. */
  async #read(): Promise<Failure> {
    const { context, feed, options } = this.#reading;
    const { shard } = this.log;
    this.#checkOpen();
    this.#sender = await context.walSenders.of(shard, () => this.#checkOpen());
    this.#checkOpen();
    const [[prefix, begins] = []] = await this.#sender.ask(
      "SELECT quorate.mark_prefix(), (SELECT confirmed_flush_lsn FROM pg_catalog.pg_replication_slots " +
        `WHERE slot_name OPERATOR(pg_catalog.=) ${literal(this.#slot)})`,
    );
    const { readTo } = this.log;
    const broken = (what: string): Failure =>
      failure({
        code: "55000",
        message: `change feed "${feed.name}" ${what} on shard ${shard}`,
        hint: beginAgain,
      });
    if (typeof prefix !== "string" || typeof begins !== "string") {
      return broken("has no slot");
    }
    // A server would begin there without a word.
    if (readTo > 0n && parseLsn(begins) > readTo) {
      return broken("would miss changes: something else has moved its slot");
    }
    this.log.connects(prefix);
    const start = `START_REPLICATION SLOT ${quoteName(this.#slot)} LOGICAL ${formatLsn(readTo)} (${options})`;
    await this.#sender.request(query(start), (message) => this.#hear(message));
    return failure({ code: "08006", message: `shard ${shard} no longer sends changes` });
  }

  #hear(message: Buffer): void {
    const { context, fail } = this.#reading;
    try {
      if (message[0] === be.copyBoth) {
        this.#state = "streaming";
        this.#heard = 0n;
        this.confirm(this.#confirmed);
      } else if (message[0] === be.copyData && message[letterAt] === xlogData) {
        this.log.hear(positionIn(message), message.subarray(payloadAt));
        this.pace();
      } else if (message[0] === be.copyData && message[letterAt] === keepalive) {
        this.#heard = positionIn(message);
        void (message.at(-1) !== 0 && this.report());
      } else if (message[0] === be.notice && this.log.shard === context.shardSessions.home) {
        context.client.send(message);
      }
    } catch (error) {
      this.close();
      fail(error);
    }
    context.client.wake();
  }

  pace(): void {
    this.#sender?.holdBack(this.log.bytes > maxHeldBytes);
  }

  /** Without a flushed position: a server that shuts down would wait until that is the end of its log. */
  report(): void {
    void (this.isStreaming && this.#sender?.send(statusBytes(this.#heard, 0n)));
  }

  /** Only what a saved checkpoint says. The shard then forgets it. */
  confirm(lsn: Lsn): void {
    this.#confirmed = lsn;
    void (this.isStreaming && this.#sender?.send(statusBytes(this.#heard, lsn)));
    this.report();
  }

  close(): void {
    this.#state = "closed";
    this.#sender?.close();
  }
}
