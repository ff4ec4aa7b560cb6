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
  type StartSlot,
} from "@quorate/sharding/feed/index.ts";
import { commandComplete, dataRow, rowDescription } from "@quorate/wire/build.ts";
import { be, fe } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import type { FrontendMessage } from "@quorate/wire/frontend.ts";
import { quoteName } from "../backend/settings.ts";
import { aborted, failure, unsupported } from "../shards/connections/messages.ts";
import type { Row } from "../shards/connections/shard-session.ts";
import type { FeedContext } from "./context.ts";
import { feedSetting } from "./login.ts";
import { passOn } from "./pass-on.ts";
import { endOfLog, positionOfFeeds } from "./position.ts";
import { type Feed, readSlots } from "./registry.ts";
import { createFeed, dropLeftParts, reachAll } from "./slots.ts";
import { checkTransaction, importOn } from "./snapshot.ts";
import { consumerTimeoutMs, Stream, twoPhaseRefused } from "./stream.ts";

/** A consumer that connects again may come before the end of its last connection. */
const inUseMs = 5_000;
const lookEveryMs = 100;

/** Runs a replication command. `runSql` is called for all other messages. */
export async function handleReplication(
  context: FeedContext,
  bytes: Buffer,
  request: FrontendMessage,
  runSql: () => Promise<void>,
): Promise<void> {
  const { transactions, shardSessions, walSenders } = context;
  // As in PostgreSQL, an exported snapshot lasts until the next command.
  await (transactions.current?.marks.has("exports") === true && transactions.end());
  const text = request.type === fe.query ? bytes.toString("utf8", request.rest, bytes.length - 1) : "";
  const command = replicationCommand(text);
  if (command === undefined) {
    return runSql();
  }
  if (transactions.current?.phase === "failed") {
    throw aborted;
  }
  await (transactions.current === undefined && shardSessions.settle());
  await run(context, command, bytes).finally(() => walSenders.release());
}

const passToHome = async (
  context: Pick<FeedContext, "client" | "walSenders" | "checkCancel">,
  bytes: Buffer,
): Promise<void> => passOn(context, await context.walSenders.forPassing(context.checkCancel), bytes);

/** It waits for home's leader, and home checks the right to replicate. */
async function feedNamed(
  context: Pick<FeedContext, "shardSessions" | "walSenders" | "askShard" | "checkCancel">,
  slot: string,
): Promise<Feed | undefined> {
  await context.walSenders.of(context.shardSessions.home, context.checkCancel);
  return (await readSlots(context)).feeds.find(({ name }) => name === slot);
}

async function run(context: FeedContext, command: ReplicationCommand, bytes: Buffer): Promise<void> {
  if (command.kind === "other") {
    return passToHome(context, bytes);
  }
  if (command.kind === "identify") {
    return identify(context, bytes);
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
    await (command.kind === "start" && checkStartAtHome(context, command));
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
  const timeoutMs = await consumerTimeoutMs(context);
  return new Stream(context, await whenFree(context, feed), command, timeoutMs).run();
}

/** Its third column is the current position. That stays home's while a consumer might use it for a slot of home alone. */
async function identify(context: FeedContext, bytes: Buffer): Promise<void> {
  const home = await context.walSenders.forPassing(context.checkCancel);
  const { feeds, lone } = await readSlots(context);
  const position =
    feeds.length > 0 && lone.length === 0 ? formatLsn(await positionOfFeeds(context)) : undefined;
  await home.request(bytes, (message) =>
    context.client.send(
      message[0] === be.dataRow && position !== undefined
        ? dataRow(readRow(message, 0).with(2, position))
        : message,
    ),
  );
}

/** While a feed exists, pg_current_wal_lsn() gives its position. Home would silently skip all changes up to there. */
async function checkStartAtHome(
  context: Pick<FeedContext, "shardSessions" | "askShard">,
  { slot, at }: StartSlot,
): Promise<void> {
  const { feeds = [], lone = [] } = (at > 0n && (await readSlots(context))) || {};
  if (feeds.length > 0 && lone.includes(slot) && at > (await endOfLog(context, context.shardSessions.home))) {
    throw failure({
      code: "22023",
      message: `slot "${slot}" has only home's changes, and ${formatLsn(at)} is beyond the end of home's log`,
      hint: 'That may be a position of a change feed. To get home\'s positions, connect to the address of "quorate url --shard".',
    });
  }
}

async function whenFree(
  context: Pick<FeedContext, "shardSessions" | "walSenders" | "askShard" | "checkCancel">,
  found: Feed,
): Promise<Feed> {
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
async function syncsFeed(
  context: Pick<FeedContext, "shardSessions" | "walSenders" | "askShard" | "checkCancel">,
): Promise<boolean> {
  await context.walSenders.of(context.shardSessions.home, context.checkCancel);
  const { feeds, lone } = await readSlots(context);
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

function answer({ client }: Pick<FeedContext, "client">, row: Row): void {
  client.send(rowDescription(["slot_name", "consistent_point", "snapshot_name", "output_plugin"]));
  client.send(dataRow(row));
  client.send(commandComplete("CREATE_REPLICATION_SLOT"));
}

async function create(context: FeedContext, command: CreateSlot, bytes: Buffer): Promise<void> {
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
