/**
 * The connection on which a source sends its changes. What it confirms, the source forgets. So two things about the package
 * pg-logical-replication matter here, and services/materializer/test/changes.test.ts fails if it changes either:
 *
 * 1. It confirms what has merely arrived, unless both its ways to do so are switched off. Then it answers no keepalive.
 * 2. It confirms exactly the place that it is told. One byte more would lose a transaction whose commit record comes next.
 */
import type { Socket } from "node:net";
import pg from "pg";
import { LogicalReplicationService } from "pg-logical-replication";
import { clientConfig, sessionSettings } from "../server.ts";
import { formatLsn, type Lsn, parseLsn } from "./lsn.ts";
import { decode, type Message } from "./pgoutput.ts";
import type { StreamPlan } from "./plan.ts";

/** "passed": between transactions, the source has nothing more before this place. */
export type News = Message | { readonly kind: "passed"; readonly lsn: Lsn };

/** Our own servers hang up after 5 s. */
const reportMs = 1_000;
const silenceMs = 180_000;
export const maxQueuedBytes = 4 << 20;

export const queuedBytesOf = (news: News): number => ("bytes" in news ? news.bytes + 64 : 64);

export class Changes {
  #service: LogicalReplicationService | undefined;
  #socket: Socket | undefined;
  #queue: News[] = [];
  #queuedBytes = 0;
  #confirmed: Lsn;
  #heardMs = performance.now();
  #heardBytes = 0;
  #failure: unknown;
  #wake: (() => void) | undefined;

  /** It begins with the first transaction that commits at `from` or later, and ends with the signal. */
  constructor(
    plan: Pick<StreamPlan, "source" | "publication">,
    slot: string,
    from: Lsn,
    signal: AbortSignal,
  ) {
    this.#confirmed = from;
    const reporter = setInterval(() => this.#report(), reportMs);
    const fail = (error: unknown): void => {
      this.#failure ??= error;
      clearInterval(reporter);
      this.#socket?.destroy();
      this.#wake?.();
    };
    signal.addEventListener("abort", () => fail(signal.reason), { once: true });
    const ended = (cause?: unknown): void =>
      fail(new Error(`${plan.source.name} no longer sends changes`, { cause }));
    this.#subscribe(plan, slot, signal).then(() => ended(), ended);
  }

  async #subscribe(
    { source, publication }: Pick<StreamPlan, "source" | "publication">,
    slot: string,
    signal: AbortSignal,
  ): Promise<void> {
    const acknowledge = { auto: false, timeoutSeconds: 0 } as const;
    const service = new LogicalReplicationService(await clientConfig(source), { acknowledge });
    this.#service = service;
    // The subscription fails with the same error.
    service.on("error", () => undefined);
    service.on("data", (_, message: Message) => this.#hear(message));
    service.on("heartbeat", (lsn) => this.#hear({ kind: "passed", lsn: parseLsn(lsn) }));
    const start = async (client: pg.Client): Promise<unknown> => {
      this.#socket = client.connection.stream as Socket;
      signal.throwIfAborted();
      await client.query(sessionSettings);
      const names = pg.escapeLiteral(pg.escapeIdentifier(publication));
      return client.query(
        `START_REPLICATION SLOT ${slot} LOGICAL ${formatLsn(this.#confirmed)} (proto_version '1', publication_names ${names}, messages 'on')`,
      );
    };
    // It is called by the socket, where an error would end the process with all its workflows.
    const parse = (bytes: Buffer): Message => {
      try {
        return decode(bytes);
      } catch (cause) {
        this.#failure ??= new Error(`can't read a change from ${source.name}`, { cause });
        return { kind: "other" };
      }
    };
    await service.subscribe({ name: "pgoutput", options: {}, start, parse }, slot);
  }

  #hear(news: News): void {
    this.#queue.push(news);
    this.#queuedBytes += queuedBytesOf(news);
    if (this.#queuedBytes > maxQueuedBytes) {
      this.#socket?.pause();
    }
    this.#wake?.();
  }

  #report(): void {
    // One message can take minutes.
    const bytes = this.#socket?.bytesRead ?? 0;
    this.#heardMs = bytes > this.#heardBytes ? performance.now() : this.#heardMs;
    this.#heardBytes = bytes;
    if (this.#queue.length === 0 && performance.now() - this.#heardMs > silenceMs) {
      this.#socket?.destroy(new Error(`it was silent for ${silenceMs / 1000} s`));
    }
    void this.#service?.acknowledge(formatLsn(this.#confirmed), true);
  }

  /** Only what has committed in every target. The source hears of it within a second. */
  confirm(lsn: Lsn): void {
    this.#confirmed = lsn;
  }

  /** Ends the wait of `next`. */
  interrupt(): void {
    this.#wake?.();
  }

  /** All that has arrived. If that is nothing, it waits. */
  async next(): Promise<readonly News[]> {
    if (this.#queue.length === 0 && this.#failure === undefined) {
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
      this.#wake = undefined;
    }
    if (this.#failure !== undefined) {
      throw this.#failure;
    }
    const arrived = this.#queue;
    this.#queue = [];
    this.#queuedBytes = 0;
    this.#heardMs = performance.now();
    this.#socket?.resume();
    return arrived;
  }
}
