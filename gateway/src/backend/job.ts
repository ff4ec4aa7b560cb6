/** A query of the gateway itself on a pool: it waits for a connection like a client, and gives it back at once. */

import type { WireError } from "@quorate/wire/errors.ts";
import type { Connection } from "./connection.ts";
import type { InternalResult } from "./holder.ts";
import { OwnWaiter } from "./own-waiter.ts";
import type { Pool } from "./pool.ts";

export class Job extends OwnWaiter {
  readonly #pool: Pool;
  readonly #sql: string;
  readonly #done: (result: InternalResult) => void;

  constructor(pool: Pool, sql: string, done: (result: InternalResult) => void) {
    super();
    this.#pool = pool;
    this.#sql = sql;
    this.#done = done;
    const server = pool.acquire(this);
    if (server !== undefined) {
      this.granted(server);
    }
  }

  granted(server: Connection): void {
    server.internal(this.#sql, (result) => {
      if (server.phase !== "closed") {
        this.#pool.release(server);
      }
      this.#done(result);
    });
  }

  refused(error: WireError): void {
    this.#done({ error, rows: [] });
  }
}
