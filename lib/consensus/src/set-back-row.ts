/**
 * A follower that lacked WAL which it had acknowledged doesn't count for the rest of the term. A new term is the cure,
 * but it is safe only when the follower has that WAL again, and can't have forgotten a promise that still matters.
 */

import type { Facts, LeaderRow } from "./detector-types.ts";
import { isCounted } from "./node-status.ts";
import { canBeRecruited, hearingLeader, type LeaderFact } from "./observation.ts";
import { cohortIds } from "./ruleset.ts";
import { keepsSlots, readySuccessors, setBackOf, workingLeader } from "./soundness.ts";
import { whyNoWrites } from "./spare.ts";
import type { NodeId } from "./types.ts";

/**
 * Our connection to its sidecar has lasted since a time at which the leader counted the node. So only its Postgres has
 * restarted, and the sidecar still knows every promise. The leader needs a moment to notice what a node lacks, so a
 * short time of being counted proves nothing.
 */
function hasKeptPromises(facts: Facts, leader: LeaderFact, id: NodeId, streams: boolean): boolean {
  const { observation, options, since, hasHappened } = facts;
  const node = observation.nodes.get(id);
  if (node?.link !== "connected") {
    return false;
  }
  const connection = `${id} ${leader.term} ${node.linkSinceMs}`;
  const entries = leader.view.followers.filter((each) => each.node === id);
  const counts =
    streams &&
    entries.length > 0 &&
    entries.every((each) => isCounted(each) && each.replyAgeMs <= options.silentMs);
  const hasCounted = counts && since(`counts ${connection}`) + options.attemptMs <= observation.nowMs;
  return hasHappened(`has counted ${connection}`, hasCounted);
}

export const leaderIgnoresMember: LeaderRow = {
  name: "leader_ignores_member",
  situation:
    "a follower doesn't count in this term because it lacked WAL that it had acknowledged, and now it has that WAL again. Either the whole cohort can be reached, or the follower's sidecar has run all the time",
  decision: "change the leader",
  patience: "deadPromiseMs; repairHoldMs if no write is possible and that sidecar has run all the time",
  look: (facts) => {
    const { observation, options } = facts;
    const leader = workingLeader(facts);
    if (leader === null) {
      return null;
    }
    const cohort = [...new Set(observation.rulesets.flatMap(cohortIds))].filter((id) => id !== leader.id);
    const hearing = hearingLeader(observation, leader, options.silentMs);
    // Also while all is well, because it must be known before which nodes have counted.
    const trusted = cohort.filter((id) => hasKeptPromises(facts, leader, id, hearing.has(id)));
    const ignored = cohort.filter((id) =>
      leader.view.followers.some((each) => each.node === id && each.ignored === "set_back"),
    );
    const cured = ignored.filter(
      (id) => setBackOf(facts, leader, id)?.hasCaughtUp === true && hearing.has(id),
    );
    if (ignored.length === 0 || cured.length < ignored.length) {
      return null;
    }
    // A disk that was restored from a snapshot may have helped to elect a leader among the nodes that we can't reach.
    const areTrusted = ignored.every((id) => trusted.includes(id));
    if (!areTrusted && !cohort.every((id) => canBeRecruited(observation.nodes.get(id)))) {
      return null;
    }
    const writes = whyNoWrites(observation, leader, options.silentMs) === null;
    return {
      reason: `${ignored.join(", ")} lacked acknowledged WAL and has it again, but counts only in a new term`,
      candidate: readySuccessors(facts, leader).find((id) => keepsSlots(facts, leader, id)) ?? leader.id,
      ...(writes && { drains: true }),
      inferred: true,
      holdMs: !writes && areTrusted ? options.repairHoldMs : options.deadPromiseMs,
    };
  },
};
