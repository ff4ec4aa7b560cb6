/**
 * Flushes a target's log during large transactions. Otherwise the writing session does that itself, page by page,
 * whenever the log's buffers are full: PostgreSQL's WAL writer sleeps until somebody commits.
 */
import { sleep } from "@quorate/common";
import { type Server, withSession } from "../server.ts";
import { mark } from "./slots.ts";

/** Less than the log's buffers have by default. */
const flushBytes = 2 << 20;
/** Then it gives its connection back. */
const mostIdleMs = 1_000;
const lookMs = 5;

export class LogPump {
  readonly #server: Server;
  readonly #signal: AbortSignal;
  #unflushed = 0;
  #isRunning = false;

  constructor(server: Server, signal: AbortSignal) {
    this.#server = server;
    this.#signal = signal;
  }

  /** It returns at once. After a failure it does nothing more, which only slows the streams. */
  sent(bytes: number): void {
    this.#unflushed += bytes;
    if (this.#unflushed >= flushBytes && !this.#isRunning) {
      this.#run().catch(() => undefined);
    }
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    await withSession(this.#server, this.#signal, async (session) => {
      for (let flushedMs = performance.now(); performance.now() - flushedMs < mostIdleMs; ) {
        if (this.#unflushed < flushBytes) {
          await sleep(lookMs, this.#signal);
        } else {
          this.#unflushed = 0;
          await mark(session);
          flushedMs = performance.now();
        }
      }
    });
    this.#isRunning = false;
  }
}

/** One for each server, however many streams write there. */
export function logPumps(signal: AbortSignal): (server: Server) => LogPump {
  const pumps = new Map<string, LogPump>();
  return (server) => {
    const pump = pumps.get(server.name) ?? new LogPump(server, signal);
    pumps.set(server.name, pump);
    return pump;
  };
}
