/** Where to look first for a row of which only the id is known. */

import type { Group, ShardName } from "@quorate/sharding";
import type { RoutingContext } from "./context.ts";

/** `likely`: the shard of the key that the statement sets. */
export function likeliestShard(
  {
    catalog,
    transactions,
    shardSessions,
  }: Pick<RoutingContext, "shardSessions" | "transactions" | "catalog">,
  { ranges }: Group,
  row: number,
  likely: ShardName | undefined,
): ShardName {
  const guess = likely ?? catalog.rowShards.get(row) ?? transactions.current?.workers.at(-1)?.shard;
  const wanted = guess ?? shardSessions.unlessDown(shardSessions.last.shard);
  return (ranges.find(({ shard }) => shard === wanted) ?? (ranges[0] as Group["ranges"][0])).shard;
}
