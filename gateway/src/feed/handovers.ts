/**
 * A handover: one shard frees a unique value, and another one takes it. Feeds must give the two changes in that order
 * (docs/internals/decisions.md#0040-one-change-feed). The taker's probe sees to that, before it gets its "free".
 */

import type { ProbeAnswer, ShardName } from "@quorate/sharding";
import type { Pool } from "../backend/pool.ts";
import { failure } from "../shards/connections/messages.ts";
import type { FeedContext } from "./context.ts";
import { writeMark } from "./registry.ts";

const noOrder = failure({
  code: "0A000",
  message:
    "a change feed cannot order a statement in which a shard both frees and takes unique values of other shards: " +
    "free them in one statement, and take them in the next",
});

/** Within one transaction. It becomes a barrier, whose steps put each freeing first. `answers`: of these shards. */
export function noteHandovers(
  { transactions: { current } }: Pick<FeedContext, "transactions">,
  taker: ShardName,
  shards: readonly ShardName[],
  answers: readonly ProbeAnswer[],
): void {
  for (const [at, shard] of shards.entries()) {
    const { freedBefore, hasUnprobed = false } = answers[at]?.forFeeds ?? {};
    if (current === undefined || freedBefore === undefined) {
      continue;
    }
    const { steps, steppedEarly } = current.reports;
    if (steppedEarly.has(taker)) {
      throw noOrder;
    }
    void (steps.at(-1)?.[0] === shard && steps.pop());
    steps.push([shard, freedBefore]);
    void (hasUnprobed && steppedEarly.add(shard));
    current.marks.add("hands over");
  }
}

/** A mark that is yet to begin has its `takers`. */
type Shared = { takers: Set<ShardName> | undefined; readonly written: Promise<unknown> };

const latest = new WeakMap<Pool, Shared>();

/**
 * Between transactions. Home draws the mark after the freeing has committed, and the taker's log has it before the taking
 * commits. Those who ask while one is being written share the next.
 */
export function markBeforeTaking(
  context: Pick<FeedContext, "shardSessions" | "tally" | "pool" | "askShard">,
  taker: ShardName,
): Promise<unknown> {
  const last = latest.get(context.pool);
  if (last?.takers !== undefined) {
    last.takers.add(taker);
    return last.written;
  }
  const takers = new Set([taker]);
  const write = (): Promise<unknown> => {
    next.takers = undefined;
    return writeMark(context, false, takers);
  };
  const next: Shared = { takers, written: Promise.resolve(last?.written).then(write, write) };
  latest.set(context.pool, next);
  return next.written;
}
