/** Worlds in which several nodes have the same trouble at once, and repairs are tempted to make it permanent. */

import type { CohortNode, NodeId } from "@quorate/consensus";
import type { Random } from "@quorate/lab/random.ts";
import { actionOf, clocksOf, pairsOf } from "./actions.ts";
import type { Action, Step, WorldPlan } from "./script.ts";
import { inOrder, quietWorld } from "./storms.ts";

/** Some of the nodes, or all of them, or one. */
function several(random: Random, ids: readonly NodeId[]): NodeId[] {
  const some = random.chance(0.25) ? ids : ids.filter(() => random.chance(0.6));
  return some.length === 0 ? [random.pick(ids)] : [...some];
}

function troubleAction(random: Random, world: Omit<WorldPlan, "steps">): Action {
  const ids = world.nodes.map(({ id }) => id);
  const nodes = several(random, ids);
  const node = random.pick(ids);
  const downMs = random.between(10, 200);
  const ms = random.between(50, random.pick([300, 1_500]));
  switch (random.below(14)) {
    case 0:
    case 1:
    case 2:
      return { kind: "unmount", nodes, part: random.pick(["data", "data", "log"]), downMs, ms };
    case 3:
    case 4:
      return { kind: "powerCut", nodes, downMs: ms };
    case 5:
      return { kind: "damage", node };
    case 6:
      return { kind: "loseDisk", node, downMs };
    case 7:
      return { kind: "fillDisk", nodes, ms };
    case 8:
      return { kind: "idleReader", nodes: ids, ms: random.pick([ms, 60_000]) };
    case 9:
      return { kind: "pause", node, ms };
    case 10:
      return { kind: "cut", pairs: pairsOf(random, world), ms };
    case 11:
      return { kind: "change", at: random.below(world.orchestrators), candidate: null, lease: false };
    case 12:
      return { kind: "diskReturns", node, twin: true };
    default:
      return { kind: "killPostgres", node };
  }
}

/** A coordinator that reaches this node alone asks it for a promise, and nothing comes of it. */
function deadPromise(node: NodeId, ids: readonly NodeId[], atMs: number): Step[] {
  const pairs = ids.filter((id) => id !== node).flatMap((id) => [["o2", id] as const, [id, "o2"] as const]);
  return [
    { atMs, action: { kind: "cut", pairs, ms: 90 } },
    { atMs: atMs + 1, action: { kind: "change", at: 1, candidate: null, lease: false } },
  ];
}

export function troubleOf(
  seed: number,
  random: Random,
  nodes: readonly CohortNode[],
  policy: number,
): WorldPlan {
  const safetyMs = random.between(1_500, 4_000);
  const world = {
    ...quietWorld(seed, nodes, policy),
    automatic: true,
    pace: "calm" as const,
    // A machine that is paused trusts its clock: there no leader may answer by it.
    ...clocksOf(random, nodes, 2, []),
    replayMs: random.pick([0, 200, 1_500]),
    ...(random.chance(0.5) ? { keepRecords: random.pick([20, 60]) } : {}),
    thinkMs: random.pick([20, 60]),
    safetyMs,
  };
  const ids = nodes.map(({ id }) => id);
  const steps: Step[] = [];
  const pauseMs = random.pick([100, 300, 800]);
  const usual = random.pick([0, 0.5]);
  for (let atMs = 500; atMs < safetyMs; atMs += random.between(0, 2 * pauseMs)) {
    const action = random.chance(usual) ? actionOf(random, world, false) : troubleAction(random, world);
    const promised = action.kind === "damage" && random.chance(0.5);
    steps.push(...(promised ? deadPromise(action.node, ids, atMs - 100) : []), { atMs, action });
  }
  return { ...world, steps: inOrder(steps) };
}
