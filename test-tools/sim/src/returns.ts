/** Worlds in which a disk is back that should not be: one that was taken for lost, a copy, an older state. */

import type { CohortNode, NodeId } from "@quorate/consensus";
import type { Random } from "@quorate/lab/random.ts";
import { clocksOf } from "./actions.ts";
import type { Action, Step, WorldPlan } from "./script.ts";
import { inOrder, quietWorld } from "./storms.ts";

/** The address of the first machine that is switched on under that node's name. */
function twinOf(node: NodeId): string {
  return `${node}_1`;
}

function apart(a: readonly string[], b: readonly string[]): (readonly [string, string])[] {
  return a.flatMap((one) => b.flatMap((other) => [[one, other] as const, [other, one] as const]));
}

function changeBy(at: number): Action {
  return { kind: "change", at, candidate: null, lease: false };
}

type Scene = {
  readonly node: NodeId;
  readonly ids: readonly NodeId[];
  readonly atMs: number;
};

/**
 * A second machine runs under the node's name: with the disk that was taken for lost, or with a copy. Then it is alone
 * with another node, perhaps the leader, and the others make a new one.
 */
function besides(random: Random, { node, ids, atMs }: Scene, copied: boolean): Step[] {
  const away = random.pick(ids.filter((id) => id !== node));
  const back: Action = copied
    ? { kind: "copyDisk", node, twin: true }
    : { kind: "diskReturns", node, twin: true };
  // Until it has found its leader; a copy is only seen once both have answered him.
  const cutMs = atMs + (copied ? random.between(700, 1_000) : random.between(100, 400));
  const rest = [...ids.filter((id) => id !== away), "o1", "o2"];
  const ms = random.between(600, 1_500);
  return [
    { atMs, action: back },
    { atMs: cutMs, action: { kind: "cut", pairs: apart([twinOf(node), away], rest), ms } },
    { atMs: cutMs + random.between(5, 400), action: changeBy(random.below(2)) },
  ];
}

/**
 * A coordinator hears the node at once and the others much later. Meanwhile the node's disk becomes another one, which
 * knows nothing of that promise, and the node is alone with one more.
 */
function instead(random: Random, { node, ids, atMs }: Scene, older: boolean): Step[] {
  const others = ids.filter((id) => id !== node);
  const away = random.pick(others);
  const back: Action = older ? { kind: "setBack", node } : { kind: "diskReturns", node, twin: false };
  const cut: Action = {
    kind: "cut",
    pairs: apart([away, "o1"], [...ids.filter((id) => id !== away)]),
    ms: random.between(800, 2_000),
  };
  return [
    ...others.map(
      (to): Step => ({ atMs, action: { kind: "slowEdge", from: "o1", to, extraMs: 900, ms: 40 } }),
    ),
    { atMs: atMs + 1, action: changeBy(0) },
    { atMs: atMs + random.between(20, 60), action: back },
    { atMs: atMs + 70, action: cut },
  ];
}

export function returnOf(
  seed: number,
  random: Random,
  nodes: readonly CohortNode[],
  policy: number,
): WorldPlan {
  const ids = nodes.map(({ id }) => id);
  const node = random.pick(ids);
  const steps: Step[] = [];
  let atMs = 500;
  const kind = random.pick(["lost", "lost", "copied", "older"] as const);
  if (kind === "lost") {
    steps.push({ atMs, action: { kind: "loseDisk", node, downMs: random.between(5, 100) } });
    atMs += random.between(700, 1_800);
  } else if (kind === "older") {
    steps.push({ atMs, action: { kind: "copyDisk", node, twin: false } });
    atMs += random.between(100, 600);
  }
  const scene: Scene = { node, ids, atMs };
  const second = kind === "copied" || (kind === "lost" && random.chance(0.6));
  steps.push(
    ...(second ? besides(random, scene, kind === "copied") : instead(random, scene, kind === "older")),
  );
  return {
    ...quietWorld(seed, nodes, policy),
    pace: "patient",
    ...clocksOf(random, nodes, 2, []),
    thinkMs: 40,
    reads: 0.3,
    safetyMs: atMs + 2_500,
    steps: inOrder(steps),
  };
}
