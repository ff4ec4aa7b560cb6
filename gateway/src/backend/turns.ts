/**
 * How many transactions of a role, or of a database, may be under way at once, whatever pools they are in. Others wait
 * for their turn before they wait for a connection.
 */
import { wireError } from "@quorate/wire/errors.ts";
import type { Config } from "../config/config.ts";
import type { Branch } from "../session/branch.ts";

type Override = Config["overrides"][number];

/** Those for whom one override counts. */
class Turnstile {
  #most = 0;
  readonly #inside = new Set<Branch>();
  /** In their order, and since when. */
  readonly #waiting = new Map<Branch, number>();

  get inside(): ReadonlySet<Branch> {
    return this.#inside;
  }

  get waiting(): ReadonlyMap<Branch, number> {
    return this.#waiting;
  }

  get forsaken(): boolean {
    return this.#inside.size + this.#waiting.size === 0;
  }

  enter(branch: Branch, most: number, nowMs: number): boolean {
    this.#most = most;
    if (this.#inside.has(branch)) {
      return true;
    }
    if (this.#inside.size < most && this.#waiting.size === 0) {
      this.#inside.add(branch);
      return true;
    }
    this.#waiting.set(branch, this.#waiting.get(branch) ?? nowMs);
    return false;
  }

  leave(branch: Branch): void {
    this.#inside.delete(branch);
    this.#waiting.delete(branch);
    this.allow(this.#most);
  }

  allow(most: number): void {
    this.#most = most;
    for (const next of this.#waiting.keys()) {
      if (this.#inside.size >= this.#most) {
        return;
      }
      this.#waiting.delete(next);
      this.#inside.add(next);
      next.acquire(next.from);
    }
  }
}

export class Turns {
  readonly #stiles = new Map<string, Turnstile>();
  /** Where somebody has a turn, or waits for it. */
  readonly #places = new Map<Branch, Turnstile>();

  /** False: it waits, and asks its pool when its turn comes. */
  enter(branch: Branch, nowMs: number): boolean {
    const { running, runningOf } = branch.pool.limits;
    if (running === 0 && this.#places.size === 0) {
      return true;
    }
    let stile = this.#places.get(branch);
    if (stile === undefined) {
      if (running === 0 || branch.urgent) {
        return true;
      }
      stile = this.#stiles.get(runningOf) ?? new Turnstile();
      this.#stiles.set(runningOf, stile);
      this.#places.set(branch, stile);
    }
    return stile.enter(branch, running === 0 ? Number.POSITIVE_INFINITY : running, nowMs);
  }

  /** It has no server any more, and waits for none. */
  leave(branch: Branch): void {
    if (this.#places.size === 0) {
      return;
    }
    const stile = this.#places.get(branch);
    this.#places.delete(branch);
    stile?.leave(branch);
  }

  /** How many wait for their turn, and for this pool then. */
  waitingFor(pool: Branch["pool"]): number {
    let count = 0;
    for (const stile of this.#stiles.values()) {
      for (const { from } of stile.waiting.keys()) {
        count += from === pool ? 1 : 0;
      }
    }
    return count;
  }

  reconfigure({ overrides }: Config): void {
    const most = new Map(overrides.map((each) => [nameOf(each), each.running || Number.POSITIVE_INFINITY]));
    for (const [name, stile] of this.#stiles) {
      stile.allow(most.get(name) ?? Number.POSITIVE_INFINITY);
    }
  }

  sweep(nowMs: number): void {
    for (const [name, stile] of this.#stiles) {
      for (const [branch, sinceMs] of stile.waiting) {
        const { waitMs, running } = branch.pool.limits;
        if (nowMs - sinceMs > waitMs) {
          branch.cancelWaiting(tooMany(running, waitMs));
        }
      }
      for (const branch of stile.inside) {
        if (branch.server === undefined && !branch.session.phase.keeps) {
          this.leave(branch); // its server was lost
        }
      }
      if (stile.forsaken) {
        this.#stiles.delete(name);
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
