/** No more connections can be opened. So clients that keep one for a minor reason are asked to give it up. */
import type { PoolHost } from "./pool-host.ts";
import type { Queues } from "./queues.ts";
import type { Stock } from "./stock.ts";

/** For this time, waiters get only connections that others return. A timer for each waiter would cost more. */
const askAfterMs = 5;

export class Asker {
  readonly #stock: Stock;
  readonly #queues: Queues;
  #asking = false;

  constructor(stock: Stock, queues: Queues) {
    this.#stock = stock;
    this.#queues = queues;
  }

  get #isNeeded(): boolean {
    return this.#queues.count > this.#stock.connecting;
  }

  /** Not before we return to the waiter. */
  askIfNeeded(host: Pick<PoolHost, "later">): void {
    if (this.#asking || !this.#isNeeded) {
      return;
    }
    this.#asking = true;
    host.later(askAfterMs, () => {
      this.#asking = false;
      for (const server of this.#isNeeded ? this.#stock.all : []) {
        if (server.holder?.yieldServer() === true) {
          return;
        }
      }
    });
  }
}
