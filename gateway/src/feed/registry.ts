/** What home knows of feeds, and the marks that order them: sql/quorate_sharding/48-feeds.sql. */

import type { ShardName } from "@quorate/sharding";
import {
  checkpointText,
  formatLsn,
  type Layout,
  type Mark,
  positionOf,
  type Saved,
} from "@quorate/sharding/feed/index.ts";
import { literal } from "../backend/settings.ts";
import { failure } from "../shards/connections/messages.ts";
import { allOf } from "../shards/transactions/snapshots.ts";
import type { FeedContext } from "./context.ts";

export type Feed = {
  /** Of its slot at home. */
  readonly name: string;
  /** Of its slots on the other shards. */
  readonly part: string;
  /** Null: it is being made, or its gateway died meanwhile. */
  readonly checkpoint: string | null;
  readonly confirmed: string | null;
  readonly isTemporary: boolean;
  readonly isInUse: boolean;
};

/** `lone`: slots of pgoutput that only home has. */
export type Slots = { readonly feeds: readonly Feed[]; readonly lone: readonly string[] };

export const beginAgain = "Drop the slot, and let its consumer begin again with a new copy.";

/** A pool's connection has the settings of its last client. By the comment the call passes the gate of a switch. */
async function call(
  context: Pick<FeedContext, "askShard">,
  shard: ShardName,
  sql: string,
  before = "",
): Promise<string | null> {
  const rows = await context.askShard(
    shard,
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE; SET LOCAL statement_timeout = 0; " +
      `SET LOCAL lock_timeout = '5s'; ${before}SELECT ${sql}\n/* gateway */`,
  );
  return rows[0]?.[0] ?? null;
}

const atHome = (
  context: Pick<FeedContext, "shardSessions" | "askShard">,
  sql: string,
): Promise<string | null> => call(context, context.shardSessions.home, sql);

export async function readSlots(context: Pick<FeedContext, "shardSessions" | "askShard">): Promise<Slots> {
  return JSON.parse((await atHome(context, "quorate.feed_slots()")) as string);
}

/** Returns the name of its parts. */
export const addFeed = async (
  context: Pick<FeedContext, "shardSessions" | "askShard">,
  name: string,
): Promise<string> => (await atHome(context, `quorate.add_feed(${literal(name)})`)) as string;

export async function saveFeed(
  context: Pick<FeedContext, "shardSessions" | "askShard">,
  part: string,
  { confirmed, checkpoint }: Saved,
): Promise<void> {
  const reached = positionOf(checkpoint.base, checkpoint.cursors);
  const values = [part, formatLsn(confirmed), formatLsn(reached), checkpointText(checkpoint)];
  if ((await atHome(context, `quorate.save_feed(${values.map(literal)})`)) !== "t") {
    throw failure({ code: "42704", message: "the slot of this change feed has been dropped" });
  }
}

/** Of a table, see `readTableName`. Undefined: home has none of that name, or doesn't answer. */
export async function idAtHome(
  context: Pick<FeedContext, "shardSessions" | "askShard">,
  name: string,
): Promise<number | undefined> {
  const names = Buffer.from(name, "latin1").toString().split("\0").map(literal);
  const id = await atHome(
    context,
    `(SELECT c.oid FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid OPERATOR(pg_catalog.=) c.relnamespace
      WHERE n.nspname OPERATOR(pg_catalog.=) ${names[0]} AND c.relname OPERATOR(pg_catalog.=) ${names[1]})`,
  ).catch(() => null);
  return id === null ? undefined : Number(id);
}

/** `isEverywhere`: on no shard has a later one come first. */
export type Written = { readonly number: number; readonly layout: Layout; readonly isEverywhere: boolean };

/**
 * Home has committed it before any other shard hears of it. `spreads`: see `quorate.mark()`. `only`: the shards that get it
 * besides home, for a client that is no consumer. Its role needn't have the right.
 */
export async function writeMark(
  context: Pick<FeedContext, "shardSessions" | "tally" | "askShard">,
  spreads = false,
  only?: ReadonlySet<ShardName> | "all",
): Promise<Written> {
  const mark = (shard: ShardName, number: number | "NULL") =>
    call(
      context,
      shard,
      `quorate.mark(${number}, false, ${spreads})`,
      only && "SET LOCAL quorate.deciding = 'mark'; ",
    );
  const drawn = await mark(context.shardSessions.home, "NULL");
  if (drawn === null) {
    throw failure({
      code: "55000",
      message: "the sequence quorate.mark_numbers is behind the marks of change feeds",
    });
  }
  const { number, layout } = JSON.parse(drawn) as Mark & { readonly layout: Layout };
  const shards = layout.shards.slice(1).filter((shard) => only === "all" || (only?.has(shard) ?? true));
  const others = await allOf(shards.map((shard) => mark(shard, number)));
  context.tally.feeds.count("marks", 1);
  return { number, layout, isEverywhere: !others.includes(null) };
}
