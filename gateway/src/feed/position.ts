/** The current position of a database's change feeds, which consumers get from pg_current_wal_lsn() and IDENTIFY_SYSTEM. */

import { type Lsn, parseLsn } from "@quorate/sharding/feed/index.ts";
import type { ShardSession } from "../shards/connections/shard-session.ts";
import { allOf } from "../shards/transactions/snapshots.ts";
import type { FeedContext } from "./context.ts";
import { writeMark } from "./registry.ts";

async function valueAt(context: Pick<FeedContext, "askShard">, shard: string, call: string): Promise<string> {
  return (await context.askShard(shard, `SELECT ${call}\n/* gateway */`))[0]?.[0] as string;
}

export const endOfLog = async (context: Pick<FeedContext, "askShard">, shard: string): Promise<Lsn> =>
  parseLsn(await valueAt(context, shard, "pg_catalog.pg_current_wal_insert_lsn()"));

/**
 * Everything that has committed before the call comes before this position, and everything that begins afterwards comes
 * after it. The first mark keeps home's later transactions from being merged ahead of the other shards' earlier ones.
 * The second one lets a stream reach the position although nobody writes.
 */
export async function positionOfFeeds(
  context: Pick<FeedContext, "shardSessions" | "tally" | "askShard">,
): Promise<Lsn> {
  const { layout } = await writeMark(context, false, "all");
  const ends = await allOf(layout.shards.map((shard) => endOfLog(context, shard)));
  await writeMark(context, false, "all");
  return ends.reduce((sum, end) => sum + end, BigInt(layout.base));
}

const hasFeeds = async (context: Pick<FeedContext, "shardSessions" | "askShard">): Promise<boolean> =>
  (await valueAt(context, context.shardSessions.home, "quorate.has_feeds()")) === "t";

/**
 * The answer to a shard's question. Without a feed it is home's position. `question`: the name of the function that
 * the client has called, and "home" if it doesn't want the feed's position.
 */
export async function currentPosition(
  context: Pick<FeedContext, "shardSessions" | "tally" | "askShard">,
  asker: ShardSession,
  question: string,
): Promise<string> {
  const { home } = context.shardSessions;
  const [name = "", whose] = question.split(" ");
  if (whose !== "home" && (await hasFeeds(context))) {
    return String(await positionOfFeeds(context));
  }
  const kind = /_(flush|insert)_/.exec(name)?.[0] ?? "_";
  return asker.shard === home
    ? "own"
    : String(parseLsn(await valueAt(context, home, `pg_catalog.pg_current_wal${kind}lsn()`)));
}
