/** The id of a transaction on several shards is the one that it has at home. */

import type { ShardSession } from "../connections/shard-session.ts";
import type { TransactionContext } from "./context.ts";
import { idleTimeout, type Member, type Transaction } from "./transaction.ts";

export const idSql = "SELECT pg_catalog.pg_current_xact_id()";

/** Home's id is the transaction's. So home must commit with the others, and its snapshots then hold for that id. */
export async function takeIdAtHome(transaction: Transaction, home: ShardSession): Promise<string> {
  const member = transaction.members.get(home) as Member;
  member.worked = true;
  member.id ??= (await home.ask(idSql))[0]?.[0] as string;
  return member.id;
}

const joining = new WeakMap<Transaction, Promise<ShardSession>>();

/** For a question of another shard. Several may ask at once, and home is idle for as long as their statement runs. */
export function joinHome(
  { transactions, shardSessions: { home } }: Pick<TransactionContext, "transactions" | "shardSessions">,
  transaction: Transaction,
): Promise<ShardSession> {
  const guards = transaction.memberAt(home) === undefined ? { [idleTimeout]: "0" } : {};
  const joined =
    joining.get(transaction) ??
    transactions.join(transaction, home, guards).finally(() => joining.delete(transaction));
  joining.set(transaction, joined);
  return joined;
}
