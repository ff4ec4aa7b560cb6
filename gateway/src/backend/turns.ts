/**
 * How many transactions of a role, or of a database, may be under way at once, whatever pools they are in. Others wait
 * for their turn before they wait for a connection.
 */

import type { WireError } from "@quorate/wire/errors.ts";
import { wireError } from "@quorate/wire/errors.ts";
import type { Config } from "../config/config.ts";
import type { Connection } from "./connection.ts";
import type { Pool } from "./pool.ts";

type Override = Config["overrides"][number];

/** A client whose transactions count against the limit `running`. */
export interface LimitedClient {
  readonly pool: Pool;
  /** The pool that it asks when its turn comes. That may be a follower's. */
  readonly from: Pool;
  /** An urgent client holds connections on other shards, so it must not wait behind clients that need those. */
  readonly urgent: boolean;
  readonly server: Connection | undefined;
  readonly session: { readonly phase: { readonly keeps: boolean } };
  acquire(pool: Pool): void;
  cancelWaiting(error: WireError): void;
}

/** The running and the waiting clients of one override. */
class Semaphore {
  #max = 0;
  readonly #inside = new Set<LimitedClient>();
  /** In their order, and since when. */
  readonly #waiting = new Map<LimitedClient, number>();

  get inside(): ReadonlySet<LimitedClient> {
    return this.#inside;
  }

  get waiting(): ReadonlyMap<LimitedClient, number> {
    return this.#waiting;
  }

  get forsaken(): boolean {
    return this.#inside.size + this.#waiting.size === 0;
  }

  enter(client: LimitedClient, max: number, nowMs: number): boolean {
    this.#max = max;
    if (this.#inside.has(client)) {
      return true;
    }
    if (this.#inside.size < max && this.#waiting.size === 0) {
      this.#inside.add(client);
      return true;
    }
    this.#waiting.set(client, this.#waiting.get(client) ?? nowMs);
    return false;
  }

  leave(client: LimitedClient): void {
    this.#inside.delete(client);
    this.#waiting.delete(client);
    this.allow(this.#max);
  }

  allow(max: number): void {
    this.#max = max;
    for (const next of this.#waiting.keys()) {
      if (this.#inside.size >= this.#max) {
        return;
      }
      this.#waiting.delete(next);
      this.#inside.add(next);
      next.acquire(next.from);
    }
  }
}

export class Turns {
  readonly #semaphores = new Map<string, Semaphore>();
  /** Where somebody has a turn, or waits for it. */
  readonly #places = new Map<LimitedClient, Semaphore>();

  /** False: it waits, and asks its pool when its turn comes. */
  enter(client: LimitedClient, nowMs: number): boolean {
    const { running, runningOf } = client.pool.limits;
    if (running === 0 && this.#places.size === 0) {
      return true;
    }
    let semaphore = this.#places.get(client);
    if (semaphore === undefined) {
      if (running === 0 || client.urgent) {
        return true;
      }
      semaphore = this.#semaphores.get(runningOf) ?? new Semaphore();
      this.#semaphores.set(runningOf, semaphore);
      this.#places.set(client, semaphore);
    }
    return semaphore.enter(client, running === 0 ? Number.POSITIVE_INFINITY : running, nowMs);
  }

  /** It has no server any more, and waits for none. */
  leave(client: LimitedClient): void {
    if (this.#places.size === 0) {
      return;
    }
    const semaphore = this.#places.get(client);
    this.#places.delete(client);
    semaphore?.leave(client);
  }

  /** How many wait for their turn, and for this pool then. */
  waitingFor(pool: Pool): number {
    let count = 0;
    for (const semaphore of this.#semaphores.values()) {
      for (const { from } of semaphore.waiting.keys()) {
        count += from === pool ? 1 : 0;
      }
    }
    return count;
  }

  reconfigure({ overrides }: Config): void {
    const max = new Map(overrides.map((each) => [nameOf(each), each.running || Number.POSITIVE_INFINITY]));
    for (const [name, semaphore] of this.#semaphores) {
      semaphore.allow(max.get(name) ?? Number.POSITIVE_INFINITY);
    }
  }

  sweep(nowMs: number): void {
    for (const [name, semaphore] of this.#semaphores) {
      for (const [client, sinceMs] of semaphore.waiting) {
        const { waitMs, running } = client.pool.limits;
        if (nowMs - sinceMs > waitMs) {
          client.cancelWaiting(tooMany(running, waitMs));
        }
      }
      for (const client of semaphore.inside) {
        if (client.server === undefined && !client.session.phase.keeps) {
          this.leave(client); // its server was lost
        }
      }
      if (semaphore.forsaken) {
        this.#semaphores.delete(name);
      }
    }
  }
}

/** Whom an override is for. */
export const nameOf = ({ database, user }: Override): string => `${database ?? ""}\0${user ?? ""}`;

const tooMany = (running: number, waitMs: number) =>
  wireError(
    "ERROR",
    "57P03",
    `only ${running} ${running === 1 ? "transaction" : "transactions"} may run at once: the request waited for ${waitMs / 1000} s and was not executed`,
    {
      hint: "Nothing was executed. Raise running in the gateway's overrides for this user or database, or see SHOW CLIENTS on the console for what takes so long.",
    },
  );
