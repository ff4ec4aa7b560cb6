/**
 * What only a shard can see of a statement, and tells the gateway: see extension/src/sharding/session/errands.c. Some
 * of it is repeated on the other shards. The rest shows that a statement or a transaction did not do what one server
 * does.
 */

import type { ShardName } from "@quorate/sharding";
import { failure } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { TransactionContext } from "./context.ts";
import { relay } from "./relays.ts";
import type { Transaction } from "./transaction.ts";
import { guardsFor } from "./transactions.ts";

/** After a statement of the client, before it hears that the statement is done. */
export async function runErrands(context: Pick<TransactionContext, "transactions" | "names">): Promise<void> {
  const { transactions, names } = context;
  const transaction = transactions.current;
  if (transaction?.phase !== "open") {
    return;
  }
  const { errands, relays } = transaction.reports.takeErrands();
  await relay(context, relays);
  for (const { kind, from, sql } of errands) {
    if (kind === "set") {
      for (const shardSession of [...transaction.members.keys()].filter(({ shard }) => shard !== from)) {
        await shardSession.ask(sql);
      }
      transaction.add({ kind, sql });
    } else if (names.aim === undefined) {
      for (const shard of inOrder(names.map).filter((each) => each !== from)) {
        await (await transactions.enter(shard, guardsFor(names.map.version), true)).ask(sql);
      }
    }
  }
}

/** Before the next run of a statement's rows. What its triggers do on that shard must follow what earlier runs have sent there. */
export async function runErrandsFor(
  context: Pick<TransactionContext, "transactions" | "names">,
  shard: ShardName,
): Promise<void> {
  await (context.transactions.current?.reports.hasRelaysTo(shard) && runErrands(context));
}

/** One server fires a statement trigger once, with all rows in its transition tables. */
export function checkTriggers(transaction: Transaction | undefined): void {
  const trigger = transaction?.reports.repeatedTrigger;
  if (trigger !== undefined) {
    throw failure({
      code: "0A000",
      message: `the statement trigger ${trigger} would fire more than once, each time for a part of the rows`,
      detail:
        "It writes, sends different notifications or examines a transition table, so the result could differ from one server's.",
      hint: "Write fewer rows in one statement, or those of one key at a time. A VOLATILE trigger that fires AFTER a write gets the rows of all shards, up to a limit.",
    });
  }
}

/** Before the commit, when all members have told their digests. */
export function checkCopies({ reports }: Transaction): void {
  const all = [...reports.copies];
  const differs = ([one, lines]: [ShardName, string[]], [other, others]: [ShardName, string[]]): void => {
    const line = lines.find((each) => !others.includes(each));
    if (line !== undefined) {
      throw failure({
        code: "0A000",
        message: `the copies of the reference table "${line.replace(/^\d+ /, "")}" would differ between shards ${one} and ${other}`,
        detail:
          "The transaction was rolled back. It has used something that each shard has of its own, such as the order of " +
          "rows, a sequence, the clock or a setting of the server. Or the copies differed before.",
        hint: "Compute the values first, and pass them as parameters.",
      });
    }
  };
  for (const one of all) {
    for (const other of all) {
      differs(one, other);
    }
  }
}

/** After a statement, and after the deferred triggers of a commit: all members are free. */
export async function probePostponed({
  transactions: { current },
}: Pick<TransactionContext, "transactions">): Promise<void> {
  for (const shard of current?.reports.postponed ?? []) {
    current?.reports.postponed.delete(shard);
    await current?.memberAt(shard)?.ask("SELECT quorate.probe_postponed()");
    current?.reports.steppedEarly.delete(shard);
  }
}
