/**
 * Only a tenant's own cluster can check a password, so the gateway must watch and wake it before it knows who asks.
 * That is an advance. A successful login repays it; otherwise it counts for a minute. Pure.
 */
import { hostOf, readAddress } from "../config/address.ts";

export const advanceMs = 60_000;
const maxRegulars = 50_000;

export type AdvanceLimits = { readonly wakes: number; readonly wakesPerAddress: number };

/** One holder of IPv6 addresses has at least a /64. */
export function originOf(peer: string): string {
  return readAddress(hostOf(peer))?.subarray(0, 8).join(".") ?? peer;
}

export class Advances {
  /** By tenant, the oldest first. */
  readonly #open = new Map<string, { readonly origin: string; readonly atMs: number }>();
  readonly #debts = new Map<string, number>();
  /** Origin and tenant of successful logins, the oldest first. Strangers can't use up their advance. */
  readonly #regulars = new Set<string>();

  get size(): number {
    return this.#open.size;
  }

  take(tenant: string, origin: string, limits: AdvanceLimits, nowMs: number): boolean {
    if (this.#open.has(tenant)) {
      return true;
    }
    const debt = this.#debts.get(origin) ?? 0;
    // Half is kept for origins that owe nothing.
    const hasRoom = this.size < (debt === 0 ? limits.wakes : limits.wakes / 2);
    if (debt >= limits.wakesPerAddress || !(hasRoom || this.#regulars.has(`${origin} ${tenant}`))) {
      return false;
    }
    this.#open.set(tenant, { origin, atMs: nowMs });
    this.#debts.set(origin, debt + 1);
    return true;
  }

  /** True: that has repaid an advance. */
  loggedIn(tenant: string, origin: string): boolean {
    const regular = `${origin} ${tenant}`;
    if (!this.#regulars.delete(regular) && this.#regulars.size >= maxRegulars) {
      this.#regulars.delete(this.#regulars.values().next().value as string);
    }
    this.#regulars.add(regular);
    return this.end(tenant);
  }

  expire(nowMs: number): void {
    for (const [tenant, { atMs }] of this.#open) {
      if (nowMs - atMs < advanceMs) {
        return;
      }
      this.end(tenant);
    }
  }

  end(tenant: string): boolean {
    const origin = this.#open.get(tenant)?.origin;
    if (origin === undefined) {
      return false;
    }
    const debt = (this.#debts.get(origin) ?? 0) - 1;
    if (debt > 0) {
      this.#debts.set(origin, debt);
    } else {
      this.#debts.delete(origin);
    }
    return this.#open.delete(tenant);
  }
}
