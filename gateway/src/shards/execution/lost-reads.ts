/** A read of several shards that is its own transaction has written nothing. So it can be repeated under a new leader. */

import { sleep } from "@quorate/common";
import type { ShardName } from "@quorate/sharding";
import { sameEndpoint } from "../../route/endpoint.ts";
import { Failure } from "../connections/messages.ts";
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

export async function orLostRead<Result>(
  context: Pick<Context, "shardSessions">,
  shards: readonly ShardName[],
  read: () => Promise<Result>,
): Promise<Result> {
  const leaders = [];
  for (const shard of shards) {
    const { pool } = (await context.shardSessions.of(shard)).session.branch;
    leaders.push({ pool, endpoint: pool.endpoint });
  }
  try {
    return await read();
  } catch (error) {
    if (!isLoss(error)) {
      throw error;
    }
    const lost = error.with({
      C: "08006",
      M: "the connection to a shard was lost during this read",
      D: undefined,
      H: "Its server has stopped, or somebody has ended its session.",
    });
    for (let waitedMs = 0; waitedMs < stopsWithinMs; waitedMs += lookEveryMs) {
      if (leaders.some(({ pool, endpoint }) => pool.gate.holding || !sameEndpoint(pool.endpoint, endpoint))) {
        throw new LostRead(lost.bytes);
      }
      await sleep(lookEveryMs);
    }
    throw lost;
  }
}
