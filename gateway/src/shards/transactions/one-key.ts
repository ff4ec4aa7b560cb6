/**
 * A REPEATABLE READ or SERIALIZABLE transaction without a shared snapshot can't reach a second shard. So it keeps to one
 * key, or to what has no key, whichever shard the next key is on.
 */

import { type ShardName, type SoleKey, withKey } from "@quorate/sharding";
import { unsupported } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { mayUseAnotherShard } from "./decisions.ts";
import type { Transaction } from "./transaction.ts";

const advice =
  "Keep the transaction to one key. Or use REPEATABLE READ on the leaders, and make it READ ONLY or " +
  "set quorate.snapshot to always before its first query.";

/** What the present statement is about to use. Only such a transaction has it computed. */
export class NextKey {
  #find: (() => SoleKey) | undefined;

  add(find: () => SoleKey): void {
    const earlier = this.#find;
    this.#find = earlier === undefined ? find : () => withKey(earlier(), find());
  }

  clear(): void {
    this.#find = undefined;
  }

  /** The statement has reached this shard session. */
  take(shardSession: ShardSession): SoleKey {
    const find = this.#find;
    this.clear();
    return shardSession.hasOneSnapshot ? find?.() : undefined;
  }
}

export function checkOneKey(transaction: Transaction, key: SoleKey): void {
  if (key !== undefined && !transaction.takesKey(key)) {
    throw unsupported(
      "a second key, or a key and a single table, in this REPEATABLE READ or SERIALIZABLE transaction",
      advice,
    );
  }
}

/** For a transaction that has worked on another shard. */
export function checkSnapshotOn(transaction: Transaction, shard: ShardName): void {
  const shardSession = transaction.memberAt(shard);
  const own = shardSession && transaction.members.get(shardSession);
  // The others have only taken locks, or changed definitions.
  const readsAlone = [...transaction.members.values()].every(
    (each) => (each.snapshot === "own") === (each === own),
  );
  if (!mayUseAnotherShard(transaction.spread?.oneSnapshot === true, own?.snapshot) && !(own && readsAlone)) {
    throw unsupported("a second shard in this REPEATABLE READ or SERIALIZABLE transaction", advice);
  }
}
