/** The imported databases that a worker has pools for. As a rule there are none. */

import type { ImportHooks } from "../backend/import-hooks.ts";
import type { Pool } from "../backend/pool.ts";
import { guideSql, needsGuide } from "./guides.ts";
import { Import, type ImportHost } from "./import.ts";
import { refusedByOld } from "./old-logins.ts";

export class Imports implements ImportHooks {
  readonly guideSql = guideSql;
  readonly explainRefusedLogin = refusedByOld;
  readonly #host: ImportHost;
  readonly #all = new Map<string, Import>();
  readonly #guides = new Map<string, string>();

  constructor(host: ImportHost) {
    this.#host = host;
  }

  get(database: string): Import | undefined {
    return this.#all.get(this.guideOf(database));
  }

  /** The database whose import says where the clients of this one go. As a rule that is the same. */
  guideOf(database: string): string {
    return this.#guides.get(database) ?? database;
  }

  lacksGuide(database: string): boolean {
    return this.#host.isUpgrade && needsGuide(database) && this.get(database) === undefined;
  }

  /** Does nothing unless the database lacks one. */
  guide(database: string, guide: string, nowMs: number): void {
    if (this.lacksGuide(database)) {
      this.#guides.set(database, guide);
      this.expect(guide, nowMs);
      for (const pool of this.#host.pools(guide)) {
        this.get(guide)?.lead(pool);
      }
    }
  }

  /** A new connection of this pool has found that its database is an import, or has a guide. */
  found(pool: Pool, guide: string | undefined): void {
    const { database } = pool.account;
    if (!this.#host.pools(this.guideOf(database)).includes(pool)) {
      return; // the gateway's own pools stay with the cluster
    }
    if (guide === undefined) {
      this.expect(database, pool.host.nowMs());
    } else {
      this.guide(database, guide, pool.host.nowMs());
    }
  }

  mayRepeatRefused(database: string, request: object, nowMs: number): boolean {
    return this.get(database)?.refused(request, nowMs) === true;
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
