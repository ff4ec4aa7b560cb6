/**
 * Before version 1.2 of the extension's SQL, each shard gave clients its own transaction ids. Home's counter must pass them
 * before its numbers are compared with those. See extension/src/sharding/numbers/own_ids.c.
 */
import type { LoadedMap, ShardName } from "@quorate/sharding";
import { asFailure } from "../connections/messages.ts";
import type { TransactionContext } from "./context.ts";

type Asking = Pick<TransactionContext, "shardSessions" | "askShard">;

const rowAt = async (context: Asking, shard: ShardName, what: string) =>
  (await context.askShard(shard, `SELECT ${what}\n/* gateway */`))[0] ?? [];

/**
 * Home skips some of the ids below `wanted`, and at least one. Returns how far it has come, or undefined if it can't now.
 * Each shard is updated by itself, so home may lack the function.
 */
export async function skipIds(context: Asking, wanted: bigint): Promise<bigint | undefined> {
  const [next] = await rowAt(context, context.shardSessions.home, `quorate.skip_ids(${wanted})`).catch(
    (error: unknown) => (asFailure(error).code === "42883" ? [] : Promise.reject(error)),
  );
  return typeof next === "string" ? BigInt(next) : undefined;
}

/** Which ids in its rows only the shard itself can judge. "all": it hasn't been updated, and still gives its own. */
export type OwnIds = "none" | "earlier" | "all";

/** For the shards whose own ids home has passed. */
const passed = new WeakMap<LoadedMap, Map<ShardName, OwnIds>>();

const versionsSql =
  "pg_catalog.to_regproc('quorate.shared_txid_current'), pg_catalog.to_regproc('quorate.read_own_ids')";

/** Before home judges ids in rows of this shard. If home can't skip ids now, the next statement tries again. */
export async function passOwnIds(
  context: Asking & { checkCancel(): void },
  map: LoadedMap,
  shard: ShardName,
): Promise<OwnIds> {
  const known = passed.get(map) ?? new Map<ShardName, OwnIds>();
  passed.set(map, known);
  const found = known.get(shard);
  if (found !== undefined) {
    return found;
  }
  const [givesHomes, knowsOwn] = await rowAt(context, shard, versionsSql);
  if (knowsOwn === null) {
    return givesHomes === null ? "all" : "none";
  }
  const row = await rowAt(context, shard, "* FROM quorate.read_own_ids()");
  const [below, own] = [BigInt(row[0] ?? 0), row[1] === "t" ? "earlier" : "none"] as const;
  let next: bigint | undefined = 0n;
  while (next !== undefined && next < below) {
    context.checkCancel();
    next = await skipIds(context, below);
  }
  void (next !== undefined && known.set(shard, own));
  return own;
}
