/**
 * Can the cluster spare the data of one node? Every repair that puts data aside or copies a node again asks this
 * first. The sign that triggers the repair may be false, and two nodes may show it at once, for example when a volume
 * isn't mounted.
 */

import { describeCheck, whyUnable } from "./checks.ts";
import { isCounted } from "./node-status.ts";
import {
  changeProblem,
  hearingLeader,
  isFrozen,
  type LeaderFact,
  leaderOf,
  type Observation,
  recruitable,
} from "./observation.ts";
import { canFulfil, formatRule, ruleNodes, sayRule } from "./rule.ts";
import { countsUnder, type Ruleset } from "./ruleset.ts";
import type { NodeId } from "./types.ts";

/** A leader knows which rulesets hold; what else was seen may be of a branch that lost. */
export function rulesetsOver({ standing, view }: LeaderFact, observation: Observation): readonly Ruleset[] {
  if (standing !== "leads" || view.ruleset === null) {
    return observation.rulesets;
  }
  return view.pending ? [view.ruleset, view.pending] : [view.ruleset];
}

/**
 * Null if other nodes meet the leader's rules, stream from it now, and count. Then they have everything that was
 * acknowledged, and can continue without this node. Otherwise: what is missing.
 */
export function whyNeeded(
  observation: Observation,
  leader: LeaderFact,
  id: NodeId,
  silentMs: number,
): string | null {
  if (leader.standing !== "leads" || leader.observed.link !== "connected") {
    return `${leader.id} doesn't lead yet`;
  }
  const hearing = hearingLeader(observation, leader, silentMs);
  // An idle follower may have died since its last word. Its leader notices that sooner than we do.
  const answering = leader.view.followers.filter((each) => isCounted(each) && each.replyAgeMs <= silentMs);
  const members = new Set(answering.map(({ node }) => node));
  for (const ruleset of rulesetsOver(leader, observation)) {
    const rule = ruleset.leaders.get(leader.id);
    const others = [...members].filter(
      (node) =>
        node !== id &&
        hearing.has(node) &&
        countsUnder(ruleset, node, observation.nodes.get(node)?.view?.incarnation),
    );
    if (rule === undefined || !canFulfil(rule, new Set([...others, leader.id]))) {
      const needs = rule === undefined ? "a rule" : formatRule(rule);
      return `${leader.id} needs ${needs}, but without ${id} only these stream and count: ${others.join(", ") || "none"}`;
    }
  }
  return null;
}

/** Members from which the leader has heard lately, or that hear it. Acknowledgements of all others don't count now. */
function acknowledging(observation: Observation, leader: LeaderFact, silentMs: number): Set<NodeId> {
  const hearing = hearingLeader(observation, leader, silentMs);
  const reportAgeMs = observation.nowMs - leader.observed.viewAtMs;
  const frozen = (id: NodeId): boolean => {
    const view = observation.nodes.get(id)?.view;
    return view !== null && view !== undefined && isFrozen(view);
  };
  return new Set(
    leader.view.followers
      .filter(isCounted)
      .filter(
        ({ node, replyAgeMs }) =>
          replyAgeMs + reportAgeMs <= silentMs || (hearing.has(node) && !frozen(node)),
      )
      .map(({ node }) => node),
  );
}

/** Null if the leader has the members that a write needs, also without this node. Otherwise: what is missing. */
export function whyNoWrites(
  observation: Observation,
  leader: LeaderFact,
  silentMs: number,
  without?: NodeId,
): string | null {
  const able = acknowledging(observation, leader, silentMs).add(leader.id);
  if (without !== undefined) {
    able.delete(without);
  }
  for (const ruleset of rulesetsOver(leader, observation)) {
    const rule = ruleset.leaders.get(leader.id);
    if (rule !== undefined && !canFulfil(rule, able)) {
      const missing = ruleNodes(rule).filter((id) => !able.has(id));
      return `${leader.id} needs ${sayRule(rule)}; missing: ${missing.join(", ")}`;
    }
  }
  return null;
}

/** Null if the cluster can write without this node, or can't write anyway. For an operator who wants to stop it. */
export function whyNotStopped(observation: Observation, id: NodeId, silentMs: number): string | null {
  const leader = leaderOf(observation);
  if (
    leader?.standing !== "leads" ||
    leader.observed.link !== "connected" ||
    whyNoWrites(observation, leader, silentMs) !== null
  ) {
    return null;
  }
  if (id !== leader.id) {
    return whyNoWrites(observation, leader, silentMs, id);
  }
  const others = recruitable(observation);
  others.delete(id);
  const rulesets = rulesetsOver(leader, observation);
  const cutOff = [...others].flatMap((node) => {
    const check = whyUnable(observation.nodes.get(node)?.view, "follow");
    return check === undefined ? [] : [{ node, why: `${node} fails a check (${describeCheck(check)})` }];
  });
  const able = new Set([...others].filter((node) => !cutOff.some((each) => each.node === node)));
  return (
    changeProblem(rulesets, others) ??
    (changeProblem(rulesets, able) === null ? null : cutOff.map(({ why }) => why).join("; "))
  );
}

/**
 * A node that can be asked for its promise helps to elect the next leader, however old its log is. A new life can't
 * until rules name it. So nodes are copied one after the other. Null if the other nodes could elect a leader after a
 * full restart.
 */
export function whyAsked(observation: Observation, leader: LeaderFact, id: NodeId): string | null {
  const rulesets = rulesetsOver(leader, observation);
  const counts = (node: NodeId): boolean =>
    rulesets.every((ruleset) => countsUnder(ruleset, node, observation.nodes.get(node)?.view?.incarnation));
  const others = [...recruitable(observation)].filter((node) => node !== id && counts(node));
  const problem = changeProblem(rulesets, new Set(others));
  return problem === null ? null : `without it, no leader could be elected after a full restart (${problem})`;
}
