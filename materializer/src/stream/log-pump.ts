/**
 * Flushes a target's log during a large transaction. Otherwise the writing session does that itself, page by page,
 * whenever the log's buffers are full: PostgreSQL's WAL writer sleeps until somebody commits.
 */
import { connect, type Server, type Session } from "../server.ts";
import { mark } from "./slots.ts";

/** Less than the log's buffers have by default. */
const flushBytes = 2 << 20;

export class LogPump {
  readonly #server: Server;
  readonly #signal: AbortSignal;
  #session: Promise<Session> | undefined;
  #unflushed = 0;
  #isBusy = false;

  constructor(server: Server, signal: AbortSignal) {
    this.#server = server;
    this.#signal = signal;
  }

  /** It returns at once. After a failure it does nothing more, which only slows the stream. */
  sent(bytes: number): void {
    this.#unflushed += bytes;
    if (this.#unflushed >= flushBytes && !this.#isBusy) {
      this.#flush().catch(() => undefined);
    }
  }

  async #flush(): Promise<void> {
    this.#isBusy = true;
    this.#unflushed = 0;
    this.#session ??= connect(this.#server, this.#signal);
    await mark(await this.#session);
    this.#isBusy = false;
  }
}
