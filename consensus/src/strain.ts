/**
 * Patience follows what is measured. On hosts that are short of processors or disk, silence proves little, and a leader
 * change is slow and cures nothing. So what is concluded from silence waits longer, and coordinators give each other and
 * the nodes more time. What a node reports, such as a crash, is still acted on at once.
 */

import type { DetectorOptions } from "./detector-types.ts";
import type { Delays } from "./node-status.ts";
import type { LeaderFact, NodeView, Observation } from "./observation.ts";

/** A healthy host under load has delays like this. */
const harmlessMs = 200;

/** A message needs a processor at both of its ends. */
export function strainOf(delays: Delays | undefined): number {
  return delays === undefined ? 0 : Math.max(0, Math.max(2 * delays.processorMs, delays.diskMs) - harmlessMs);
}

/** The other nodes of the cohort that run and can be reached. */
function others({ nodes, rulesets }: Observation, leader: LeaderFact | null): NodeView[] {
  const cohort = new Set(rulesets.flatMap((ruleset) => ruleset.cohort.map(({ id }) => id)));
  return [...nodes.values()].flatMap(({ id, link, view }) =>
    id !== leader?.id && cohort.has(id) && link === "connected" && view?.postgres === "running" ? [view] : [],
  );
}

/** Of the observer, of the leader, and of the best other node: one slow follower doesn't slow down a failover. */
export function strainMs(observation: Observation, leader: LeaderFact | null, mostMs: number): number {
  const ofOthers = others(observation, leader).map(({ delays }) => strainOf(delays));
  const measured = Math.max(
    strainOf(observation.ownDelays),
    leader?.standing === "gone" ? 0 : strainOf(leader?.view.delays),
    ofOthers.length === 0 ? 0 : Math.min(...ofOthers),
  );
  return Math.min(measured, mostMs);
}

export function patienceUnder(options: DetectorOptions, strain: number): DetectorOptions {
  return strain === 0
    ? options
    : {
        ...options,
        silentMs: options.silentMs + 2 * strain,
        repairHoldMs: options.repairHoldMs + 2 * strain,
        attemptMs: options.attemptMs + 4 * strain,
        establishMs: options.establishMs + 4 * strain,
        deadPromiseMs: options.deadPromiseMs + 4 * strain,
        stuckMs: options.stuckMs + 4 * strain,
        staggerMs: options.staggerMs + Math.round(strain / 4),
      };
}
