/** The queries and the tenants that have taken a worker's servers the most time, and the queries that are banned. */

import { type Usage, usageLimits } from "@quorate/proto/internal/query-usage.ts";
import { withoutConstants } from "../facts/fingerprint.ts";
import type { Account } from "./account.ts";
import { Bans } from "./bans.ts";
import { Query } from "./query.ts";
import type { Result } from "./result.ts";
import { noSettings, type Settings } from "./settings.ts";
import type { Statement } from "./statements.ts";
import { type TenantKey, Tenants } from "./tenants.ts";

/** When there are so many, half of them are forgotten. */
const maxQueries = 1_000;

export class Queries {
  readonly bans = new Bans();
  readonly #all = new Map<number, Query>();
  readonly #tenants = new Tenants();
  readonly #executing: () => Iterable<number>;
  #last: Query | undefined;
  /** These count since the last report, and include the queries that have been forgotten. */
  readonly #total = { calls: 0, errors: 0, rows: 0, totalMs: 0 };
  #forgottenWeightMs = 0;

  /** `executing` returns the fingerprints of what servers execute now. */
  constructor(executing: () => Iterable<number> = () => []) {
    this.#executing = executing;
  }

  /** The text in [start, end), of this fingerprint, is to be executed. Gives its fingerprint in this database. */
  begins(account: Account, fingerprint: number, bytes: Buffer, start: number, end: number): number {
    return this.#list(fingerprint ^ account.mark, account, bytes, start, end);
  }

  /** The same of a prepared statement, whose text has been looked at. */
  beginsPrepared(account: Account, { fingerprint, body }: Statement): number {
    return this.#list(fingerprint ^ account.mark, account, body, 0, body.length);
  }

  #list(fingerprint: number, { database }: Account, bytes: Buffer, start: number, end: number): number {
    const known = this.get(fingerprint);
    if (known === undefined || known.text === "") {
      const zero = bytes.subarray(start, end).indexOf(0);
      const text = withoutConstants(bytes, start, zero < 0 ? end : start + zero);
      (known ?? this.#add(fingerprint, database)).reads(text);
    }
    return fingerprint;
  }

  #add(fingerprint: number, database: string): Query {
    if (this.#all.size >= maxQueries) {
      this.#forgetHalf();
    }
    const query = new Query(fingerprint, database, this.#forgottenWeightMs);
    this.#all.set(fingerprint, query);
    return query;
  }

  /**
   * It keeps those that are running, those with the most time in all, and those with the most time lately. A query that
   * comes later inherits the greatest weight that was forgotten, as in the Space-Saving algorithm. So a frequent one
   * stays in the end, however many others come between its calls.
   */
  #forgetHalf(): void {
    const kept = new Set([...new Set(this.#executing())].slice(0, maxQueries / 8));
    for (const { fingerprint } of this.hottest().slice(0, maxQueries / 8)) {
      kept.add(fingerprint);
    }
    const others = [...this.#all.values()].filter(({ fingerprint }) => !kept.has(fingerprint));
    const forgotten = others.sort((one, other) => other.weightMs - one.weightMs).slice(-maxQueries / 2);
    this.#forgottenWeightMs = Math.max(this.#forgottenWeightMs, forgotten[0]?.weightMs ?? 0);
    this.#last = undefined;
    for (const { fingerprint } of forgotten) {
      this.#all.delete(fingerprint);
    }
  }

  /** A server has executed it for a session with these settings, or tried to. */
  ran(
    fingerprint: number,
    account: Account,
    ms: number,
    { rows, bytes }: Result,
    failed: boolean,
    settings = noSettings,
  ): void {
    this.count(fingerprint, account, settings, ms, rows, bytes, failed);
  }

  count(
    fingerprint: number,
    account: Account,
    tenant: TenantKey | Settings,
    ms: number,
    rows: number,
    bytes: number,
    failed: boolean,
  ): Query {
    const query = this.get(fingerprint) ?? this.#add(fingerprint, account.database);
    query.ran(ms, rows, bytes, failed);
    this.#tenants.add(account, tenant, fingerprint, ms, rows, failed);
    const total = this.#total;
    total.calls++;
    total.errors += failed ? 1 : 0;
    total.rows += rows;
    total.totalMs += ms;
    return query;
  }

  /** Returns what has been counted since the last report. */
  report(): Usage {
    const total = { ...this.#total };
    Object.assign(this.#total, { calls: 0, errors: 0, rows: 0, totalMs: 0 });
    this.#forgottenWeightMs = 0;
    const statements = [...this.#all.values()].flatMap((query) => query.report() ?? []);
    return { total, statements, brief: [], tenants: this.#tenants.report(usageLimits.tenants) };
  }

  get(fingerprint: number): Query | undefined {
    if (this.#last?.fingerprint !== fingerprint) {
      this.#last = this.#all.get(fingerprint);
    }
    return this.#last;
  }

  /** Those with the longest time in all first. */
  hottest(): Query[] {
    return [...this.#all.values()].sort((left, right) => right.totalMs - left.totalMs);
  }
}
