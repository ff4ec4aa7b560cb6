/**
 * Shard sessions that have a transaction of their own while the session has none. It keeps the snapshots
 * that a function may ask for again (extension/src/sharding/transaction/kept.c), until the function's transaction ends
 * or the session needs the shard session.
 */
import type { ShardName } from "@quorate/sharding";
import { txOpen } from "@quorate/wire/codec.ts";
import { rollBack } from "./roll-back.ts";
import type { ShardSession } from "./shard-session.ts";

export class KeptShardSessions {
  /** With the end of its transaction, once that is under way. */
  readonly #shardSessions = new Map<ShardSession, Promise<void> | undefined>();

  add(shardSession: ShardSession): void {
    this.#shardSessions.set(shardSession, undefined);
  }

  has(shardSession: ShardSession): boolean {
    return this.#shardSessions.has(shardSession);
  }

  /** The one that can take another request in its transaction. */
  at(shard: ShardName): ShardSession | undefined {
    return [...this.#shardSessions].find(
      ([shardSession, ends]) => shardSession.shard === shard && shardSession.status === txOpen && !ends,
    )?.[0];
  }

  release(shardSession: ShardSession): Promise<void> {
    const ends =
      this.#shardSessions.get(shardSession) ??
      rollBack(shardSession).then(() => void this.#shardSessions.delete(shardSession));
    this.#shardSessions.set(shardSession, ends);
    return ends;
  }

  async releaseAll(): Promise<void> {
    await Promise.all([...this.#shardSessions.keys()].map((shardSession) => this.release(shardSession)));
  }
}
