/** A worker's sessions that listen, by pool, when they are parked, and how they wait for the next leader (docs/gateway.md, "LISTEN"). */

import type { Connection } from "../backend/connection.ts";
import type { Pool } from "../backend/pool.ts";
import { pins } from "../facts/statement-facts.ts";
import type { Branch } from "../session/branch.ts";
import { parting } from "../session/phase.ts";
import type { ListenerHooks } from "../session/session-host.ts";
import { Hub } from "./hub.ts";
import { Listener } from "./listener.ts";

/** Parking and coming back cost a commit each, so a session that is in use keeps its connection, unless others wait. */
const idleMs = 1_000;

type Group = { readonly hub: Hub; readonly listeners: Set<Listener> };

export class Listeners implements ListenerHooks {
  readonly #groups = new Map<Pool, Group>();
  readonly #all = new Map<Branch, Listener>();
  /** Since when their requests have waited for a planned change of the leader. */
  readonly #held = new Map<Branch, number>();

  #groupOf(pool: Pool): Group {
    const group = this.#groups.get(pool) ?? { hub: new Hub(pool), listeners: new Set<Listener>() };
    this.#groups.set(pool, group);
    return group;
  }

  isParked(branch: Branch): boolean {
    return this.#all.size > 0 && this.#all.get(branch)?.isParked === true;
  }

  /** Its request is answered, and only LISTEN ties it to its server. */
  rests(branch: Branch): void {
    const { pool } = branch;
    const group = this.#groupOf(pool);
    const listener = this.#all.get(branch) ?? new Listener(branch, group.hub);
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

  /** Otherwise listeners that notify would void each other's vouchers again and again. */
  holds(branch: Branch): boolean {
    const { session, server, pinning, pool } = branch;
    if ((pinning.pins & pins.listen) === 0 || server?.idle !== true || session.unsynced || branch.urgent) {
      return false;
    }
    const nowMs = pool.host.nowMs();
    const sinceMs = this.#held.get(branch) ?? nowMs;
    this.#held.set(branch, sinceMs);
    if (nowMs - sinceMs >= pool.limits.waitMs) {
      return false;
    }
    session.to(parting);
    return true;
  }

  survives(branch: Branch, server: Connection): boolean {
    return this.#all.get(branch)?.survives(server) === true;
  }

  serverLost(branch: Branch, isTold: boolean): boolean {
    const { server, pool, gone } = branch;
    const listener = this.#all.get(branch);
    this.#held.delete(branch);
    if (server === undefined) {
      return false;
    }
    if (!isTold && !gone && listener?.survives(server) === true) {
      return listener.leaveServer();
    }
    // The next leader needn't wait for a session that ends.
    if (server.state.voucher !== undefined) {
      this.#groupOf(pool).hub.redeem(server, []);
    }
    return false;
  }

  forget(branch: Branch): void {
    this.#held.delete(branch);
    const listener = this.#all.get(branch);
    if (listener !== undefined) {
      listener.end();
      this.#all.delete(branch);
      this.#groups.get(branch.pool)?.listeners.delete(listener);
    }
  }

  /** The sessions have been ended, so no hub may go on waiting for a leader. */
  close(): void {
    for (const { hub } of this.#groups.values()) {
      void (hub.isRedeeming && hub.close());
    }
  }

  /** A few times a second. A single listener would only exchange its connection for the hub's. */
  sweep(nowMs: number): void {
    for (const branch of [...this.#held.keys()]) {
      const { session, server, pool } = branch;
      if (!pool.gate.holding) {
        this.#held.delete(branch);
      }
      if (session.phase.kind === "parting" && server?.idle === true && !server.retired) {
        branch.goOn();
      }
    }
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
      hub.dropUnheard();
      if (listeners.size === 0 && !hub.isRedeeming) {
        hub.close();
        this.#groups.delete(pool);
      }
    }
  }
}
