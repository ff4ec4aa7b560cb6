/**
 * Slots that SQL makes or drops. The statement runs at home, and the other shards follow before it ends. Home tells the
 * gateway of each call, wherever it stands. For a call that it hasn't been told of, the gateway goes by the statement's text.
 */

import type { Parameter } from "@quorate/sharding";
import { isOwnSlot, parseLsn } from "@quorate/sharding/feed/index.ts";
import { asFailure, unsupported } from "../shards/connections/messages.ts";
import type { ShardSession } from "../shards/connections/shard-session.ts";
import type { End } from "../shards/execution/context.ts";
import type { Parsed } from "../shards/routing/statements.ts";
import { callsIn } from "../shards/routing/statements.ts";
import type { FeedContext } from "./context.ts";
import { isSet, oneShardSetting } from "./login.ts";
import { readSlots } from "./registry.ts";
import { createFeed, dropLeftParts, type Made, reachAll } from "./slots.ts";

const slotsSql = `SELECT slot_name, confirmed_flush_lsn FROM pg_catalog.pg_replication_slots
  WHERE database OPERATOR(pg_catalog.=) pg_catalog.current_database() AND plugin OPERATOR(pg_catalog.=) 'pgoutput'
    AND NOT temporary AND NOT two_phase AND confirmed_flush_lsn IS NOT NULL\n/* gateway */`;

type IsNamed = (slot: string) => boolean;

const inSpreadTransaction = unsupported(
  "creating a slot in a transaction on several shards",
  "Create it in a statement of its own.",
);

const homesSlots = async (
  context: Pick<FeedContext, "shardSessions" | "askShard">,
): Promise<ReadonlyMap<string, string>> =>
  new Map((await context.askShard(context.shardSessions.home, slotsSql)) as [string, string][]);

/** Home has just made the slot. Undefined: a shard is too old for feeds. After an error the slot is gone. */
async function makeFeed(
  context: FeedContext,
  slot: string,
  start: string,
  check?: () => Promise<void>,
): Promise<Made | undefined> {
  const senders = await Promise.resolve(check?.())
    .then(() => reachAll(context))
    .catch(async (error: unknown) => {
      await context
        .askShard(
          context.shardSessions.home,
          `SELECT pg_catalog.pg_drop_replication_slot('${slot}')\n/* gateway */`,
        )
        .catch(() => undefined);
      throw error;
    });
  return createFeed(context, senders, { slot, isTemporary: false, snapshot: "nothing" }, parseLsn(start));
}

/** A shard's part of the feed would wait for the client's own transaction to end. */
async function checkNothingWritten(
  { transactions }: Pick<FeedContext, "transactions">,
  asker: ShardSession,
): Promise<void> {
  for (const member of transactions.current?.workers.filter((each) => each !== asker) ?? []) {
    if (
      member.isBusy ||
      (await member.ask("SELECT pg_catalog.pg_current_xact_id_if_assigned()"))[0]?.[0] !== null
    ) {
      throw inSpreadTransaction;
    }
  }
}

/** The answer to home's question: the position of the new feed. `slot`: the one that home has made, or empty if it has dropped one. */
export async function followSlot(context: FeedContext, asker: ShardSession, slot: string): Promise<string> {
  try {
    if (slot === "") {
      await dropLeftParts(context);
      return "own";
    }
    const staysAtHome = isOwnSlot(slot) || isSet(context.shardSessions.settings, oneShardSetting);
    const start = staysAtHome ? undefined : (await homesSlots(context)).get(slot);
    const made = start && (await makeFeed(context, slot, start, () => checkNothingWritten(context, asker)));
    return made ? String(made.position) : "own";
  } finally {
    context.walSenders.release();
  }
}

/** Others may make slots meanwhile, so only those count that the statement names. */
async function create(context: FeedContext, isNamed: IsNamed, run: () => Promise<End>): Promise<End> {
  const { home } = context.shardSessions;
  if (context.transactions.current?.workers.some(({ shard }) => shard !== home) === true) {
    throw inSpreadTransaction;
  }
  const before = await homesSlots(context);
  const end = await run();
  for (const [slot, start] of await homesSlots(context)) {
    const isNew = !before.has(slot) && isNamed(slot) && !isOwnSlot(slot);
    if (isNew && (await readSlots(context)).lone.includes(slot)) {
      await makeFeed(context, slot, start);
    }
  }
  return end;
}

/** Home may have lost its slot in a failover, and the other shards still have theirs. */
async function drop(context: FeedContext, run: () => Promise<End>): Promise<End> {
  const end = await run().catch(async (error: unknown) => {
    await (asFailure(error).code === "42704" && dropLeftParts(context));
    throw error;
  });
  await dropLeftParts(context);
  return end;
}

/** `run`: the statement at home. */
export async function runSlotCall(
  context: FeedContext,
  statement: Parsed,
  parameters: readonly Parameter[],
  run: () => Promise<End>,
): Promise<End> {
  const { names, shardSessions, walSenders } = context;
  if (names.aim !== undefined || isSet(shardSessions.settings, oneShardSetting)) {
    return run();
  }
  const calls = (name: string): boolean => callsIn(statement.node).some((call) => call.name === name);
  const isNamed: IsNamed = (slot) =>
    statement.text.includes(`'${slot}'`) ||
    parameters.some(({ bytes }) => bytes !== null && Buffer.from(bytes).toString() === slot);
  // It would take a position of the feed for one of home's log.
  if (calls("pg_replication_slot_advance") && walSenders.replicates) {
    if ((await readSlots(context)).feeds.some(({ name }) => isNamed(name))) {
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
