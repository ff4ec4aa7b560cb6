/** A worker's sessions that listen, by pool, and when they are parked (docs/gateway.md, "LISTEN"). */

import type { Connection } from "../backend/connection.ts";
import type { Pool } from "../backend/pool.ts";
import { pins } from "../facts/statement-facts.ts";
import type { Branch } from "../session/branch.ts";
import type { ListenerHooks } from "../session/session-host.ts";
import { Hub } from "./hub.ts";
import { Listener } from "./listener.ts";

/** Parking and coming back cost a commit each, so a session that is in use keeps its connection, unless others wait. */
const idleMs = 1_000;

type Group = { readonly hub: Hub; readonly listeners: Set<Listener> };

export class Listeners implements ListenerHooks {
  readonly #groups = new Map<Pool, Group>();
  readonly #all = new Map<Branch, Listener>();

  isParked(branch: Branch): boolean {
    return this.#all.size > 0 && this.#all.get(branch)?.isParked === true;
  }

  /** Its request is answered, and only LISTEN ties it to its server. */
  rests(branch: Branch): void {
    const { pool } = branch;
    const group = this.#groups.get(pool) ?? { hub: new Hub(pool), listeners: new Set<Listener>() };
    const listener = this.#all.get(branch) ?? new Listener(branch, group.hub);
    this.#groups.set(pool, group);
    this.#all.set(branch, listener);
    group.listeners.add(listener);
    if (pool.waitingCount > 0 && group.hub.isOpen && listener.canPark) {
      listener.park();
    }
  }

  /** The session has got a connection. True: it was parked, and its request waits. */
  comesBack(branch: Branch, server: Connection): boolean {
    const isParked = this.isParked(branch);
    if (isParked) {
      this.#all.get(branch)?.comeBack(server);
    }
    return isParked;
  }

  forget(branch: Branch): void {
    const listener = this.#all.get(branch);
    if (listener !== undefined) {
      listener.end();
      this.#all.delete(branch);
      this.#groups.get(branch.pool)?.listeners.delete(listener);
    }
  }

  /** A few times a second. A single listener would only exchange its connection for the hub's. */
  sweep(nowMs: number): void {
    for (const [pool, { hub, listeners }] of this.#groups) {
      const isCrowded = pool.waitingCount > 0;
      for (const listener of listeners) {
        const { branch } = listener;
        const isIdle = listeners.size > 1 && nowMs - branch.session.activity.idleSinceMs >= idleMs;
        if (listener.isOnItsOwn && (branch.pinning.pins & pins.listen) === 0) {
          this.forget(branch);
        } else if ((isCrowded || isIdle) && listener.canPark) {
          void (hub.isOpen ? listener.park() : hub.open());
        }
      }
      if (listeners.size === 0) {
        hub.close();
        this.#groups.delete(pool);
      }
    }
  }
}
