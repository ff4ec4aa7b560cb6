/** A policy on another shard asks for the session's backend, which is the one at home: see extension/src/sharding/calls/built_ins.c. */

import { txIdle } from "@quorate/wire/codec.ts";
import { Failure } from "../connections/messages.ts";
import type { Context } from "../execution/context.ts";
import { joinHome } from "../transactions/home-id.ts";

type Asking = Pick<Context, "shardSessions" | "transactions">;

/** Otherwise a later statement of the transaction could get another connection there. */
async function keepHome(context: Asking): Promise<void> {
  const { shardSessions, transactions } = context;
  const transaction = transactions.current;
  // A function's query may be using home outside of the transaction.
  const isInUse = shardSessions.all.some(
    ({ shard, isBusy, status }) => shard === shardSessions.home && (isBusy || status !== txIdle),
  );
  if (transaction?.phase === "open" && (!isInUse || transaction.memberAt(shardSessions.home) !== undefined)) {
    const member = transaction.members.get(await joinHome(context, transaction));
    if (member !== undefined) {
      member.keeps = true;
    }
  }
}

/**
 * Gives the process id. "own": the session has no connection at home, so the asker's is its only one. A tenant's statement
 * must not fail because home is down.
 */
export async function backendAtHome(context: Asking): Promise<string> {
  const { shardSessions } = context;
  if (shardSessions.atHand !== shardSessions.home) {
    return "own";
  }
  await keepHome(context).catch((error: unknown) =>
    error instanceof Failure ? undefined : Promise.reject(error),
  );
  return String(shardSessions.homeBranch?.server?.processId ?? "own");
}
