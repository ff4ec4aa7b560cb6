/**
 * Flushes a target's log during large transactions. Otherwise the writing session does that itself, page by page,
 * whenever the log's buffers are full: PostgreSQL's WAL writer sleeps until somebody commits.
 */
import { type Server, withSession } from "../server.ts";
import { mark } from "./slots.ts";

/** Less than the log's buffers have by default. */
const flushBytes = 2 << 20;
/** Then it gives its connection back. */
const maxIdleMs = 1_000;

export class LogPump {
  readonly #server: Server;
  readonly #signal: AbortSignal;
  #unflushed = 0;
  #isRunning = false;
  #wake: (() => void) | undefined;

  constructor(server: Server, signal: AbortSignal) {
    this.#server = server;
    this.#signal = signal;
  }

  /** It returns at once. After a failure it does nothing more, which only slows the streams. */
  sent(bytes: number): void {
    this.#unflushed += bytes;
    if (this.#unflushed < flushBytes) {
      return;
    }
    if (this.#isRunning) {
      this.#wake?.();
    } else {
      this.#run().catch(() => undefined);
    }
  }

  async #run(): Promise<void> {
    this.#isRunning = true;
    await withSession(this.#server, this.#signal, async (session) => {
      while (this.#unflushed >= flushBytes || (await this.#fillsSoon())) {
        this.#unflushed = 0;
        await mark(session);
      }
    });
    this.#isRunning = false;
  }

  #fillsSoon(): Promise<boolean> {
    return new Promise((resolve) => {
      const idle = setTimeout(resolve, maxIdleMs, false).unref();
      this.#wake = () => {
        clearTimeout(idle);
        resolve(true);
      };
    });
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
