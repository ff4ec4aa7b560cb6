/** The last values that a statement gives to `quorate.stage()` go with each shard's next request, which is usually the rest. */
import { syncBytes } from "@quorate/wire/build.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import { isPlannedAside } from "../routing/large.ts";
import { planned, type Scope } from "../routing/statements.ts";
import { allOf } from "../transactions/snapshots.ts";
import { stageCall } from "./pieces.ts";
import type { Reply } from "./reply.ts";

const unheard = (): void => {};

/**
 * Whether pools may keep the plan of the statement's rest, because nothing in the statement changes how texts are read.
 * All definitions of a transaction have one version, so the text of a rest wouldn't tell them apart.
 */
export function mayKeepRest({ context: { transactions }, work }: Reply, scope: Scope): boolean {
  if (
    transactions.isInCall ||
    transactions.current?.marks.has("defines") === true ||
    isPlannedAside(work.statement)
  ) {
    return false;
  }
  const { runsCode, duties } = planned(work.statement, scope);
  return !runsCode && !duties.includes("note settings");
}

/** `keepsParsing`: see `mayKeepRest`. */
export async function stageLater(
  reply: Reply,
  shardSessions: readonly ShardSession[],
  rows: readonly Buffer[],
  keepsParsing: boolean,
): Promise<void> {
  const call = stageCall(rows);
  // What is put off gets no envelope, which a statement of a call needs.
  if (reply.context.transactions.isInCall || shardSessions.some(({ waits }) => waits > 0)) {
    await allOf(shardSessions.map((each) => reply.run(each, Buffer.concat([call, syncBytes]), unheard)));
  } else {
    shardSessions.forEach((each) => void each.putOff(call, keepsParsing));
  }
}

/** For shards that may get no further request from this statement. */
export async function stageNow(shardSessions: readonly ShardSession[]): Promise<void> {
  await allOf(shardSessions.map((each) => each.catchUp()));
}
