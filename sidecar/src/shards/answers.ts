/** What a leader answers to the other shards. It checks who asks, because a restored copy has the original's transactions. */

import type { ShardPlace } from "@quorate/config/shard-list.ts";
import { type Asker, ShardRefusal, type ShardReply, type ShardRequest } from "@quorate/proto/shards.ts";
import { parseName } from "@quorate/sharding/resolve.ts";
import type { Sql } from "./sessions.ts";

export type Answering = {
  /** This cluster's system identifier. */
  readonly identifier: string;
  readonly others: readonly ShardPlace[];
  /** The name in the caller's certificate, if there are certificates. */
  readonly certified: string | undefined;
  readonly sql: Sql;
};

export function checkAsker({ shard }: Asker, { others, certified }: Answering): void {
  const place = others.find(({ name }) => name === shard);
  if (place === undefined) {
    throw new ShardRefusal(`${shard} is not one of the shards`);
  }
  if (certified !== undefined && !place.sidecars.some(({ id }) => id === certified)) {
    throw new ShardRefusal(`the certificate of ${certified} is not that of a node of ${shard}`);
  }
}

export async function answerOutcome(
  { asker, database, name, question }: ShardRequest<"outcome">,
  answering: Answering,
): Promise<ShardReply<"outcome">> {
  checkAsker(asker, answering);
  const doubt = parseName(name);
  if (doubt?.decider !== answering.identifier) {
    throw new ShardRefusal("this cluster is not the decider of that transaction", true);
  }
  if (doubt.participant !== asker.identifier) {
    throw new ShardRefusal(
      `that transaction was prepared by ${doubt.participant}, not by ${asker.identifier}`,
    );
  }
  // The clock is read second, so the stamp of a committed transaction doesn't exceed it.
  const [row] = await answering.sql<{ outcome: "committed" | "aborted" | "unknown" | null; clock: string }>(
    database,
    `select quorate.${question === "settle" ? "settle" : "decision"}($1, $2, $3) as outcome, quorate.read_clock()::text as clock`,
    [doubt.id, doubt.begunMs, asker.identifier],
  );
  return { outcome: row?.outcome ?? "undecided", clock: row?.clock ?? "0" };
}

export async function answerTakeBlock(
  { asker, database, home, version, sequence, count }: ShardRequest<"takeBlock">,
  answering: Answering,
): Promise<ShardReply<"takeBlock">> {
  checkAsker(asker, answering);
  if (home !== answering.identifier) {
    throw new ShardRefusal(
      "this cluster is not the home of that database, so its values may have been given out before",
    );
  }
  const [block] = await answering.sql<ShardReply<"takeBlock"> & { readonly version: string }>(
    database,
    "select low::text, high::text, quorate.map_version() as version from quorate.take_block($1, $2)",
    [sequence, count],
  );
  if (block?.version !== version) {
    throw new ShardRefusal(
      `home has other definitions than ${asker.shard}, so ${sequence} may be another sequence here`,
    );
  }
  return { low: block.low, high: block.high };
}

/** See extension/src/sharding/numbers/own_ids.c. */
export async function answerSkipIds(
  { asker, database, below }: ShardRequest<"skipIds">,
  answering: Answering,
): Promise<ShardReply<"skipIds">> {
  checkAsker(asker, answering);
  const [row] = await answering.sql<{ next: string | null }>(
    database,
    "select quorate.skip_ids($1)::text as next",
    [below],
  );
  if (typeof row?.next !== "string") {
    throw new ShardRefusal(
      `home must skip transaction ids that ${asker.shard} has given, but has too old ones: see "quorate vacuum"`,
    );
  }
  return { next: row.next };
}
