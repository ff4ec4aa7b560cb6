/** In a major upgrade roles are changed in the cluster that serves. While that is the old one, it decides on logins. */

import { type Answer, Lookups, quoted } from "../backend/lookups.ts";
import type { Pool } from "../backend/pool.ts";
import type { UserEntry } from "../logins/access.ts";
import { Directory } from "../logins/directory.ts";
import { upgradedSql } from "./guides.ts";
import type { Imports } from "./imports.ts";

/** A database that is no import, such as postgres, goes with the first one that is. */
const servingSql = (database: string): string =>
  `SELECT datname, side FROM ${upgradedSql} ` +
  `ORDER BY datname OPERATOR(pg_catalog.<>) ${quoted(database)}, datname LIMIT 1`;

/** Pools belong to the ids of the new cluster, whichever one serves. */
const withIdsOf = (ours: UserEntry, old: UserEntry): UserEntry => ({
  ...old,
  oid: ours.oid,
  revocations: ours.revocations,
  database: ours.database && old.database && { ...old.database, oid: ours.database.oid },
});

/** The gateway's own pools, through which logins are looked up. */
type LookupPools = {
  readonly imports: Imports;
  ofGateway(): Pool;
  ofGatewayBeside(database: string): Pool;
  nowMs(): number;
};

export class UpgradeLogins {
  readonly #pools: () => LookupPools;
  readonly #keepMs: number;
  /** Finds the import that leads to the old cluster. */
  readonly #imports: Lookups<string>;
  readonly #directories = new Map<string, Directory>();

  constructor(pools: () => LookupPools, keepMs: number) {
    this.#pools = pools;
    this.#keepMs = keepMs;
    this.#imports = new Lookups({
      pool: () => pools().ofGateway(),
      keepMs,
      read: ([row]) => (row?.[1] === "old" ? (row[0] ?? undefined) : undefined),
      isStrange: () => false,
    });
  }

  /** `ours`: what the new cluster knows. */
  correct(
    ours: UserEntry | undefined,
    user: string,
    database: string,
    done: Answer<UserEntry>,
    withMethod = false,
  ): void {
    const known = ours?.database === undefined ? "" : database;
    this.#imports.find(known, servingSql(known), (imported, error) => {
      if (imported === undefined) {
        done(error === undefined ? ours : undefined, error);
        return;
      }
      // The new cluster may refuse the present password, so no connection could find this out.
      this.#pools().imports.guide(database, imported, this.#pools().nowMs());
      const directory =
        this.#directories.get(imported) ??
        new Directory(() => this.#pools().ofGatewayBeside(imported), this.#keepMs);
      this.#directories.set(imported, directory);
      directory.find(
        user,
        database,
        (old, failure) => done(ours && old && withIdsOf(ours, old), failure),
        withMethod,
      );
    });
  }
}
