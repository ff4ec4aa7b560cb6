/** Deadlocks over shards. No server sees them, because each has only a part of the cycle. */
import type { ShardName } from "./map.ts";

/** A distributed transaction has the same name on all shards. `since` tells two waits of one waiter apart. */
export type Wait = {
  readonly shard: ShardName;
  readonly waiter: string;
  readonly holder: string;
  readonly since: string;
};

const identityOf = ({ shard, waiter, holder, since }: Wait): string =>
  JSON.stringify([shard, waiter, holder, since]);

/** Is there a way back to `start` with waits on more than one shard? */
function isInCycle(start: string, waits: ReadonlyMap<string, readonly Wait[]>): boolean {
  // `only`: the one shard that the way has used, or null.
  const queue = (waits.get(start) ?? []).map(({ holder, shard }) => ({
    at: holder,
    only: shard as ShardName | null,
  }));
  const seen = new Set<string>();
  for (const { at, only } of queue) {
    const state = JSON.stringify([at, only]);
    if (at === start && only === null) {
      return true;
    }
    if (at !== start && !seen.has(state)) {
      seen.add(state);
      for (const { holder, shard } of waits.get(at) ?? []) {
        queue.push({ at: holder, only: shard === only ? only : null });
      }
    }
  }
  return false;
}

/**
 * The transactions to cancel: the youngest of each cycle. Shards answer at different moments, so one round of answers
 * may show a cycle that never existed. A wait that two rounds show, one after the other, existed between them. All
 * gateways that see the same waits choose the same victims.
 */
export function deadlockVictims(
  earlier: readonly Wait[],
  later: readonly Wait[],
  begunMs: (transaction: string) => number,
): string[] {
  const before = new Set(earlier.map(identityOf));
  const lasting = later.filter((wait) => before.has(identityOf(wait)));
  const waits = Map.groupBy(lasting, ({ waiter }) => waiter);
  const youngestFirst = [...waits.keys()].sort(
    (one, other) => begunMs(other) - begunMs(one) || (one < other ? 1 : -1),
  );
  return youngestFirst.filter((transaction) => isInCycle(transaction, waits) && waits.delete(transaction));
}
