/** quorate locks */
import type { Shard } from "../deployment/deployment.ts";
import { type Joined, joinSessions } from "./join-sessions.ts";
import type { Coverage, Lock, LockNode, LocksResult, LockTree } from "./live-types.ts";
import { remedyFor } from "./remedies.ts";
import { coverageOf, takeSnapshot } from "./snapshot.ts";

export type LocksInput = { readonly shard?: string | undefined; readonly hideLiterals?: boolean };

const distinct = (locks: readonly Lock[]): Lock[] => [
  ...new Map(locks.map((lock) => [JSON.stringify(lock), lock])).values(),
];

const ageOf = (each: Joined | undefined): number => each?.session.transactionMs ?? 0;

export const flatten = (node: LockNode): LockNode[] => [node, ...node.waiters.flatMap(flatten)];

/** Each blocked session is put below its blocker with the oldest transaction, which is the one least likely to end soon. */
function treesOf(all: readonly Joined[]): LockTree[] {
  const byId = new Map(all.map((each) => [each.session.id, each]));
  const chosen = new Map(
    all.flatMap(({ session, waits }) => {
      const [wait] = waits.toSorted((a, b) => ageOf(byId.get(b.blocker)) - ageOf(byId.get(a.blocker)));
      return wait === undefined ? [] : [[session.id, wait] as const];
    }),
  );
  const below = Map.groupBy(chosen.keys(), (id) => chosen.get(id)?.blocker);
  const held = Map.groupBy(
    all.flatMap(({ waits }) => waits),
    ({ blocker }) => blocker,
  );
  const placed = new Set<string>();
  const nodeOf = (id: string): LockNode => {
    placed.add(id);
    const waiters = (below.get(id) ?? [])
      .filter((each) => !placed.has(each))
      .map(nodeOf)
      .sort((a, b) => b.blocks - a.blocks || b.session.stateMs - a.session.stateMs);
    return {
      session: (byId.get(id) as Joined).session,
      waitsFor: chosen.get(id)?.wanted ?? null,
      holds: distinct((held.get(id) ?? []).flatMap((wait) => wait.held ?? [])),
      blocks: waiters.reduce((sum, { blocks }) => sum + 1 + blocks, 0),
      waiters,
    };
  };
  const trees: LockTree[] = [];
  for (const start of chosen.keys()) {
    if (placed.has(start)) {
      continue;
    }
    // The way up ends at a session that doesn't wait, or at the first one that it meets twice.
    const path = new Set<string>();
    let id = start;
    for (let wait = chosen.get(id); wait !== undefined && !path.has(id); wait = chosen.get(id)) {
      path.add(id);
      id = wait.blocker;
    }
    const root = nodeOf(id);
    const waiting = flatten(root).filter(({ waitsFor }) => waitsFor !== null);
    trees.push({
      ...root,
      isDeadlock: chosen.has(id),
      longestWaitMs: Math.max(...waiting.map(({ session }) => session.stateMs)),
      ...remedyFor(byId.get(id) as Joined),
    });
  }
  return trees.sort((a, b) => b.blocks - a.blocks || b.longestWaitMs - a.longestWaitMs);
}

/** With `shard`, it keeps the trees in which somebody waits on that shard. Pure. */
export function locksOf(all: readonly Joined[], coverage: Coverage, shard?: string): LocksResult {
  const trees = treesOf(all).filter(
    (tree) => shard === undefined || flatten(tree).some(({ waitsFor }) => waitsFor?.shard === shard),
  );
  return {
    ...coverageOf(coverage),
    blocked: trees.reduce((sum, { blocks, isDeadlock }) => sum + blocks + Number(isDeadlock), 0),
    waitingForPool: all.filter(({ session }) => session.state === "waiting for pool").length,
    trees,
  };
}

export async function locks(cluster: Shard, { shard, hideLiterals }: LocksInput): Promise<LocksResult> {
  const snapshot = await takeSnapshot(cluster);
  return locksOf(joinSessions(snapshot, hideLiterals), snapshot, snapshot.home === null ? undefined : shard);
}
