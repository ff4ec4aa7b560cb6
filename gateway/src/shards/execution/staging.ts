/** The last values that a statement gives to `quorate.stage()` go with each shard's next request, which is usually the rest. */
import { syncBytes } from "@quorate/wire/build.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { allOf } from "../transactions/snapshots.ts";
import { stageCall } from "./pieces.ts";
import type { Reply } from "./reply.ts";

const unheard = (): void => {};

export async function stageLater(
  reply: Reply,
  shardSessions: readonly ShardSession[],
  rows: readonly Buffer[],
): Promise<void> {
  const call = stageCall(rows);
  // What is put off gets no envelope, which a statement of a call needs.
  if (reply.context.transactions.isInCall || shardSessions.some(({ waits }) => waits > 0)) {
    await allOf(shardSessions.map((each) => reply.run(each, Buffer.concat([call, syncBytes]), unheard)));
  } else {
    shardSessions.forEach((each) => void each.putOff(call));
  }
}

/** For shards that may get no further request from this statement. */
export async function stageNow(shardSessions: readonly ShardSession[]): Promise<void> {
  await allOf(shardSessions.map((each) => each.catchUp()));
}
