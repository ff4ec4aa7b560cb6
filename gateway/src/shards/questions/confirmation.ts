/**
 * A transaction is about to commit, and its writes may depend on shards that aren't its members: see
 * extension/src/sharding/transaction/causes.c. A confirmation changes only what a shard's sessions share, so any
 * connection will do. Members are confirmed or prepared by the commit itself.
 */
import type { ShardName } from "@quorate/sharding";
import { heardClock } from "../connections/clock.ts";
import { asFailure, failure } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import { confirmSql } from "../transactions/transactions.ts";
import { type Answerer, inTime, mayPass, untilPassed } from "./answerer.ts";

/** The question is "all", or "asked" for only the shards that the asker has consulted. Returns their highest clock. */
export const confirmReads: Answerer = async (context, asker, question, failed) => {
  const { current } = context.transactions;
  const committing = current?.phase === "ending" && current.members.has(asker) ? current : undefined;
  let isOver = false;
  void failed.then(() => {
    isOver = true;
  });
  const clockAt = async (shard: ShardName): Promise<bigint> => {
    const confirmed = untilPassed(
      context,
      () => context.askShard(shard, `${confirmSql}, quorate.read_clock()\n/* gateway */`),
      (error) => !isOver && (mayPass(error) || asFailure(error).code === "57P03"),
    );
    const [[, clock] = []] = await inTime(confirmed, context.pool.limits.waitMs).catch((error: unknown) => {
      // With the other shard's own code, the client would take the outcome for unknown.
      const reason = `shard ${shard} could not confirm what it has read there: ${asFailure(error).field("M")}`;
      throw failure({ code: "40001", message: `the transaction was rolled back, because ${reason}` });
    });
    return BigInt(clock ?? 0);
  };
  const others = inOrder(context.names.map)
    .filter((shard) => question.toString() === "all" || asker.hasConsulted(shard))
    .filter((shard) => shard !== asker.shard && committing?.memberAt(shard) === undefined);
  const clocks = await Promise.all(others.map(clockAt));
  const highest = clocks.reduce((one, other) => (other > one ? other : one), 0n);
  heardClock(highest);
  return String(highest);
};
