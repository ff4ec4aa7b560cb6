/**
 * The ids of one key rise, whatever form its inserts have. A plain INSERT draws from its shard's block, whose values are
 * below those that home gives now. So other forms leave the ids to the shard, too. Where home must draw them, the shard
 * drops its blocks afterwards. See extension/src/sharding/sequences/sequences.c.
 */
import type { ShardName } from "@quorate/sharding";
import { literal } from "../../backend/settings.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import type { Context } from "./context.ts";

/** Whether this function gives true on any of these shards. Home has no blocks. */
async function callOn(
  { transactions, shardSessions }: Pick<Context, "shardSessions" | "transactions">,
  shards: readonly ShardName[],
  guards: Guards,
  name: "has_blocks" | "drop_blocks",
  sequence: string,
): Promise<boolean> {
  let found = false;
  for (const shard of shards.filter((each) => each !== shardSessions.home)) {
    const shardSession = await transactions.enter(shard, guards);
    const [[answer] = []] = await shardSession.ask(`SELECT quorate.${name}(${literal(sequence)})`);
    found ||= answer === "t";
  }
  return found;
}

/** If no shard has drawn from it, home can at no cost. And only home can draw from one that is new or unlogged. */
export const shardsDrawFrom = (
  context: Pick<Context, "shardSessions" | "transactions">,
  shards: readonly ShardName[],
  guards: Guards,
  sequence: string,
) => callOn(context, shards, guards, "has_blocks", sequence);

/** Home has drawn values for rows of these shards. Their next ones will be higher. */
export async function homeHasDrawn(
  context: Pick<Context, "shardSessions" | "transactions">,
  shards: readonly ShardName[],
  guards: Guards,
  sequence: string,
): Promise<void> {
  await callOn(context, shards, guards, "drop_blocks", sequence);
}
