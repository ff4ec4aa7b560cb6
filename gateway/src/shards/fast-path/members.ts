/** Whether a shard of a transaction can take a request of the fast path at once, or can join for it. */
import type { ShardName } from "@quorate/sharding";
import { txOpen } from "@quorate/wire/codec.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import type { Context } from "../execution/context.ts";
import type { StatementFastPlan } from "../routing/plan-cache.ts";
import type { Member, Transaction } from "../transactions/transaction.ts";

export const newMember = (guards: Guards): Member => ({ worked: false, guards });

/** The member on that shard, if it is ready. Undefined: any shard. */
export function readyMember(
  { shardSessions, transactions }: Pick<Context, "shardSessions" | "transactions">,
  transaction: Transaction,
  shard: ShardName | undefined,
): ShardSession | undefined {
  const wanted = shard ?? (transaction.members.size === 1 ? shardSessions.last.shard : transactions.atHand);
  const shardSession =
    wanted === shardSessions.last.shard ? shardSessions.last : transaction.memberAt(wanted);
  const sound =
    shardSession?.state === "open" &&
    shardSession.status === txOpen &&
    shardSession.session.phase.kind === "open";
  return sound && transaction.members.has(shardSession) && transaction.isReadyOn(shardSession)
    ? shardSession
    : undefined;
}

/** `Transactions.widen` does all that this shard needs. */
export const mayJoinLate = (
  { shardSessions }: Pick<Context, "shardSessions">,
  transaction: Transaction,
  shard: ShardName,
  { plan, usual, guards }: StatementFastPlan,
): boolean =>
  plan.byId === undefined &&
  usual &&
  transaction.mayWiden &&
  transaction.memberAt(shard) === undefined &&
  shardSessions.readyNow(shard, guards) !== undefined;

export function hasGuards({ guards }: Member, wanted: Guards): boolean {
  if (guards === wanted) {
    return true;
  }
  for (const name in wanted) {
    if (guards[name] !== wanted[name]) {
      return false;
    }
  }
  return true;
}
