/** A replication connection to a sharded database: a sharded session that also knows the commands of replication. */
import { sleep } from "@quorate/common";
import {
  type CreateSlot,
  formatLsn,
  isOfTableSync,
  isOn,
  isOwnSlot,
  type ReplicationCommand,
  replicationCommand,
} from "@quorate/sharding/feed.ts";
import { commandComplete, dataRow, rowDescription } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import type { FrontendMessage } from "@quorate/wire/frontend.ts";
import { quoteName } from "../session/settings.ts";
import type { Context } from "../shards/context.ts";
import { failure, unsupported } from "../shards/messages.ts";
import { aborted } from "../shards/run.ts";
import type { Row } from "../shards/shard-session.ts";
import { feedSetting } from "./login.ts";
import { passOn } from "./pass-on.ts";
import { type Feed, readSlots } from "./registry.ts";
import { createFeed, dropLeftParts, reachAll } from "./slots.ts";
import { checkTransaction, importOn } from "./snapshot.ts";
import { Stream, twoPhaseRefused } from "./stream.ts";

type Handler = (context: Context, bytes: Buffer, request: FrontendMessage) => Promise<void>;

/** A consumer that connects again may come before the end of its last connection. */
const inUseMs = 5_000;
const lookEveryMs = 100;

/** `usual` gets all that is SQL. */
export const replicationHandler =
  (usual: Handler): Handler =>
  async (context, bytes, request) => {
    const { transactions, shardSessions, walSenders } = context;
    // As in PostgreSQL, an exported snapshot lasts until the next command.
    await (transactions.current?.marks.has("exports") === true && transactions.end());
    const text = request.type === fe.query ? bytes.toString("utf8", request.rest, bytes.length - 1) : "";
    const command = replicationCommand(text);
    if (command === undefined) {
      return usual(context, bytes, request);
    }
    if (transactions.current?.phase === "failed") {
      throw aborted;
    }
    await (transactions.current === undefined && shardSessions.settle());
    await run(context, command, bytes).finally(() => walSenders.release());
  };

const passToHome = async (context: Context, bytes: Buffer): Promise<void> =>
  passOn(context, await context.walSenders.forPassing(context.checkCancel), bytes);

/** It waits for home's leader, and home checks the right to replicate. */
async function feedNamed(context: Context, slot: string): Promise<Feed | undefined> {
  await context.walSenders.of(context.shardSessions.home, context.checkCancel);
  return (await readSlots(context))?.feeds.find(({ name }) => name === slot);
}

async function run(context: Context, command: ReplicationCommand, bytes: Buffer): Promise<void> {
  if (command.kind === "other") {
    return passToHome(context, bytes);
  }
  if (command.kind === "create") {
    return create(context, command, bytes);
  }
  const feed = await feedNamed(context, command.slot);
  if (command.kind === "drop") {
    const { walSenders, shardSessions, checkCancel } = context;
    const home = await (feed === undefined
      ? walSenders.forPassing(checkCancel)
      : walSenders.of(shardSessions.home, checkCancel));
    return passOn(context, home, bytes).finally(() => dropLeftParts(context));
  }
  if (feed === undefined) {
    return passToHome(context, bytes);
  }
  if (command.kind === "alter") {
    if (isOn(command.options, "two_phase") !== false) {
      throw twoPhaseRefused;
    }
    return context.client.send(commandComplete("ALTER_REPLICATION_SLOT")); // a feed always fails over
  }
  if (context.transactions.current !== undefined) {
    throw failure({ code: "25001", message: "START_REPLICATION cannot run inside a transaction block" });
  }
  return new Stream(context, await whenFree(context, feed), command).run();
}

async function whenFree(context: Context, found: Feed): Promise<Feed> {
  let feed: Feed | undefined = found;
  for (let waitedMs = 0; feed?.isInUse === true && waitedMs < inUseMs; waitedMs += lookEveryMs) {
    context.checkCancel();
    await sleep(lookEveryMs);
    feed = await feedNamed(context, found.name);
  }
  if (feed === undefined) {
    throw failure({ code: "42704", message: `replication slot "${found.name}" does not exist` });
  }
  if (feed.isInUse) {
    throw failure({
      code: "55006",
      message: `replication slot "${feed.name}" is active for another consumer`,
    });
  }
  return feed;
}

/** A subscriber compares this slot's positions with those of its subscription, so both must be feeds, or neither. */
async function syncsFeed(context: Context): Promise<boolean> {
  await context.walSenders.of(context.shardSessions.home, context.checkCancel);
  const { feeds = [], lone = [] } = (await readSlots(context)) ?? {};
  const feed = feeds.find(({ name }) => !isOfTableSync(name));
  if (feed !== undefined && lone.length > 0 && !context.walSenders.saysFeed) {
    throw unsupported(
      `copying a table while there are both a change feed ("${feed.name}") and a slot of home alone ("${lone[0]}")`,
      `Say which this subscription has: add options='-c ${feedSetting}=on' to its connection for a feed, or ` +
        "options='-c quorate_sharding.one_shard=on'.",
    );
  }
  return feed !== undefined;
}

function answer({ client }: Context, row: Row): void {
  client.send(rowDescription(["slot_name", "consistent_point", "snapshot_name", "output_plugin"]));
  client.send(dataRow(row));
  client.send(commandComplete("CREATE_REPLICATION_SLOT"));
}

async function create(context: Context, command: CreateSlot, bytes: Buffer): Promise<void> {
  const { slot, plugin, snapshot, isTemporary, isTwoPhase } = command;
  const mayBeFeed =
    plugin === "pgoutput" &&
    !isTwoPhase &&
    !isOwnSlot(slot) &&
    (!isOfTableSync(slot) || (await syncsFeed(context)));
  const senders = mayBeFeed ? await reachAll(context) : undefined;
  if (senders !== undefined) {
    checkTransaction(context, snapshot);
    const made = await createFeed(context, senders, command);
    return answer(context, [slot, formatLsn(made.position), made.snapshot, plugin]);
  }
  // Home's guard refuses such a slot all that isn't wholly there.
  void (isTemporary && context.walSenders.keepOpen());
  if (snapshot === "nothing") {
    return passToHome(context, bytes);
  }
  checkTransaction(context, snapshot);
  const home = await context.walSenders.forPassing(context.checkCancel);
  if (snapshot === "export") {
    context.walSenders.keepOpen();
    return passOn(context, home, bytes);
  }
  const [[, start = null, name] = []] = await home.ask(
    `CREATE_REPLICATION_SLOT ${quoteName(slot)} ${isTemporary ? "TEMPORARY " : ""}LOGICAL ${quoteName(plugin)} ` +
      `(SNAPSHOT 'export', TWO_PHASE ${isTwoPhase}, FAILOVER ${command.isFailover})`,
  );
  await importOn(context, new Map([[home.shard, name as string]]));
  answer(context, [slot, start, null, plugin]);
}
