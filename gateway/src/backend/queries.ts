/**
 * The queries and the tenants that have taken a worker's servers the most time, and the queries that are banned.
 *
 * Between two statements the worker sleeps, and these tables leave the processor's cache. So a statement is only noted
 * in a batch, and the tables are updated when the batch is full, or before anybody reads them.
 */

import { type Usage, usageLimits } from "@quorate/proto/query-usage.ts";
import { withoutConstants } from "../facts/fingerprint.ts";
import { kindOfStatement, Outcomes, type StatementKind } from "../stats/outcomes.ts";
import type { Account } from "./account.ts";
import { Bans } from "./bans.ts";
import { Query } from "./query.ts";
import type { Result } from "./result.ts";
import { noSettings } from "./settings.ts";
import type { Statement } from "./statements.ts";
import { type TenantKey, type TenantSettings, Tenants } from "./tenants.ts";

/** When there are so many, half of them are forgotten. */
const maxQueries = 1_000;
const batchSize = 128;
/** A statement's numbers in the batch: its fingerprint, time, rows and bytes, and 1 if it has failed. */
const numbersOfOne = 5;

export class Queries {
  readonly bans = new Bans();
  /** Its successes are complete only after `report`, which counts the batch. */
  readonly outcomes = new Outcomes();
  readonly #all = new Map<number, Query>();
  readonly #tenants = new Tenants();
  readonly #executing: () => Iterable<number>;
  #last: Query | undefined;
  /** The fingerprint that was listed last. Its text is known. */
  #listed: number | undefined;
  #batched = 0;
  readonly #batch = new Float64Array(batchSize * numbersOfOne);
  /** Who has run the statements of the batch. It has an entry only where that changes, which is rare under most loads. */
  #owners: { readonly from: number; readonly account: Account; readonly settings: TenantSettings }[] = [];
  #account: Account | undefined;
  #settings: TenantSettings | undefined;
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

  #list(fingerprint: number, account: Account, bytes: Buffer, start: number, end: number): number {
    if (fingerprint === this.#listed) {
      return fingerprint;
    }
    if (this.textOf(fingerprint) === "") {
      const zero = bytes.subarray(start, end).indexOf(0);
      const text = withoutConstants(bytes, start, zero < 0 ? end : start + zero);
      // Adding a query may forget others, and the batch has a say in which.
      (this.get(fingerprint) ?? this.#add(fingerprint, account.database)).reads(text);
    }
    this.#listed = fingerprint;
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
    for (const { fingerprint } of this.#byTime().slice(0, maxQueries / 8)) {
      kept.add(fingerprint);
    }
    const others = [...this.#all.values()].filter(({ fingerprint }) => !kept.has(fingerprint));
    const forgotten = others.sort((one, other) => other.weightMs - one.weightMs).slice(-maxQueries / 2);
    this.#forgottenWeightMs = Math.max(this.#forgottenWeightMs, forgotten[0]?.weightMs ?? 0);
    this.#last = undefined;
    this.#listed = undefined;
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
    settings: TenantSettings = noSettings,
  ): void {
    if (settings !== this.#settings || account !== this.#account) {
      this.#owners.push({ from: this.#batched, account, settings });
      this.#account = account;
      this.#settings = settings;
    }
    const batch = this.#batch;
    const at = this.#batched * numbersOfOne;
    batch[at] = fingerprint;
    batch[at + 1] = ms;
    batch[at + 2] = rows;
    batch[at + 3] = bytes;
    batch[at + 4] = failed ? 1 : 0;
    if (++this.#batched === batchSize) {
      this.#countBatch();
    }
  }

  #countBatch(): void {
    const [batch, owners, batched] = [this.#batch, this.#owners, this.#batched];
    if (batched === 0) {
      return;
    }
    this.#batched = 0;
    this.#owners = [];
    this.#account = this.#settings = undefined;
    for (const [index, { from, account, settings }] of owners.entries()) {
      const end = (owners[index + 1]?.from ?? batched) * numbersOfOne;
      for (let at = from * numbersOfOne; at < end; at += numbersOfOne) {
        const fingerprint = (batch[at] as number) | 0;
        const ms = batch[at + 1] as number;
        const rows = batch[at + 2] as number;
        const bytes = batch[at + 3] as number;
        this.count(fingerprint, account, settings, ms, rows, bytes, batch[at + 4] === 1);
      }
    }
  }

  /** Counts a statement at once. A sharded one needs that, because its key is overwritten by the next one. */
  count(
    fingerprint: number,
    account: Account,
    tenant: TenantKey | TenantSettings,
    ms: number,
    rows: number,
    bytes: number,
    failed: boolean,
  ): Query {
    const query = this.#find(fingerprint) ?? this.#add(fingerprint, account.database);
    query.ran(account.user, ms, rows, bytes, failed);
    this.#tenants.add(account, tenant, fingerprint, ms, rows, failed);
    if (!failed) {
      this.outcomes.succeeded(query.kind);
    }
    const total = this.#total;
    total.calls++;
    total.errors += failed ? 1 : 0;
    total.rows += rows;
    total.totalMs += ms;
    return query;
  }

  /** Returns what has been counted since the last report. */
  report(): Usage {
    this.#countBatch();
    const total = { ...this.#total };
    Object.assign(this.#total, { calls: 0, errors: 0, rows: 0, totalMs: 0 });
    this.#forgottenWeightMs = 0;
    const statements = [...this.#all.values()].flatMap((query) => query.report() ?? []);
    return { total, statements, brief: [], tenants: this.#tenants.report(usageLimits.tenants) };
  }

  get(fingerprint: number): Query | undefined {
    this.#countBatch();
    return this.#find(fingerprint);
  }

  /** It is empty if the query isn't known. Unlike `get`, this leaves the batch alone. */
  textOf(fingerprint: number): string {
    return this.#find(fingerprint)?.text ?? "";
  }

  /** Of a statement that has failed. One that has failed at its Parse has no fingerprint yet, but is `parsed`. */
  kindOf(fingerprint: number, parsed?: Statement): StatementKind {
    const known = this.#find(fingerprint)?.kind;
    if (known !== undefined || parsed === undefined) {
      return known ?? "other";
    }
    return kindOfStatement(withoutConstants(parsed.body, 0, Math.max(0, parsed.body.indexOf(0))));
  }

  #find(fingerprint: number): Query | undefined {
    if (this.#last?.fingerprint !== fingerprint) {
      this.#last = this.#all.get(fingerprint);
    }
    return this.#last;
  }

  /** Those with the longest time in all first. */
  hottest(): Query[] {
    this.#countBatch();
    return this.#byTime();
  }

  #byTime(): Query[] {
    return [...this.#all.values()].sort((left, right) => right.totalMs - left.totalMs);
  }
}
