/** No more connections can be opened. So clients that keep one for a minor reason are asked to give it up. */

import type { PoolConnections } from "./pool-connections.ts";
import type { PoolHost } from "./pool-host.ts";
import type { Queues } from "./queues.ts";

/** For this time, waiters get only connections that others return. A timer for each waiter would cost more. */
const askAfterMs = 5;

export class Asker {
  readonly #connections: PoolConnections;
  readonly #queues: Queues;
  #asking = false;

  constructor(connections: PoolConnections, queues: Queues) {
    this.#connections = connections;
    this.#queues = queues;
  }

  get #isNeeded(): boolean {
    return this.#queues.count > this.#connections.connecting;
  }

  /** Not before we return to the waiter. */
  askIfNeeded(host: Pick<PoolHost, "later">): void {
    if (this.#asking || !this.#isNeeded) {
      return;
    }
    this.#asking = true;
    host.later(askAfterMs, () => {
      this.#asking = false;
      for (const server of this.#isNeeded ? this.#connections.all : []) {
        if (server.holder?.yieldServer() === true) {
          return;
        }
      }
    });
  }
}
