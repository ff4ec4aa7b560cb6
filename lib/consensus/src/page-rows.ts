/**
 * Bad pages. The node that has one keeps serving until another copy is known to be sound: all pages of that copy were
 * read after the damage was found. Then a leader hands over, and a follower is rebuilt.
 */

import type { Facts, LeaderRow, LedFacts, NodeFacts, RepairRow } from "./detector-types.ts";
import { type BadPage, hasBadPages } from "./node-status.ts";
import {
  hearingLeader,
  isLost,
  type LeaderFact,
  type NodeView,
  type Observed,
  successors,
} from "./observation.ts";
import { countsUnder } from "./ruleset.ts";
import { mostBehindBytes } from "./slot-preference.ts";
import { workingLeader } from "./soundness.ts";
import { rulesetsOver, whyAsked, whyNeeded, whyNoWrites } from "./spare.ts";
import { compareIds, type NodeId, noLsn } from "./types.ts";

export function describeBadPage({ file, block, database, table }: BadPage): string {
  const place = `${file}, block ${block}`;
  const names = [table && `table ${table}`, database && `database ${database}`].filter(Boolean);
  return names.length === 0 ? place : `${names.join(" in ")} (${place})`;
}

function describeDamage(id: NodeId, { pages }: NodeView): string {
  const [first, ...more] = pages?.bad ?? [];
  const others = more.length === 0 ? "" : `, and in ${more.length} more files`;
  return `${id} has a bad page${first === undefined ? "" : ` in ${describeBadPage(first)}`}${others}`;
}

/** Names one finding of damage. A check counts only for the finding that it was asked for. */
function findingOf(id: NodeId, { pages }: NodeView): string {
  return `${id} ${pages?.foundAt}`;
}

function isSoundFor(view: NodeView | null | undefined, finding: string): boolean {
  return !hasBadPages(view) && view?.pages?.soundFor === finding;
}

/** Those that could take over at once, and know of no damage, the best first. */
function possibleSuccessors({ observation, options }: Facts, leader: LeaderFact): NodeId[] {
  const hearing = hearingLeader(observation, leader, options.silentMs);
  const flushed = new Map([...observation.nodes].map(([id, { view }]) => [id, view?.flushedLsn ?? noLsn]));
  return successors(observation, leader.id, flushed).filter((id) => {
    const view = observation.nodes.get(id)?.view;
    return (
      view?.pages !== undefined &&
      !hasBadPages(view) &&
      view.diskFull !== true &&
      hearing.has(id) &&
      !isLost(view, rulesetsOver(leader, observation), id)
    );
  });
}

function damagedLeader(facts: Facts): LeaderFact | null {
  const leader = workingLeader(facts);
  return hasBadPages(leader?.view) ? leader : null;
}

export const leaderHandsOver: LeaderRow = {
  name: "leader_bad_pages",
  situation: "the leader has a bad page, and all pages of another node have passed a check since",
  decision: "change the leader",
  patience: "repairHoldMs; running transactions get a moment to end",
  look: (facts) => {
    const { observation, options } = facts;
    const leader = damagedLeader(facts);
    if (leader === null || whyNoWrites(observation, leader, options.silentMs) !== null) {
      return null;
    }
    const candidate = possibleSuccessors(facts, leader).find((id) => {
      const view = observation.nodes.get(id)?.view;
      const behind = (leader.view.flushedLsn ?? noLsn) - (view?.appliedLsn ?? noLsn);
      return isSoundFor(view, findingOf(leader.id, leader.view)) && behind <= mostBehindBytes;
    });
    if (candidate === undefined) {
      return null;
    }
    const reason = `${describeDamage(leader.id, leader.view)}; the pages of ${candidate} are sound`;
    return { reason, candidate, drains: true, inferred: true, holdMs: options.repairHoldMs };
  },
};

export const leaderStays: LeaderRow = {
  name: "leader_keeps_bad_pages",
  situation: "the leader has a bad page, and no node that could take over is known to be sound",
  decision: "nothing",
  patience: "",
  look: (facts) => {
    const leader = damagedLeader(facts);
    if (leader === null) {
      return null;
    }
    const others = possibleSuccessors(facts, leader).sort(compareIds);
    const why =
      others.length === 0
        ? "no node with sound pages can take over"
        : `it hands over when ${others.join(" or ")} has checked its pages and is up to date`;
    return { reason: `${describeDamage(leader.id, leader.view)}; ${why}` };
  },
};

