/**
 * Servers that run and replicate, but are useless: they accept no new session, or their disk is much slower than the
 * others. The leader is replaced only by a node that is known not to have the same trouble.
 */

import { describeCheck, passesCheck, sessionsCheck, whyUnable } from "./checks.ts";
import type { Facts, LeaderRow, NodeFacts, RepairRow, RowName } from "./detector-types.ts";
import { hasBusierDisk, hasMuchSlowerDisk } from "./disk-speed.ts";
import { hearingLeader, type LeaderFact, type NodeView } from "./observation.ts";
import { canFulfil } from "./rule.ts";
import { keepsSlots, readySuccessors, workingLeader } from "./soundness.ts";
import { rulesetsOver, whyNeeded } from "./spare.ts";
import { type NodeId, noLsn } from "./types.ts";

/** The load can cause these, and then they move with the leadership. The detector counts how often they have applied. */
export const recurringRows: ReadonlySet<RowName> = new Set(["leader_takes_no_sessions", "leader_disk_slow"]);
export const recurrenceWindowMs = 6 * 3_600_000;
const maxRecurrences = 3;

/** A leader that writes so much WAL within the delay is busy, and its flushes are slow because they are large. */
const busyWalBytes = 128n * 1024n * 1024n;

/** Each earlier leader that had this trouble makes the delay four times as long, so that the leadership doesn't flap. */
function delayOf(facts: Facts, row: RowName, usualMs: number): { holdMs: number; note: string } {
  const factor = 4 ** Math.min(facts.recurrences(row), maxRecurrences);
  const note = factor === 1 ? "" : `; ${factor} times the usual delay, because earlier leaders had this too`;
  return { holdMs: factor * usualMs, note };
}

const takesSessions = (view: NodeView | null | undefined): boolean => passesCheck(view, sessionsCheck);

export const leaderTakesNoSessions: LeaderRow = {
  name: "leader_takes_no_sessions",
  situation:
    "the leader accepts no new session, although it isn't full. A node that accepts them takes over. If there is none and a restart is the cure, the leader restarts and is elected again",
  decision: "change the leader",
  patience: "stuckMs; running transactions get a moment to end",
  look: (facts) => {
    const { observation, options } = facts;
    const leader = workingLeader(facts);
    const check = whyUnable(leader?.view, "serve");
    if (leader === null || check === undefined) {
      return null;
    }
    const trouble = `${leader.id}, leader of term ${leader.term}, accepts no new session (${describeCheck(check)})`;
    const isBetter = (view: NodeView | null | undefined): boolean =>
      takesSessions(view) && passesCheck(view, check.name);
    const next = readySuccessors(facts, leader).find((id) => isBetter(observation.nodes.get(id)?.view));
    if (check.cure === "restart") {
      const reason = `${trouble}; ${next === undefined ? "a restart will fix that" : `${next} does`}`;
      return { reason, candidate: next ?? leader.id, drains: true, holdMs: options.stuckMs };
    }
    if (next === undefined) {
      const reason = `${trouble}, and no node that could take over is known to be better`;
      return { reason, untilMs: observation.nowMs + options.stuckMs };
    }
    const { holdMs, note } = delayOf(facts, "leader_takes_no_sessions", options.stuckMs);
    return { reason: `${trouble}; ${next} does${note}`, candidate: next, drains: true, holdMs };
  },
};

/** Those with much faster disks that could commit without waiting for a slow one. */
function fasterSuccessors(facts: Facts, leader: LeaderFact): NodeId[] {
  const { observation, options } = facts;
  const faster = new Set(
    [...hearingLeader(observation, leader, options.silentMs)].filter((id) => {
      const view = observation.nodes.get(id)?.view;
      return takesSessions(view) && hasMuchSlowerDisk(leader.view, view ?? {});
    }),
  );
  const commitsFaster = (id: NodeId): boolean =>
    rulesetsOver(leader, observation).every(({ leaders }) => {
      const rule = leaders.get(id);
      return rule !== undefined && canFulfil(rule, faster);
    });
  return readySuccessors(facts, leader).filter((id) => faster.has(id) && commitsFaster(id));
}

export const leaderDiskSlow: LeaderRow = {
  name: "leader_disk_slow",
  situation:
    "a flush takes at least 100 ms on the leader, and five times as long as on other nodes that could commit without it",
  decision: "change the leader",
  patience:
    "twice stuckMs in which it writes less than 128 MB of WAL, and its Postgres reads and writes less than 4 MB per second more than that of its successor; only if no replication slot is lost; running transactions get a moment to end",
  look: (facts) => {
    const { observation, options } = facts;
    const leader = workingLeader(facts);
    const faster = leader?.view.delays?.flushMs === undefined ? [] : fasterSuccessors(facts, leader);
    if (leader === null || faster.length === 0) {
      return null;
    }
    const trouble = `a flush takes ${leader.view.delays?.flushMs} ms on ${leader.id}, leader of term ${leader.term}`;
    if (faster.some((id) => hasBusierDisk(leader.view, observation.nodes.get(id)?.view ?? {}))) {
      const reason = `${trouble}, but its own statements keep that disk busy`;
      return { reason, untilMs: observation.nowMs + options.stuckMs };
    }
    const candidate = faster.find((id) => keepsSlots(facts, leader, id));
    if (candidate === undefined) {
      const reason = `${trouble}, but a leader change would lose a replication slot`;
      return { reason, untilMs: observation.nowMs + options.stuckMs };
    }
    const { holdMs, note } = delayOf(facts, "leader_disk_slow", 2 * options.stuckMs);
    return {
      reason: `${trouble}; the disk of ${candidate} is much faster${note}`,
      situation: `${leader.id} ${leader.term} ${(leader.view.flushedLsn ?? noLsn) / busyWalBytes}`,
      candidate,
      drains: true,
      holdMs,
    };
  },
};

/** A follower that still streams may be needed, and it could not connect again to a leader that is broken too. */
function whyNotRestarted({ leader, node, observation, options }: NodeFacts): string | null {
  if (!hearingLeader(observation, leader, options.silentMs).has(node.id)) {
    return null;
  }
  return whyUnable(leader.view, "serve") === undefined
    ? whyNeeded(observation, leader, node.id, options.silentMs)
    : `${leader.id} accepts none either`;
}

export const nodeTakesNoSessions: RepairRow<NodeFacts> = {
  name: "node_takes_no_sessions",
  situation: "a follower accepts no new session, and a restart may fix that",
  decision: "repair: restart",
  patience: "damagedMs; while it streams, only if the other nodes suffice and the leader accepts sessions",
  look: (facts) => {
    const { node, options, view } = facts;
    const check = whyUnable(view, "serve");
    if (check?.cure !== "restart") {
      return null;
    }
    const why = whyNotRestarted(facts);
    return {
      reason: `${node.id} accepts no new session (${describeCheck(check)})`,
      hindered: why === null ? null : `it is not restarted now: ${why}`,
      holdMs: options.damagedMs,
    };
  },
};
