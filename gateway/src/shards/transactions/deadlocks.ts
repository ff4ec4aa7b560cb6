/**
 * Deadlocks over shards. A transaction on several shards has one name on all of them. If its statement takes long, it
 * asks each shard who waits for whom, and gives up if it is the youngest in a cycle.
 */

import { deadlockVictims, type ShardName, type Wait } from "@quorate/sharding";
import { wireError } from "@quorate/wire/errors.ts";
import type { Answer, ShardSession } from "../connections/shard-session.ts";
import type { TransactionContext } from "./context.ts";

/** As PostgreSQL's deadlock_timeout. The pauses between later looks grow to `longestPauseMs`. */
const firstLookMs = 1_000;
const longestPauseMs = 4_000;

const waitsSql = "SELECT waiter_pid, waiter, holder_pid, holder, since FROM quorate.waits()";

const deadlock = wireError("ERROR", "40P01", "deadlock detected", {
  detail: "Transactions on several shards were waiting for each other.",
  hint: "Repeat the transaction. Lock rows in the same order everywhere to avoid this.",
});

/** A name begins with the transaction's start. Those without one are never chosen: no gateway looks for them. */
const begunMs = (name: string): number => Number.parseFloat(name) || 0;

async function waitsOn(
  { askShard }: Pick<TransactionContext, "askShard">,
  shard: ShardName,
): Promise<Wait[]> {
  const rows = await askShard(shard, waitsSql).catch(() => []);
  return rows.map(([waiterPid, waiter, holderPid, holder, since]) => ({
    shard: holderPid === "-1" ? `${shard}, in a probe` : shard, // no server sees such a wait
    waiter: waiter || `on ${shard}: ${waiterPid}`,
    holder: holder || `on ${shard}: ${holderPid}`,
    since: since ?? "",
  }));
}

export async function isVictim(
  context: Pick<TransactionContext, "names" | "askShard">,
  name: string,
  shard: ShardName,
): Promise<boolean> {
  if (!(await waitsOn(context, shard)).some(({ waiter }) => waiter === name)) {
    return false;
  }
  const { shards } = context.names.map;
  const round = async () => (await Promise.all(shards.map((each) => waitsOn(context, each.name)))).flat();
  const earlier = await round();
  return (
    deadlockVictims(earlier, earlier, begunMs).includes(name) &&
    deadlockVictims(earlier, await round(), begunMs).includes(name)
  );
}

/** Ends a watch. */
export type Watch = () => void;

/**
 * A request is under way on this shard session, and is cancelled if it is in a deadlock. Undefined: it can't be in one.
 */
export function watchForDeadlock(
  context: Pick<TransactionContext, "transactions" | "names" | "askShard">,
  shardSession: ShardSession,
): Watch | undefined {
  const name = context.transactions.name;
  if (name === undefined) {
    return undefined;
  }
  let timer: NodeJS.Timeout | undefined;
  const lookIn = (pauseMs: number): void => {
    timer = setTimeout(async () => {
      const found = await isVictim(context, name, shardSession.shard).catch(() => false);
      if (timer === undefined) {
        return;
      }
      if (found) {
        shardSession.turn(() => shardSession.interrupt(deadlock));
      }
      lookIn(Math.min(pauseMs * 2, longestPauseMs));
    }, pauseMs).unref();
  };
  lookIn(firstLookMs);
  return () => {
    clearTimeout(timer);
    timer = undefined;
  };
}

/** The answer to such a request. */
export function unlessDeadlocked(
  context: Pick<TransactionContext, "transactions" | "names" | "askShard">,
  shardSession: ShardSession,
  pending: Promise<Answer>,
): Promise<Answer> {
  const watch = watchForDeadlock(context, shardSession);
  return watch === undefined ? pending : pending.finally(watch);
}
