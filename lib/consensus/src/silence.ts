/** Who hears the leader, since when the others don't, and whose word about it counts. */

import type { Facts } from "./detector-types.ts";
import {
  changeProblem,
  hearingLeader,
  isFrozen,
  type LeaderFact,
  type Observation,
  type Observed,
  recruitable,
} from "./observation.ts";
import type { NodeId } from "./types.ts";

/** Since when a follower has heard nothing, as far as its receiver still knows. */
export function quietMs({ nowMs }: Observation, { view, viewAtMs }: Observed): number {
  const receiver = view?.receiver;
  return receiver?.state === "streaming" ? receiver.lastMessageAgeMs + (nowMs - viewAtMs) : 0;
}

/** The sidecar of a frozen Postgres repeats its last word. A follower that is just back hasn't had time to listen. */
export function mayHear(
  { observation, options, justBack }: Facts,
  leader: Pick<LeaderFact, "id" | "term">,
): Set<NodeId> {
  const hearing = hearingLeader(observation, leader, options.silentMs);
  const streaming = [...hearingLeader(observation, leader, Number.POSITIVE_INFINITY)];
  return new Set(
    streaming.filter((id) => {
      const view = observation.nodes.get(id)?.view;
      return justBack.has(id) || (hearing.has(id) && !(view && isFrozen(view)));
    }),
  );
}

/**
 * Followers that a leader change would need, and whose last word is older than our loss of the leader. They said that
 * all is well, so it may be we who are cut off. A change would then only bind a minority to a term that fails.
 */
export function neededButUnheard(
  { observation }: Facts,
  leader: LeaderFact,
  hearing: ReadonlySet<NodeId>,
): NodeId[] {
  const unheard = [...observation.nodes.values()]
    .filter(
      ({ id, viewAtMs, heardAtMs = viewAtMs }) => hearing.has(id) && heardAtMs < leader.observed.linkSinceMs,
    )
    .map(({ id }) => id);
  const certain = new Set([...recruitable(observation)].filter((id) => !unheard.includes(id)));
  return changeProblem(observation.rulesets, certain) === null ? [] : unheard;
}

/** An idle leader speaks to us rarely. The followers that miss it know better when it fell silent. */
export function lastHeardMs(
  observation: Observation,
  leader: LeaderFact,
  hearing: ReadonlySet<NodeId>,
): number {
  const times = [...observation.nodes.values()]
    .filter(({ id, link, view }) => link === "connected" && view?.leader === leader.id && !hearing.has(id))
    .map((observed) => quietMs(observation, observed))
    .flatMap((ms) => (ms === 0 ? [] : [observation.nowMs - ms]));
  return Math.max(leader.observed.viewAtMs, ...times);
}

/** Members out of our sight that answered the leader when it last spoke to us. It may be we who are cut off. */
export function vouchedFor({ observation, options }: Facts, { view }: LeaderFact): NodeId[] {
  return view.followers
    .filter(({ member, replyAgeMs }) => member && replyAgeMs <= options.silentMs)
    .map(({ node }) => node)
    .filter((id) => observation.nodes.get(id)?.link !== "connected");
}

export function describeHearing(hearing: ReadonlySet<NodeId>): string {
  return hearing.size === 0 ? "no follower hears it" : `too few hear it: ${[...hearing].join(", ")}`;
}
