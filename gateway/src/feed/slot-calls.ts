/** Slots that SQL makes or drops. The statement runs at home, and the other shards follow before it ends. */
import type { Parameter } from "@quorate/sharding";
import { isOwnSlot, parseLsn } from "@quorate/sharding/feed.ts";
import type { Context, End } from "../shards/context.ts";
import { asFailure, unsupported } from "../shards/messages.ts";
import type { Reply } from "../shards/reply.ts";
import { callsIn } from "../shards/statements.ts";
import { isSet, oneShardSetting } from "./login.ts";
import { readSlots } from "./registry.ts";
import { createFeed, dropLeftParts, reachAll } from "./slots.ts";

const slotsSql = `SELECT slot_name, confirmed_flush_lsn FROM pg_catalog.pg_replication_slots
  WHERE database OPERATOR(pg_catalog.=) pg_catalog.current_database() AND plugin OPERATOR(pg_catalog.=) 'pgoutput'
    AND NOT temporary AND NOT two_phase AND confirmed_flush_lsn IS NOT NULL\n/* gateway */`;

type IsNamed = (slot: string) => boolean;

/** Others may make slots meanwhile, so only those count that the statement names. */
async function create(context: Context, isNamed: IsNamed, run: () => Promise<End>): Promise<End> {
  const { home } = context.shardSessions;
  if (context.transactions.current?.workers.some(({ shard }) => shard !== home) === true) {
    throw unsupported(
      "creating a slot in a transaction on several shards",
      "Create it in a statement of its own.",
    );
  }
  const before = new Set((await context.askShard(home, slotsSql)).map(([name]) => name));
  const end = await run();
  const after = (await context.askShard(home, slotsSql)) as [string, string][];
  for (const [slot, start] of after.filter(
    ([name]) => !before.has(name) && isNamed(name) && !isOwnSlot(name),
  )) {
    const senders = await reachAll(context).catch(async (error: unknown) => {
      await context
        .askShard(home, `SELECT pg_catalog.pg_drop_replication_slot('${slot}')\n/* gateway */`)
        .catch(() => undefined);
      throw error;
    });
    await (senders &&
      createFeed(context, senders, { slot, isTemporary: false, snapshot: "nothing" }, parseLsn(start)));
  }
  return end;
}

/** Home may have lost its slot in a failover, and the other shards still have theirs. */
async function drop(context: Context, run: () => Promise<End>): Promise<End> {
  const end = await run().catch(async (error: unknown) => {
    await (asFailure(error).code === "42704" && dropLeftParts(context));
    throw error;
  });
  await dropLeftParts(context);
  return end;
}

/** `run`: the statement at home. */
export async function withFeeds(
  { context, work }: Reply,
  parameters: readonly Parameter[],
  run: () => Promise<End>,
): Promise<End> {
  const { names, shardSessions, walSenders } = context;
  if (names.aim !== undefined || isSet(shardSessions.settings, oneShardSetting)) {
    return run();
  }
  const calls = (name: string): boolean => callsIn(work.statement.node).some((call) => call.name === name);
  const isNamed: IsNamed = (slot) =>
    work.statement.text.includes(`'${slot}'`) ||
    parameters.some(({ bytes }) => bytes !== null && Buffer.from(bytes).toString() === slot);
  // It would take a position of the feed for one of home's log.
  if (calls("pg_replication_slot_advance") && walSenders.replicates) {
    if ((await readSlots(context))?.feeds.some(({ name }) => isNamed(name)) === true) {
      throw unsupported(
        "pg_replication_slot_advance() of a change feed",
        "Give the position to START_REPLICATION.",
      );
    }
  }
  try {
    if (calls("pg_create_logical_replication_slot")) {
      return await create(context, isNamed, run);
    }
    return await (calls("pg_drop_replication_slot") ? drop(context, run) : run());
  } finally {
    walSenders.release();
  }
}
