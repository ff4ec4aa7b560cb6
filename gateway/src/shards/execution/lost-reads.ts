/** A read of several shards that is its own transaction has written nothing. So it can be repeated under a new leader. */

import { sleep } from "@quorate/common";
import type { ShardName } from "@quorate/sharding";
import type { Pool } from "../../backend/pool.ts";
import { sameEndpoint } from "../../route/endpoint.ts";
import { Failure } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { LostRead } from "../transactions/failure-causes.ts";
import { tooLate } from "../transactions/snapshots.ts";
import type { Context } from "./context.ts";

/** As without shards: if the server still leads after this time, somebody has ended the read on purpose. */
const stopsWithinMs = 1_000;
const lookEveryMs = 20;

/** Only a server names its routine. */
const isLoss = (error: unknown): error is Failure =>
  error instanceof Failure &&
  /^(08006|08007|40001)$/.test(error.code) &&
  error.field("R") === undefined &&
  error !== tooLate;

/** A shard's pool, and where its leader was when a read began. */
export type Leader = { readonly pool: Pool; readonly endpoint: Pool["endpoint"] };

export const leaderOf = ({ session: { branch } }: ShardSession): Leader => ({
  pool: branch.pool,
  endpoint: branch.pool.endpoint,
});

/** Returns the error with which the read fails. It is a `LostRead` if one of the leaders has gone. */
export async function judgeLoss(error: unknown, leaders: readonly Leader[]): Promise<unknown> {
  if (!isLoss(error)) {
    return error;
  }
  const lost = error.with({
    C: "08006",
    M: "the connection to a shard was lost during this read",
    D: undefined,
    H: "Its server has stopped, or somebody has ended its session.",
  });
  for (let waitedMs = 0; waitedMs < stopsWithinMs; waitedMs += lookEveryMs) {
    if (leaders.some(({ pool, endpoint }) => pool.gate.holding || !sameEndpoint(pool.endpoint, endpoint))) {
      return new LostRead(lost.bytes);
    }
    await sleep(lookEveryMs);
  }
  return lost;
}

export async function orLostRead<Result>(
  context: Pick<Context, "shardSessions">,
  shards: readonly ShardName[],
  read: () => Promise<Result>,
): Promise<Result> {
  const leaders: Leader[] = [];
  for (const shard of shards) {
    leaders.push(leaderOf(await context.shardSessions.of(shard)));
  }
  try {
    return await read();
  } catch (error) {
    throw await judgeLoss(error, leaders);
  }
}

/** For each client whose read the fast path has lost and handed over: its mark at that time. */
const lostAt = new WeakMap<Context["client"], number>();

export function noteLostRead(client: Context["client"]): void {
  lostAt.set(client, client.mark);
}

/** Whether the present statement is the repetition of such a read. Since then its client has got at most ParseComplete. */
export const repeatsLostRead = (client: Context["client"]): boolean =>
  client.mark - 1 <= (lostAt.get(client) ?? -2);
