/**
 * One snapshot over several shards (S4). The gateway names a stamp, and each shard shows the distributed transactions up to
 * it. A shard that already shows a later one is late, and all are asked again. See
 * extension/src/sharding/transaction/stamps.c.
 */

import type { ShardName } from "@quorate/sharding";
import { query } from "@quorate/wire/build.ts";
import { nextStamp } from "../connections/clock.ts";
import { failure } from "../connections/messages.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import type { TransactionContext } from "./context.ts";

export const maxTries = 30;

export const tooLate = failure({
  code: "40001",
  message: "could not take one snapshot on all shards: newer commits kept overtaking it",
  hint: "Repeat the transaction. To read each shard at its own moment, set quorate.snapshot to local.",
});

/**
 * A read of only some shards may leave out a transaction that its client has already seen on another shard (S8). Each
 * shard says how often the read must be repeated to get a stamp above the parts that it has left out. Parts that are
 * prepared during those repetitions don't matter, because nobody had seen them when the read began.
 */
export class Repeats {
  #left: number;

  constructor(shards: number, { names }: { readonly names: Pick<TransactionContext["names"], "map"> }) {
    this.#left = shards < names.map.shards.length ? Infinity : 0;
  }

  /** After an attempt in which no shard was late. `wanted`: the highest number that one of them has named. */
  needsAnother(wanted: number): boolean {
    this.#left = Math.min(this.#left, wanted) - 1;
    return this.#left >= 0;
  }
}

/** Waits for all, so that no shard session has a request afterwards. Throws the first error. */
export async function allOf<Value>(pending: readonly Promise<Value>[]): Promise<Value[]> {
  return (await Promise.allSettled(pending)).map((each) => {
    if (each.status === "rejected") {
      throw each.reason;
    }
    return each.value;
  });
}

const followsLacking = failure({
  code: "40001",
  message:
    "could not serialize access: the snapshot of this transaction is too old to be extended to another shard",
  detail:
    "Since the snapshot was taken, a session has committed on one of its shards, and then on the new one.",
  hint: "Repeat the transaction. It will then take its snapshot on these shards together.",
});

/**
 * The newcomers have just got a snapshot, and the keepers have an older one. Returns true if a newcomer may show a
 * session's commit whose predecessor a keeper lacks. See extension/src/sharding/transaction/session_order.c.
 */
async function showsLaterCommit(
  newcomers: readonly ShardSession[],
  keepers: readonly ShardSession[],
): Promise<boolean> {
  const lacking = keepers.flatMap((keeper) => keeper.takeLacking() ?? []).join(" ");
  const checks = (lacking === "" ? [] : newcomers).map(async (shardSession) => {
    const { told, error } = await shardSession.request(query(`SET LOCAL quorate.stamp = 'check ${lacking}'`));
    return error === undefined ? told?.late !== false : Promise.reject(error);
  });
  return (await allOf(checks)).includes(true);
}

/** Who gets the snapshot: a statement that asks for it, the next COPY TO, or the whole transaction. */
type Taker = "hold" | "copy" | "open";

/**
 * Without `repeats`, these are all shards. `keepers`: members whose transaction has already read. Each of them checks that
 * its snapshot is as good as the new one, and fails with 40001 otherwise. `isOrdered`: the last request of each shard
 * session has been the first attempt.
 */
export async function shareSnapshot(
  shardSessions: readonly ShardSession[],
  taker: Taker,
  repeats?: Repeats,
  keepers: readonly ShardSession[] = [],
  isOrdered = false,
): Promise<void> {
  const given = isOrdered ? [shardSessions.map(({ told }) => ({ told, error: undefined }))] : [];
  for (let tries = 0; tries < maxTries;) {
    const stamp = nextStamp(tries);
    const order = (verb: string) => (shardSession: ShardSession) =>
      shardSession.request(query(`SET LOCAL quorate.stamp = '${verb} ${stamp}'`));
    const answers =
      given.pop() ?? (await Promise.all([...keepers.map(order("keep")), ...shardSessions.map(order(taker))]));
    const failed = answers.find(({ error }) => error !== undefined);
    if (failed !== undefined) {
      throw failed.error;
    }
    if (answers.some(({ told }) => told?.late !== false)) {
      tries++;
    } else if (!repeats?.needsAnother(Math.max(...answers.map(({ told }) => told?.repeats ?? 0)))) {
      if (await showsLaterCommit(shardSessions, keepers)) {
        throw followsLacking;
      }
      return;
    }
    shardSessions[0]?.whole.wasLate();
  }
  throw tooLate;
}

/**
 * Makes these shards members of the transaction, and gives their shard sessions in the same order. In READ COMMITTED
 * each holds the snapshot for the next statement that takes it. Above that level they have the transaction's snapshot.
 */
export async function holdSnapshot(
  context: Pick<TransactionContext, "transactions" | "names">,
  shards: readonly ShardName[],
  guards: Guards,
  taker: Exclude<Taker, "open"> = "hold",
): Promise<ShardSession[]> {
  const { transactions } = context;
  const transaction = await transactions.ensure();
  let isOrdered = false;
  const shardSessions = await transactions.enterAll(shards, guards, () => {
    isOrdered = true;
    return `${taker} ${nextStamp(0)}`;
  });
  const repeats = new Repeats(shards.length, context);
  await (transaction.isShared || shareSnapshot(shardSessions, taker, repeats, [], isOrdered));
  return shardSessions;
}

/**
 * The same for a write that runs on one shard after the other. An earlier shard may ship rows to a later one, which must
 * not write them again. So the later ones hold a snapshot even if the transaction has one. `alsoFirst`: so does the
 * first, because a shard numbers the rows of a MERGE only then.
 */
export async function holdForWrite(
  context: Pick<TransactionContext, "transactions" | "names">,
  shards: readonly ShardName[],
  guards: Guards,
  alsoFirst = false,
): Promise<ShardSession[]> {
  const shardSessions = await holdSnapshot(context, shards, guards);
  const later = context.transactions.current?.isShared === true ? shardSessions.slice(alsoFirst ? 0 : 1) : [];
  await allOf(later.map((each) => each.ask("SET LOCAL quorate.stamp = 'hold 0'")));
  return shardSessions;
}
