/** For leader changes that are in no hurry: which nodes could take over without making anything worse. */

import type { Facts } from "./detector-types.ts";
import { backlogOf, isUnable } from "./fitness.ts";
import { hasBadPages, isCounted } from "./node-status.ts";
import { hearingLeader, isLost, type LeaderFact, successors } from "./observation.ts";
import { lostSlots, slotsInStatus } from "./slot-loss.ts";
import { mostBehindBytes } from "./slot-preference.ts";
import { rulesetsOver } from "./spare.ts";
import { type NodeId, noLsn } from "./types.ts";

/** The leader, if it leads and its sidecar answers. */
export function workingLeader({ leader }: Facts): LeaderFact | null {
  return leader?.standing === "leads" && leader.observed.link === "connected" ? leader : null;
}

/**
 * For a follower that lacked WAL which it had acknowledged: the end of the leader's log when we first saw that, which
 * includes what the follower had lost, and whether the follower has reached it. Null for any other node.
 */
export function setBackOf(
  { firstValue }: Facts,
  { term, view }: LeaderFact,
  id: NodeId,
): { readonly end: bigint; readonly hasCaughtUp: boolean } | null {
  const entries = view.followers.filter(({ node, ignored }) => node === id && ignored === "set_back");
  const end =
    entries.length === 0 ? null : firstValue(`end at set-back ${id} ${term}`, view.flushedLsn ?? null);
  return end === null
    ? null
    : { end, hasCaughtUp: entries.every(({ flushedLsn }) => (flushedLsn ?? 0n) >= end) };
}

/** Nodes that stream, count, pass their checks and have little to replay. The best comes first. */
export function readySuccessors(facts: Facts, leader: LeaderFact): NodeId[] {
  const { observation, options } = facts;
  // An election counts a node that has lost WAL, and may leave out the leader, which can have the only other copy.
  const missingEnds = leader.view.followers.flatMap(({ node }) => {
    const setBack = setBackOf(facts, leader, node);
    return setBack === null || setBack.hasCaughtUp ? [] : [setBack.end];
  });
  const hearing = hearingLeader(observation, leader, options.silentMs);
  const flushed = new Map([...observation.nodes].map(([id, { view }]) => [id, view?.flushedLsn ?? noLsn]));
  return successors(observation, leader.id, flushed).filter((id) => {
    const view = observation.nodes.get(id)?.view ?? null;
    return (
      view !== null &&
      hearing.has(id) &&
      missingEnds.every((end) => (view.flushedLsn ?? noLsn) >= end) &&
      leader.view.followers.some((each) => each.node === id && isCounted(each)) &&
      !isUnable(view) &&
      !hasBadPages(view) &&
      view.diskFull !== true &&
      !isLost(view, rulesetsOver(leader, observation), id) &&
      (backlogOf(view, leader.view.flushedLsn ?? noLsn) ?? 0n) <= mostBehindBytes
    );
  });
}

export function keepsSlots({ observation }: Facts, leader: LeaderFact, id: NodeId): boolean {
  return lostSlots(slotsInStatus(leader.view), observation.nodes.get(id)?.view ?? {}).length === 0;
}
