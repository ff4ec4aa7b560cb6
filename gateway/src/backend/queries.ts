/** The queries that have taken a worker's servers the most time, and those that are banned. */

import { withoutConstants } from "../facts/fingerprint.ts";
import type { Account } from "./account.ts";
import { Bans } from "./bans.ts";
import { Query } from "./query.ts";
import type { Result } from "./result.ts";
import type { Statement } from "./statements.ts";

/** When there are so many, the half that has taken less time is forgotten. */
const maxQueries = 1_000;

export class Queries {
  readonly bans = new Bans();
  readonly #all = new Map<number, Query>();
  #last: Query | undefined;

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
      this.#last = undefined;
      for (const each of this.hottest().slice(maxQueries / 2)) {
        this.#all.delete(each.fingerprint);
      }
    }
    const query = new Query(fingerprint, database);
    this.#all.set(fingerprint, query);
    return query;
  }

  /** A server has executed it, or tried to. */
  ran(
    fingerprint: number,
    { database }: Account,
    ms: number,
    { rows, bytes }: Result,
    failed: boolean,
  ): void {
    const query = this.get(fingerprint) ?? this.#add(fingerprint, database);
    query.ran(ms, rows, bytes, failed);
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