/** By its last word: a node that has just put its data aside may be out of reach. */
function isBeingMade({ leader, observation }: LedFacts, { id, view }: Observed): boolean {
  return (
    view !== null &&
    !view.operatorStopped &&
    (["absent", "cloning", "stopping"].includes(view.postgres) ||
      isLost(view, rulesetsOver(leader, observation), id))
  );
}

/** Apart from the check of the leader's pages, and from other damaged nodes. */
function whyNotRebuilt(facts: LedFacts, id: NodeId, view: NodeView): string | null {
  const { leader, observation, options } = facts;
  if (hasBadPages(leader.view)) {
    return `the leader ${leader.id} has bad pages, too`;
  }
  if (leader.view.pages === undefined) {
    return `the leader ${leader.id} runs a release that can't check its pages`;
  }
  if (leader.view.pending || leader.view.ruleset?.intent) {
    return "the cohort is being changed";
  }
  const made = [...observation.nodes.values()].find((other) => other.id !== id && isBeingMade(facts, other));
  return (
    view.pages?.hindrance ??
    (made === undefined ? null : `${made.id} must be back first`) ??
    whyNeeded(observation, leader, id, options.silentMs) ??
    whyAsked(observation, leader, id)
  );
}

/** One at a time, and every orchestrator names the same one. */
function nextToRebuild(facts: LedFacts): { readonly id: NodeId; readonly view: NodeView } | undefined {
  const { leader, observation, options } = facts;
  const damaged = [...observation.nodes.values()].filter(({ view }) => hasBadPages(view));
  if (damaged.length === 0) {
    return undefined;
  }
  const hearing = hearingLeader(observation, leader, options.silentMs);
  return damaged
    .flatMap(({ id, view }) => (view !== null && hearing.has(id) ? [{ id, view }] : []))
    .sort((a, b) => compareIds(a.id, b.id))
    .find(({ id, view }) => whyNotRebuilt(facts, id, view) === null);
}

export const nodeBadPages: RepairRow<NodeFacts> = {
  name: "node_bad_pages",
  situation: "a follower has a bad page",
  decision: "repair: rebuild",
  patience:
    "damagedMs; one node at a time, and only if the other nodes suffice, the leader's pages have passed a check, and there is room",
  look: (facts) => {
    const { leader, node, options, view } = facts;
    if (!hasBadPages(view)) {
      return null;
    }
    const next = nextToRebuild(facts);
    const isVerified = isSoundFor(leader.view, findingOf(node.id, view));
    const why =
      whyNotRebuilt(facts, node.id, view) ??
      (next?.id === node.id ? null : `${next?.id ?? "a stream from the leader"} comes first`) ??
      (isVerified ? null : `${leader.id} must check its own pages first`);
    return {
      reason: describeDamage(node.id, view),
      hindered: why === null ? null : `it is not rebuilt now: ${why}`,
      holdMs: options.damagedMs,
    };
  },
};

/** Also looked at for the leader. */
export const pagesUnchecked: RepairRow<LedFacts & { readonly node: Observed; readonly view: NodeView }> = {
  name: "pages_unchecked",
  situation:
    "a node could take over from a leader with a bad page, or it leads a node that could be rebuilt, but its own pages were not checked since",
  decision: "repair: check",
  patience: "none",
  look: (facts) => {
    const { leader, node, view } = facts;
    const replacesLeader =
      damagedLeader(facts) !== null && possibleSuccessors(facts, leader).includes(node.id);
    const damaged = node.id === leader.id ? nextToRebuild(facts) : replacesLeader ? leader : undefined;
    if (damaged === undefined) {
      return null;
    }
    const finding = findingOf(damaged.id, damaged.view);
    return isSoundFor(view, finding)
      ? null
      : {
          reason: `${damaged.id} has a bad page, and the copy of ${node.id} is not known to be sound`,
          hindered: view.pages?.checking === true ? "its pages are being checked" : null,
          finding,
        };
  },
};

/**
 * A rebuilt node needs its old data no more when the new copy counts, and streams or leads. Then it has everything that
 * was committed. Its sidecar checks the new pages, too.
 */
export function hasReplacedOldData(
  id: NodeId,
  view: Pick<NodeView, "state" | "receiver" | "ruleset" | "incarnation">,
): boolean {
  const works =
    view.state === "leader" || (view.state === "follower" && view.receiver?.state === "streaming");
  return works && view.ruleset !== null && countsUnder(view.ruleset, id, view.incarnation);
}
