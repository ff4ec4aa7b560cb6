/** A follower needs its leader's snapshot as of a stamp, see extension/src/sharding/transaction/borrowed.c. */
import { asFailure } from "../connections/messages.ts";
import { asGateway } from "../connections/probe-line.ts";
import { type Answerer, inTime, mayPass, untilPassed } from "./answerer.ts";

/** A leader waits this long for a transaction in doubt. */
const inDoubtMs = 30_000;

export const borrowSnapshot: Answerer = async (context, asker, question, failed) => {
  const [stamp, lockTimeoutMs] = question.toString().split(" ").map(BigInt);
  const sql = asGateway(
    `SET LOCAL quorate.snapshot = shared; SET LOCAL lock_timeout = ${lockTimeoutMs}; ` +
      `SELECT quorate.lend_snapshot(${stamp})\n/* gateway */`,
  );
  const { host, limits } = context.pool;
  let isWanted = true;
  const unwanted = failed.then(() => {
    isWanted = false;
    return [];
  });
  const lent = untilPassed(
    context,
    () => context.askShard(asker.shard, sql),
    (error) => isWanted && (mayPass(error) || asFailure(error).code === "57P03"),
  );
  const rows = await inTime(Promise.race([lent, unwanted]), limits.waitMs + inDoubtMs);
  // A transaction can't go to the leader instead, so it has more patience with its follower.
  return `${asker.route === "follower" ? host.readWaitMs : limits.waitMs} ${rows[0]?.[0] ?? ""}`;
};
