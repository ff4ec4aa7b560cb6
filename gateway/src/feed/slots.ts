/** Makes and removes the slots of feeds. Home's comes first and goes first: a part without it is left over. */

import type { ShardName } from "@quorate/sharding";
import {
  type CreateSlot,
  firstCheckpoint,
  isOwnSlot,
  type Lsn,
  parseLsn,
  positionOf,
} from "@quorate/sharding/feed/index.ts";
import { errorBytes, wireError } from "@quorate/wire/errors.ts";
import { quoteName } from "../backend/settings.ts";
import { asFailure, failure } from "../shards/connections/messages.ts";
import { inOrder } from "../shards/connections/shard-order.ts";
import { allOf } from "../shards/transactions/snapshots.ts";
import type { FeedContext } from "./context.ts";
import { addFeed, readSlots, saveFeed, type Written, writeMark } from "./registry.ts";
import { shardsHaveChanged, takeSnapshot } from "./snapshot.ts";
import type { WalSender } from "./wal-sender.ts";

export type Wanted = Pick<CreateSlot, "slot" | "isTemporary" | "snapshot">;
export type Made = { readonly position: Lsn; readonly snapshot: string | null };

/** After a restore, a shard may have marks of a few seconds that home lacks. */
const maxMarks = 1_000;

/** To all shards, home first. */
export async function reachAll(context: FeedContext): Promise<WalSender[]> {
  await context.catalog.refresh(context.pool);
  return allOf(inOrder(context.names.map).map((shard) => context.walSenders.of(shard, context.checkCancel)));
}

/** It waits for the shard's open transactions. Returns where the slot begins. */
async function createOn(sender: WalSender, name: string, isTemporary: boolean): Promise<Lsn> {
  const [row] = await sender.ask(
    `CREATE_REPLICATION_SLOT ${quoteName(name)} ${isTemporary ? "TEMPORARY " : ""}LOGICAL pgoutput ` +
      `(SNAPSHOT 'nothing'${isTemporary ? "" : ", FAILOVER"})`,
  );
  return parseLsn(row?.[1] as string);
}

async function markAll(
  context: Pick<FeedContext, "shardSessions" | "tally" | "askShard" | "checkCancel">,
): Promise<Written> {
  for (let tries = 0; tries < maxMarks; tries++) {
    context.checkCancel();
    const written = await writeMark(context);
    if (written.isEverywhere) {
      return written;
    }
  }
  throw failure({
    code: "40001",
    message: "other marks kept overtaking that of the new slot",
    hint: "Create it again.",
  });
}

async function complete(
  context: FeedContext,
  senders: readonly WalSender[],
  wanted: Wanted,
  atHome: Lsn,
): Promise<Made> {
  const { slot, isTemporary, snapshot } = wanted;
  const shards = senders.map(({ shard }) => shard);
  const part = await addFeed(context, slot);
  const starts = [
    atHome,
    ...(await allOf(senders.slice(1).map((sender) => createOn(sender, part, isTemporary)))),
  ];
  const { number, layout } = await markAll(context);
  if (layout.shards.length !== shards.length || layout.shards.some((shard) => !shards.includes(shard))) {
    throw shardsHaveChanged;
  }
  const taken =
    snapshot === "nothing" ? undefined : await takeSnapshot(context, shards, snapshot === "export");
  const until = taken === undefined ? number : (await writeMark(context)).number;
  const slots = new Map<ShardName, Lsn>(shards.map((shard, at) => [shard, starts[at] as Lsn]));
  const checkpoint = firstCheckpoint(layout, slots, {
    first: number,
    until,
    snapshots: taken?.snapshots ?? [],
  });
  const position = positionOf(checkpoint.base, checkpoint.cursors);
  await saveFeed(context, part, { confirmed: position, checkpoint });
  return { position, snapshot: taken?.name ?? null };
}

/** `senders`: see `reachAll`. `atHome`: where the slot begins, if SQL has made it there. After an error nothing is left. */
export async function createFeed(
  context: FeedContext,
  senders: readonly WalSender[],
  wanted: Wanted,
  atHome?: Lsn,
): Promise<Made> {
  const home = senders[0] as WalSender;
  const start = atHome ?? (await createOn(home, wanted.slot, wanted.isTemporary));
  try {
    void (wanted.isTemporary && context.walSenders.keepOpen());
    await (atHome !== undefined &&
      home.ask(`ALTER_REPLICATION_SLOT ${quoteName(wanted.slot)} (FAILOVER true)`));
    return await complete(context, senders, wanted, start);
  } catch (error) {
    await (context.transactions.current?.marks.has("exports") === true && context.transactions.end());
    await home.ask(`DROP_REPLICATION_SLOT ${quoteName(wanted.slot)}`).catch(() => undefined);
    throw error;
  } finally {
    await dropLeftParts(context);
  }
}

const partsSql = `SELECT slot_name FROM pg_catalog.pg_replication_slots
  WHERE database OPERATOR(pg_catalog.=) pg_catalog.current_database() AND pg_catalog.starts_with(slot_name, 'quorate_feed_')
    AND (NOT temporary OR active_pid OPERATOR(pg_catalog.=) pg_catalog.pg_backend_pid())`;

/** Home knows a feed before its parts are made. So it is asked after the shard. */
async function dropLeftPartsOn(
  context: Pick<FeedContext, "shardSessions" | "walSenders" | "askShard">,
  shard: ShardName,
): Promise<void> {
  const sender = await context.walSenders.of(shard, () => {
    throw failure({ code: "57P03", message: "it has no leader" });
  });
  const parts = (await sender.ask(partsSql)).map(([name]) => name as string).filter(isOwnSlot);
  const slots = parts.length === 0 ? undefined : await readSlots(context);
  for (const part of parts.filter((each) => slots?.feeds.every((feed) => feed.part !== each) === true)) {
    await sender.ask(`DROP_REPLICATION_SLOT ${quoteName(part)} WAIT`).catch((error: unknown) => {
      if (asFailure(error).code !== "42704") {
        throw error;
      }
    });
  }
}

/** A shard that can't be asked gives a warning. */
export async function dropLeftParts(context: FeedContext): Promise<void> {
  const warn = (shard: ShardName, error: unknown): void => {
    const text = `shard ${shard} may keep WAL for a change feed that is gone: ${asFailure(error).message}`;
    const hint =
      "Creating or dropping any slot through a gateway removes it, also dropping one that doesn't exist.";
    context.client.send(errorBytes(wireError("WARNING", "01000", text, { hint })));
  };
  const others = inOrder(context.names.map).slice(1);
  await Promise.all(
    others.map((shard) => dropLeftPartsOn(context, shard).catch((error: unknown) => warn(shard, error))),
  );
}
