/**
 * Notifications and inserts into single tables, which code on one shard leaves to another one: see
 * extension/src/sharding/relays/relays.c.
 */

import type { ShardName } from "@quorate/sharding";
import { literal } from "../../backend/settings.ts";
import { Failure } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { TransactionContext } from "./context.ts";
import type { Relay } from "./reports.ts";
import { guardsFor } from "./transactions.ts";

/** The statement has done nothing, and would work in a transaction. */
export const wantsTransaction = (error: unknown): boolean =>
  error instanceof Failure && error.code === "QR011" && error.condition === "needs_block";

/** The setting would show the values to the client. */
export const openParcels = (shardSession: ShardSession, parcels: string) =>
  shardSession.ask(`SET LOCAL quorate.stamp = ${literal(`relay ${parcels}`)}; SET LOCAL quorate.stamp = ''`);

/** Neighbours for one shard are sent together, up to this length. */
const joinedCharacters = 65_536;

/** An insert needs no snapshot, so this works at any level of isolation. */
export async function relay(
  { transactions, names }: Pick<TransactionContext, "transactions" | "names">,
  relays: readonly Relay[],
): Promise<void> {
  const counts = new Map<ShardName, number>();
  await transactions.relaying(async () => {
    let joined = "";
    for (const [at, { from, to, parcels }] of relays.entries()) {
      joined += parcels;
      if (relays[at + 1]?.to !== to || joined.length >= joinedCharacters) {
        await openParcels(await transactions.enter(to, guardsFor(names.map.version), true), joined);
        joined = "";
      }
      counts.set(from, (counts.get(from) ?? 0) + 1);
    }
  });
  for (const [from, count] of counts) {
    await transactions.current?.memberAt(from)?.ask(`SET LOCAL quorate.stamp = 'relayed ${count}'`);
  }
}
