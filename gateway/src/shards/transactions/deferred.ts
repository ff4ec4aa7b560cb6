/**
 * Deferred triggers that may make calls. They fire before the commit begins, while other shards can still join. See
 * extension/src/sharding/calls/triggers.c.
 */

import { query } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { quoteName } from "../../backend/settings.ts";
import { failure } from "../connections/messages.ts";
import type { TransactionContext } from "./context.ts";
import { probePostponed } from "./errands.ts";
import { settleFarKeys } from "./far-keys.ts";
import { allOf } from "./snapshots.ts";
import type { Transaction } from "./transaction.ts";
import { notEverywhere } from "./transactions.ts";

const fire = query("SET LOCAL statement_timeout = 0; SET LOCAL quorate.stamp = 'fire 1'");

/** Triggers on different shards may queue each other without end. */
const maxRounds = 10_000;

const endless = failure({
  code: "54001",
  message: "deferred triggers keep queuing each other on other shards",
});

/** As in a commit, all savepoints end first. */
export function releaseAllSql({ log }: Transaction): string {
  const names = log.flatMap((each) => (each.kind === "savepoint" ? [each.name] : []));
  return names
    .filter((name) => name === names[0])
    .map((name) => `RELEASE ${quoteName(name)}; `)
    .join("");
}

export async function fireBeforeCommit(context: TransactionContext, transaction: Transaction): Promise<void> {
  const { transactions, client, names } = context;
  const releases = releaseAllSql(transaction);
  if (releases !== "") {
    await allOf([...transaction.members.keys()].map((member) => member.ask(releases, true)));
    transaction.release(transaction.log.findIndex(({ kind }) => kind === "savepoint"));
  }
  const guards = { ...notEverywhere, ...(names.aim === undefined && { "quorate.nested": "refuse" }) };
  const hear = (each: Buffer): void => void (each[0] === be.notice && client.send(each));
  for (let round = 0; transaction.defers; round++) {
    if (round === maxRounds) {
      throw endless;
    }
    const { shards, arrival } = transaction.takeDeferring();
    await transactions.withRows(arrival, async () => {
      for (const shard of shards.filter((each) => transaction.memberAt(each) !== undefined)) {
        await transactions.shareSettings(transaction, shard);
        const member = await transactions.join(transaction, shard, {
          ...transaction.spreadGuards,
          ...guards,
        });
        const { error } = await member.request(fire, { hear });
        if (error !== undefined) {
          throw error;
        }
        await probePostponed(context);
      }
    });
    await settleFarKeys(context);
  }
}
