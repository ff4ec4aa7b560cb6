/** Scale to zero: an ordinary world, in which the cluster is also suspended and woken. */
import type { Random } from "@quorate/lab/random.ts";
import { actionOf } from "./actions.ts";
import type { Machine } from "./node-host.ts";
import type { Step, WorldPlan } from "./script.ts";

/** A snapshot, and many attempts to go back to it. The first one that finds the cluster suspended succeeds. */
function setBacks({ nodes, safetyMs }: WorldPlan, random: Random): Step[] {
  const node = random.pick(nodes).id;
  const copiedMs = random.between(0, random.pick([300, safetyMs / 2]));
  const steps: Step[] = [{ atMs: copiedMs, action: { kind: "copyDisk", node, twin: false } }];
  for (let atMs = random.between(copiedMs, safetyMs); atMs < safetyMs; atMs += 100) {
    steps.push({ atMs, action: { kind: "setBackAsleep", node } });
  }
  return steps;
}

/** A wake, a fault or both follow each suspension closely, so that they hit every step of it. */
export function withSleep(plan: WorldPlan, random: Random): WorldPlan {
  const kept = random.pick([0, 0.3, 1]);
  // The plan's own copies of disks need a leader that stays (faults.ts), and here none does.
  const steps: Step[] = plan.steps.filter(({ action }) => random.chance(kept) && action.kind !== "copyDisk");
  for (let atMs = random.between(200, 700); atMs < plan.safetyMs; atMs += random.between(50, 900)) {
    const soon = (): number => atMs + random.between(0, random.pick([5, 100, 500]));
    const node = () => random.pick(plan.nodes).id;
    const perhaps: Step[] = [
      { atMs: soon(), action: { kind: "wake", node: node() } },
      { atMs: soon(), action: { kind: "killSidecar", node: node(), downMs: random.between(5, 400) } },
      { atMs: soon(), action: actionOf(random, plan, false) },
    ];
    steps.push({ atMs, action: { kind: "suspend" } }, ...perhaps.filter(() => random.chance(0.6)));
  }
  steps.push(...(random.chance(0.5) ? setBacks(plan, random) : []));
  return { ...plan, automatic: true, steps: steps.sort((a, b) => a.atMs - b.atMs) };
}

/**
 * After the faults, a client wakes only one node, and only of a cluster that is suspended completely. So a cluster
 * that is half suspended, or has lost a disk, must find its own way out.
 */
export function wakeIfAllSleep(machines: readonly Machine[]): void {
  if (machines.every(({ sleep, postgres }) => sleep === "suspended" && postgres === null)) {
    machines.at(-1)?.wake();
  }
}
