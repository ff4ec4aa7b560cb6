/**
 * A cursor asks whether its transaction has changed rows that it has locked on another shard. See
 * extension/src/sharding/executor/changed_rows.c.
 */
import type { ShardName } from "@quorate/sharding";
import type { ShardSession } from "../connections/shard-session.ts";
import { allOf } from "./snapshots.ts";
import type { Transaction } from "./transaction.ts";

const allRows = 2 ** 31 - 1;
const unchanged = "0";

const beforeCommit = new WeakMap<Transaction, ReadonlyMap<ShardName, string>>();

async function statesOn(member: ShardSession, first: number, count: number): Promise<string> {
  return (await member.ask(`SELECT quorate.changed_rows(${first}, ${count})`, true))[0]?.[0] ?? "";
}

/** A cursor WITH HOLD reads its remaining rows in the commit, when the other members are prepared and can't answer. */
export async function noteChangedRows(transaction: Transaction): Promise<void> {
  const states = [...transaction.members.keys()].map(async (member): Promise<[ShardName, string]> => {
    return [member.shard, await statesOn(member, 0, allRows)];
  });
  beforeCommit.set(transaction, new Map(await allOf(states)));
}

/** `question`: the number of the first row, how many are wanted, and their shard. */
export async function changedRows(transaction: Transaction | undefined, question: string): Promise<string> {
  const [from, wanted, shard = ""] = question.split(" ");
  const [first, count] = [Number(from), Number(wanted)];
  const noted = transaction && beforeCommit.get(transaction)?.get(shard);
  if (noted !== undefined) {
    return noted.slice(first, first + count) || unchanged;
  }
  const member = transaction?.memberAt(shard);
  // A member is busy only while the gateway reads the source of a write, and that write must not hide rows from it.
  return member === undefined || member.isBusy
    ? unchanged.repeat(count)
    : (await statesOn(member, first, count)) || unchanged;
}
