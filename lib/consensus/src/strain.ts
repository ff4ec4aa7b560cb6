/**
 * Patience follows what is measured. On hosts that are short of processors or disk, silence proves little, and a leader
 * change is slow and cures nothing. So what is concluded from silence waits longer, and coordinators give each other and
 * the nodes more time. What a node reports, such as a crash, is still acted on at once.
 *
 * Silence is judged by the most strained of the leader and the followers that it needs. A leader change is timed by the
 * most strained of the nodes that it needs: they and other coordinators get four times the strain more, and the next
 * orchestrator waits a quarter of it longer. The orchestrator's own strain always counts, with the round trips of its
 * recent leader changes. A follower that has stood still gets time to hear the leader again before its silence counts.
 */

import type { DetectorOptions } from "./detector-types.ts";
import type { Delays } from "./node-status.ts";
import {
  changeProblem,
  type LeaderFact,
  leaderCouldComplete,
  leaderOf,
  type Observation,
  rulesOfLeader,
} from "./observation.ts";
import type { NodeId } from "./types.ts";

/** A healthy host under load has delays like this. */
const harmlessMs = 200;

/** A message needs a processor at both of its ends. */
export function strainOf(delays: Delays | undefined): number {
  return delays === undefined ? 0 : Math.max(0, Math.max(2 * delays.processorMs, delays.diskMs) - harmlessMs);
}

/** The highest strain among this orchestrator and the least strained followers that suffice. */
function strainOfNeeded(
  { nodes, ownDelays, rulesets }: Observation,
  leader: LeaderFact | null,
  suffice: (ids: readonly NodeId[]) => boolean,
): number {
  const cohort = new Set(rulesets.flatMap((ruleset) => ruleset.cohort.map(({ id }) => id)));
  const others = [...nodes.values()]
    .filter(({ id, link }) => id !== leader?.id && cohort.has(id) && link === "connected")
    .map(({ id, view }) => ({ id, strain: strainOf(view?.delays) }))
    .sort((a, b) => a.strain - b.strain);
  const worst = others.at(-1)?.strain ?? 0;
  const last = others.find(
    ({ strain }, at) => strain === worst || suffice(others.slice(0, at + 1).map(({ id }) => id)),
  );
  return Math.max(strainOf(ownDelays), last?.strain ?? 0);
}

/** The strain of the nodes that would carry out a leader change. The old leader isn't among them. */
export function strainMs(observation: Observation, maxMs: number): number {
  const canChange = (ids: readonly NodeId[]): boolean =>
    changeProblem(observation.rulesets, new Set(ids)) === null;
  return Math.min(strainOfNeeded(observation, leaderOf(observation), canChange), maxMs);
}

/** The strain of the leader, and of the followers that it needs. */
function strainOfQuorum(observation: Observation, leader: LeaderFact): number {
  const rules = rulesOfLeader({ observation, leader });
  const streams = (id: NodeId): boolean => observation.nodes.get(id)?.view?.receiver?.state === "streaming";
  const canCommit = (ids: readonly NodeId[]): boolean =>
    leaderCouldComplete(rules, leader.id, new Set(ids.filter(streams)));
  return Math.max(strainOf(leader.view.delays), strainOfNeeded(observation, leader, canCommit));
}

export function patienceFor(
  observation: Observation,
  leader: LeaderFact | null,
  usual: DetectorOptions,
): DetectorOptions {
  const hearing = leader === null ? 0 : Math.min(strainOfQuorum(observation, leader), usual.mostStrainMs);
  const acting = strainMs(observation, usual.mostStrainMs);
  return {
    ...usual,
    silentMs: usual.silentMs + 2 * hearing,
    repairHoldMs: usual.repairHoldMs + 2 * hearing,
    stuckMs: usual.stuckMs + 4 * hearing,
    attemptMs: usual.attemptMs + 4 * acting,
    establishMs: usual.establishMs + 4 * Math.max(acting, hearing),
    staggerMs: usual.staggerMs + Math.round(acting / 4),
  };
}
