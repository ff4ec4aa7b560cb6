/** The id of a transaction on several shards is the one that it has at home. */

import type { ShardSession } from "../connections/shard-session.ts";
import type { Member, Transaction } from "./transaction.ts";

export const idSql = "SELECT pg_catalog.pg_current_xact_id()";

/** Home's id is the transaction's. So home must commit with the others, and its snapshots then hold for that id. */
export async function takeIdAtHome(transaction: Transaction, home: ShardSession): Promise<string> {
  const member = transaction.members.get(home) as Member;
  member.worked = true;
  member.id ??= (await home.ask(idSql))[0]?.[0] as string;
  return member.id;
}
