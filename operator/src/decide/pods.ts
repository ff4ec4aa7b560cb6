/** When a pod may be stopped. */
import { changeProblem, type NodeId, type Ruleset } from "@quorate/consensus";
import { nextRestartStep } from "@quorate/control/nodes/restart-planner.ts";
import { hasPod, runs, type Shard } from "../roster.ts";
import { cohortOf, type Facts, factsOf, isWell, isWhole, type Steps, wait } from "./facts.ts";
import { changesRelease, leadersTogether } from "./release.ts";

/** So many nodes may be away at once, whichever they are: the others can elect a leader, and commit. */
export function spareNodes(ruleset: Ruleset): number {
  const ids = ruleset.cohort.map(({ id }) => id);
  // Enough for nine nodes. With more, the answer may be too low.
  let tries = 400;
  const bears = (left: readonly NodeId[], more: number, from: number): boolean =>
    more === 0
      ? tries-- > 0 && changeProblem([ruleset], new Set(left)) === null
      : left.every((_, at) => at < from || bears(left.toSpliced(at, 1), more - 1, at));
  let spare = 0;
  while (spare + 1 < ids.length && bears(ids, spare + 1, 0)) {
    spare++;
  }
  return spare;
}

/** A deleted claim lasts only as long as its pod, and may have the last copy. Its node is replaced instead. */
const mayStop = (facts: Facts, id: string): boolean => factsOf(facts, id).claim?.isDeleted !== true;

/** These serve nobody, so they wait for nobody. That is how a wrong image is taken back. */
export function* deadPods(facts: Facts, shard: Shard): Steps {
  for (const { id } of shard.nodes.filter((node) => hasPod(node) && mayStop(facts, node.id))) {
    const { pod, state } = factsOf(facts, id);
    // Without a leader in sight, silence may be the operator's own network.
    const isBroken = state === "broken" || (state === "silent" && facts.leaders.has(shard.name));
    const isUseless = pod?.state === "waiting" ? state === "silent" : pod?.state === "running" && isBroken;
    const action = { kind: "delete", node: id } as const;
    if (pod?.state === "failed" || pod?.state === "succeeded") {
      yield { reason: "Restarting", text: `Restarting ${id}: its pod has ended`, action };
    } else if (pod?.isOutdated === true && isUseless) {
      yield { reason: "Restarting", text: `Restarting ${id}, which doesn't work, with the new spec`, action };
    }
  }
}

function* handOver(facts: Facts, shard: Shard, from: string, why: string): Steps {
  const able = [...(facts.leaders.get(shard.name)?.ruleset.leaders.keys() ?? [])].filter((id) => id !== from);
  const good = able.filter((id) => isWell(facts, shard, id) && factsOf(facts, id).pod?.isCordoned === false);
  if (good.length > 0) {
    // If it may, the operation chooses: it knows who has the logical slots.
    const [to] = good.length === able.length ? [] : good;
    yield {
      reason: "HandingOver",
      text: `${from} hands over: ${why}`,
      action: {
        kind: "operation",
        name: "switchover",
        input: to === undefined ? {} : { to },
        shard: shard.name,
      },
    };
  }
}

export function* beforeDrain(facts: Facts, shard: Shard, leader: string): Steps {
  if (factsOf(facts, leader).pod?.isCordoned === true && isWell(facts, shard, leader)) {
    yield* handOver(facts, shard, leader, "its machine is cordoned");
  }
}

/** One pod in the whole cluster at a time, so that a wrong image costs one node. Leaders come last. */
export function* rolling(facts: Facts): Steps {
  if (yield* leadersTogether(facts)) {
    return;
  }
  const shards = facts.roster.shards.filter(runs);
  if (!shards.every((shard) => isWhole(facts, shard))) {
    return;
  }
  // It may restart a node at any moment, and no budget holds that up.
  const job = [...facts.leaders.values()]
    .flatMap(({ jobs }) => jobs)
    .find(({ state }) => state === "running" || state === "interrupted");
  if (job !== undefined) {
    if ([...facts.nodes.values()].some(({ pod }) => pod?.isOutdated)) {
      yield wait(`Pods restart when "${job.command}" has ended`);
    }
    return;
  }
  for (const shard of shards) {
    const leader = facts.leaders.get(shard.name);
    const outdated = cohortOf(facts, shard).filter(
      (id) =>
        factsOf(facts, id).pod?.isOutdated &&
        mayStop(facts, id) &&
        !(id === leader?.id && changesRelease(facts)),
    );
    // Its pod couldn't come back there.
    const cordoned = outdated.filter((id) => factsOf(facts, id).pod?.isCordoned);
    yield* cordoned.map((id) => wait(`${id} restarts when its machine is drained or uncordoned`));
    const due = outdated.filter((id) => !cordoned.includes(id));
    // deadPods() takes the broken ones.
    const hasSuccessor = (leader?.ruleset.leaders.size ?? 0) > 1;
    const step = nextRestartStep({ due, broken: [], leader: leader?.id, isWhole: true, hasSuccessor });
    if (leader === undefined || !("node" in step)) {
      continue;
    }
    const { node } = step;
    if (step.kind === "handOver") {
      // If this fails, the node tries again when it is asked to stop.
      yield* handOver(facts, shard, node, "it must restart");
    }
    const kind = spareNodes(leader.ruleset) > 0 ? "evict" : "delete";
    return yield {
      reason: "Restarting",
      text: `Restarting ${node} with the new spec`,
      action: { kind, node, isRolling: true },
    };
  }
  yield* rollingObservers(facts, shards);
}

/** After the cohorts, and only while those that have the new spec work. */
function* rollingObservers(facts: Facts, shards: readonly Shard[]): Steps {
  const observers = shards.flatMap((shard) =>
    shard.nodes
      .filter(({ observer, stage }) => observer === true && stage === "member")
      .map(({ id }) => ({ id, pod: factsOf(facts, id).pod, works: isWell(facts, shard, id) })),
  );
  const due = observers.find(
    ({ id, pod, works }) => pod?.isOutdated && !pod.isCordoned && works && mayStop(facts, id),
  );
  if (due !== undefined && observers.every(({ pod, works }) => works || pod?.isOutdated)) {
    yield {
      reason: "Restarting",
      text: `Restarting ${due.id} with the new spec`,
      action: { kind: "delete", node: due.id },
    };
  }
}
