/**
 * A repair waits for a job that works on the same shard, because the job may be waiting on purpose, or may be about to
 * take another node down. The leader reports only a job whose runner is alive. One that hangs is told by its silence.
 */

import type { RepairAction } from "./detector-types.ts";
import type { LeaderFact, Observation } from "./observation.ts";

/** A job that advances, or waits on purpose, prints a line every ten seconds. A silent one may need the repair. */
export const quietJobMs = 30_000;
/** A job that changes the cohort gives up by itself after ten minutes without progress. */
export const hungJobMs = 660_000;

/** `none`: it takes nothing away, and jobs rely on it. `node`: it takes a node down. `cohort`: it changes the rules. */
const disturbs: Readonly<Record<RepairAction, "none" | "node" | "cohort">> = {
  follow: "none",
  create: "none",
  check: "none",
  suspend: "none",
  wake: "none",
  restart: "node",
  discard: "node",
  remake: "node",
  rebuild: "node",
  replace: "cohort",
  finish: "cohort",
};

/** Returns why this repair must wait, or null. */
export function whyJobGoesFirst(
  action: RepairAction,
  { view }: LeaderFact,
  { nodes }: Observation,
): string | null {
  if (view.job === undefined || disturbs[action] === "none") {
    return null;
  }
  // A copy can take hours, in which the job takes no node down.
  const copies = [...nodes.values()].some(
    (node) => node.link === "connected" && node.view?.postgres === "cloning",
  );
  if (disturbs[action] === "node" && copies) {
    return null;
  }
  const isHalfway = disturbs[action] === "cohort" && view.ruleset?.intent !== undefined;
  return view.job.ageMs < (isHalfway ? hungJobMs : quietJobMs) ? "a job is at work, and goes first" : null;
}
