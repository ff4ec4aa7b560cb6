/** A query of the gateway itself on a pool: it waits for a connection like a client, and gives it back at once. */

import type { WireError } from "@quorate/wire/errors.ts";
import { noSettings, nothingReported } from "../session/settings.ts";
import { deadLink } from "../transport/transport.ts";
import type { Connection } from "./connection.ts";
import type { InternalResult } from "./holder.ts";
import type { Pool } from "./pool.ts";
import type { Waiter } from "./waiters.ts";

export class Job implements Waiter {
  readonly link = deadLink;
  readonly gone = false;
  readonly processId = 0;
  readonly settings = noSettings;
  readonly reported = nothingReported;
  readonly own = false;
  readonly #pool: Pool;
  readonly #sql: string;
  readonly #done: (result: InternalResult) => void;

  constructor(pool: Pool, sql: string, done: (result: InternalResult) => void) {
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

  get urgent(): boolean {
    return false;
  }

  tell(): void {}
  ran(): void {}
  tooLarge(): boolean {
    return false;
  }
  completed(): void {}
  undo(): void {}
  notNamed(): void {}
  beforeReady(): boolean {
    return true;
  }
  described(): void {}
  describedTypes(): void {}
  serverSkips(): void {}
  afterReady(): void {}
  takesCareOf(): boolean {
    return false;
  }
  takeBack(): void {}
  serverLost(): void {}
  yieldServer(): boolean {
    return false;
  }
  serverDrained(): void {}
}
