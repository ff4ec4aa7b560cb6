/**
 * Questions about those who log in. The server is asked each time, because everything may have changed a moment ago. If
 * it doesn't answer in time, its last answer counts for a while, so that clients can log in while no node leads.
 */

import type { WireError } from "@quorate/wire/errors.ts";
import { quoteLiteral } from "@quorate/wire/quote.ts";
import { Job } from "./job.ts";
import type { Pool } from "./pool.ts";

export type Answer<Found> = (found: Found | undefined, error: WireError | undefined) => void;
type Remembered<Found> = { readonly found: Found | undefined; readonly atMs: number };

/** Clients that came before the query was sent get its answer. Later ones get the next answer. */
type Asking<Found> = { readonly asked: Answer<Found>[]; readonly later: Answer<Found>[] };

type Rows = readonly (readonly (string | null)[])[];

export type LookupsOptions<Found> = {
  readonly pool: () => Pool;
  readonly keepMs: number;
  readonly read: (rows: Rows) => Found | undefined;
  /** Strangers can name any number of things that don't exist, and must not displace the others. */
  readonly isStrange: (found: Found | undefined) => boolean;
};

const maxRemembered = 10_000;
/** A server that takes longer has other troubles. */
export const answerMs = 300;

export class Lookups<Found> {
  readonly #options: LookupsOptions<Found>;
  #remembered = new Map<string, Remembered<Found>>();
  #strange = new Map<string, Remembered<Found>>();
  readonly #asking = new Map<string, Asking<Found>>();

  constructor(options: LookupsOptions<Found>) {
    this.#options = options;
  }

  /** `key`: the same for the same question. */
  find(key: string, sql: string, done: Answer<Found>): void {
    const asking = this.#asking.get(key);
    const answer = this.#orRemembered(key, done);
    if (asking === undefined) {
      this.#ask(key, sql, [answer]);
    } else {
      asking.later.push(answer);
    }
  }

  #ask(key: string, sql: string, asked: Answer<Found>[]): void {
    const asking: Asking<Found> = { asked, later: [] };
    this.#asking.set(key, asking);
    const pool = this.#options.pool();
    new Job(pool, sql, ({ rows, error }) => {
      this.#asking.delete(key);
      const found = error === undefined ? this.#options.read(rows) : undefined;
      if (error === undefined) {
        this.#remember(key, { found, atMs: pool.host.nowMs() });
      }
      if (asking.later.length > 0) {
        this.#ask(key, sql, asking.later);
      }
      for (const each of asked) {
        each(found, error);
      }
    });
  }

  #remember(key: string, answer: Remembered<Found>): void {
    this.#remembered.delete(key);
    this.#strange.delete(key);
    if (this.#options.isStrange(answer.found)) {
      this.#strange = withRoom(this.#strange).set(key, answer);
    } else {
      this.#remembered = withRoom(this.#remembered).set(key, answer);
    }
  }

  /** Calls `done` once: with the server's answer or, if that is late or an error, with the last one. */
  #orRemembered(key: string, done: Answer<Found>): Answer<Found> {
    const { host } = this.#options.pool();
    const last = this.#remembered.get(key) ?? this.#strange.get(key);
    if (last === undefined || host.nowMs() - last.atMs > this.#options.keepMs) {
      return done;
    }
    let answered = false;
    const answer: Answer<Found> = (found, error) => {
      if (answered) {
        return;
      }
      answered = true;
      if (error === undefined) {
        done(found, undefined);
      } else {
        done(last.found, undefined);
      }
    };
    host.later(answerMs, () => answer(last.found, undefined));
    return answer;
  }
}

const withRoom = <Each>(map: Map<string, Each>): Map<string, Each> =>
  map.size < maxRemembered ? map : new Map();

/** A name in a query. */
export const quoted = quoteLiteral;
