/** The imported databases that a worker has pools for. As a rule there are none. */
import type { Pool } from "../backend/pool.ts";
import { Import, type ImportHost } from "./import.ts";

export class Imports {
  readonly #host: ImportHost;
  readonly #all = new Map<string, Import>();

  constructor(host: ImportHost) {
    this.#host = host;
  }

  get(database: string): Import | undefined {
    return this.#all.get(database);
  }

  /** A new connection of this pool has found that its database is an import. */
  found(pool: Pool): void {
    const { database } = pool.account;
    if (!this.#host.pools(database).includes(pool)) {
      return; // the gateway's own pools stay with the cluster
    }
    this.expect(database, pool.host.nowMs());
  }

  /** The leader has said that the database is an import. */
  expect(database: string, nowMs: number): void {
    const known = this.#all.get(database) ?? new Import(database, this.#host);
    this.#all.set(database, known);
    known.found(nowMs);
  }

  sweep(nowMs: number): void {
    for (const [database, each] of this.#all) {
      if (this.#host.pools(database).length > 0) {
        each.sweep(nowMs);
      } else {
        each.close();
        this.#all.delete(database);
      }
    }
  }

  close(): void {
    for (const each of this.#all.values()) {
      each.close();
    }
  }
}
