/** What the gateway does for the shards' transaction ids. See extension/src/sharding/numbers/own_ids.c. */
import type { LoadedMap, ShardName } from "@quorate/sharding";
import type { TransactionContext } from "./context.ts";

type Asking = Pick<TransactionContext, "shardSessions" | "askShard">;

const valueAt = async (context: Asking, shard: ShardName, what: string) =>
  (await context.askShard(shard, `SELECT ${what}\n/* gateway */`))[0]?.[0];

/** Home takes an id. Returns the number after it. */
export async function nextIdAtHome(context: Asking): Promise<bigint> {
  return BigInt((await valueAt(context, context.shardSessions.home, "quorate.skip_ids(0)")) ?? 0);
}

const known = new WeakMap<LoadedMap, Map<ShardName, boolean>>();

/** Its rows may have ids from the time when each shard gave its own, and only this shard can judge those. */
export async function hasOwnIds(context: Asking, map: LoadedMap, shard: ShardName): Promise<boolean> {
  const ofMap = known.get(map) ?? new Map<ShardName, boolean>();
  const has =
    ofMap.get(shard) ?? (await valueAt(context, shard, "is_exact FROM quorate.read_own_ids()")) === "t";
  known.set(map, ofMap.set(shard, has));
  return has;
}
