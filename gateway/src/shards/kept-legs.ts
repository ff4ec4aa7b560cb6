/**
 * Legs that are no members of the session's transaction, but have one of their own. It keeps the snapshots that a function
 * may ask for again (extension/src/sharding/transaction/kept.c), until the function's transaction ends or the session
 * needs the leg.
 */
import type { ShardName } from "@quorate/sharding";
import { txOpen } from "@quorate/wire/codec.ts";
import type { Leg } from "./leg.ts";
import { rollBack } from "./roll-back.ts";

export class KeptLegs {
  /** With the end of its transaction, once that is under way. */
  readonly #legs = new Map<Leg, Promise<void> | undefined>();

  add(leg: Leg): void {
    this.#legs.set(leg, undefined);
  }

  has(leg: Leg): boolean {
    return this.#legs.has(leg);
  }

  /** The one that can take another request in its transaction. */
  at(shard: ShardName): Leg | undefined {
    return [...this.#legs].find(([leg, ends]) => leg.shard === shard && leg.status === txOpen && !ends)?.[0];
  }

  release(leg: Leg): Promise<void> {
    const ends = this.#legs.get(leg) ?? rollBack(leg).then(() => void this.#legs.delete(leg));
    this.#legs.set(leg, ends);
    return ends;
  }

  async releaseAll(): Promise<void> {
    await Promise.all([...this.#legs.keys()].map((leg) => this.release(leg)));
  }
}
