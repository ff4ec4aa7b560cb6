/**
 * When a leader hands over to a node that operators prefer. Only the leader's own sidecar asks this, so a failover
 * never waits for it, and two returns never meet. It goes only to a node that is strictly preferred: never back.
 */

import { failedChecks, isChecked } from "./checks.ts";
import type { DetectorOptions } from "./detector-types.ts";
import { hasMuchSlowerDisk } from "./disk-speed.ts";
import { backlogOf } from "./fitness.ts";
import { byPreference, newestLeadership, type Preference, pauseLeftMs } from "./leadership.ts";
import { hasBadPages, isCounted } from "./node-status.ts";
import {
  canBeRecruited,
  changeProblem,
  hearingLeader,
  highestTerm,
  isLost,
  type LeaderFact,
  leaderOf,
  type Observation,
  recruitable,
  toldIn,
} from "./observation.ts";
import { canFulfil } from "./rule.ts";
import { memberOf, type Ruleset } from "./ruleset.ts";
import { lostSlots, slotsInStatus } from "./slot-loss.ts";
import { compareIds, type NodeId, noLsn, noTerm, type Term } from "./types.ts";

/** A restart may fall between two looks, so it is about one run of Postgres. */
type Sound = { readonly atMs: number; readonly pid: number | null };

/** Since when each preferred node has been sound, in this term. */
export type ReturnState = { readonly term: Term; readonly soundSince: ReadonlyMap<NodeId, Sound> };

export const initialReturn: ReturnState = { term: noTerm, soundSince: new Map() };

export type ReturnLook = {
  readonly observation: Observation;
  /** The node that asks. */
  readonly own: NodeId;
  /** What no leader change should disturb, such as a job. */
  readonly busy: string | null;
  /** Returns that were begun lately, whatever came of them. */
  readonly attempts: number;
};

export type ReturnStep =
  | { readonly kind: "stay" }
  | { readonly kind: "wait"; readonly to: NodeId; readonly reason: string }
  | { readonly kind: "handOver"; readonly to: NodeId; readonly term: Term; readonly reason: string };

type Options = Pick<DetectorOptions, "silentMs" | "lagBytes">;

const maxDoublings = 6;

/** A node that fails whenever it leads gets the leadership more and more rarely. */
export const returnPatienceMs = (returnAfterMs: number, attempts: number): number =>
  returnAfterMs * 2 ** Math.min(attempts, maxDoublings);

/** The attempts are forgotten when no node is preferred to the leader, and it has led for so long. */
export const settledAfterMs = (returnAfterMs: number): number =>
  returnPatienceMs(returnAfterMs, maxDoublings);

/** The nodes that may lead, and are strictly preferred to this one. The best comes first. */
export function preferredTo(preference: Preference, ruleset: Ruleset, id: NodeId): NodeId[] {
  const own = memberOf(ruleset, id);
  return ruleset.cohort
    .filter(
      (each) => own !== undefined && ruleset.leaders.has(each.id) && byPreference(preference, each, own) < 0,
    )
    .sort((a, b) => byPreference(preference, a, b) || compareIds(a.id, b.id))
    .map((each) => each.id);
}

function whyUnsound(
  observation: Observation,
  leader: LeaderFact,
  id: NodeId,
  options: Options,
): string | null {
  const observed = observation.nodes.get(id);
  const view = observed?.view;
  if (view === undefined || view === null || !canBeRecruited(observed)) {
    return `${id} is down, or out of reach`;
  }
  const counts = leader.view.followers.some((each) => each.node === id && isCounted(each));
  if (!counts || !hearingLeader(observation, leader, options.silentMs).has(id)) {
    return `${id} doesn't stream as a member`;
  }
  if (
    isLost(view, observation.rulesets, id) ||
    hasBadPages(view) ||
    view.diskFull === true ||
    view.diskRoom !== undefined
  ) {
    return `${id} has trouble with its data or its disk`;
  }
  if (hasMuchSlowerDisk(view, leader.view)) {
    return `the disk of ${id} is much slower than that of ${leader.id}`;
  }
  if (view.checks !== undefined && (!isChecked(view) || failedChecks(view).length > 0)) {
    return `${id} hasn't passed its checks`;
  }
  const backlog = backlogOf(view, leader.view.flushedLsn ?? noLsn) ?? 0n;
  return backlog > BigInt(options.lagBytes) ? `${id} is behind` : null;
}

function whyNotNow({ observation, busy }: ReturnLook, { view, term }: LeaderFact): string | null {
  if (pauseLeftMs(toldIn(observation)) > 0) {
    return "automatic failover is paused";
  }
  if (view.pending || view.ruleset?.intent) {
    return "the cohort is being changed";
  }
  return highestTerm(observation) > term ? "a node has promised a higher term" : busy;
}

/** The old leader restarts as a follower, so the clients would wait for that if the new one needed it. */
function whyCostly(
  observation: Observation,
  leader: LeaderFact,
  to: NodeId,
  options: Options,
): string | null {
  const others = new Set(
    [...observation.nodes.keys()].filter(
      (id) => id !== leader.id && whyUnsound(observation, leader, id, options) === null,
    ),
  );
  const rule = leader.view.ruleset?.leaders.get(to);
  // With two nodes, or a rule that names them all, there is no better moment.
  const cohort = (leader.view.ruleset?.cohort ?? []).map(({ id }) => id).filter((id) => id !== leader.id);
  if (rule === undefined || (!canFulfil(rule, others) && cohort.some((id) => !others.has(id)))) {
    return `too few other nodes are sound to go on without ${leader.id}`;
  }
  const lost = lostSlots(slotsInStatus(leader.view), observation.nodes.get(to)?.view ?? {});
  return lost.length > 0
    ? `${to} lacks the replication slots ${lost.map(({ name }) => name).join(", ")}`
    : changeProblem(observation.rulesets, recruitable(observation));
}

export function stepReturn(
  before: ReturnState,
  look: ReturnLook,
  options: Options,
): { readonly state: ReturnState; readonly step: ReturnStep } {
  const { observation, own, attempts } = look;
  const leader = leaderOf(observation);
  const { returnAfterMs = 0, ...preference } = newestLeadership(toldIn(observation)) ?? {};
  const leads = leader?.id === own && leader.standing === "leads" && leader.observed.link === "connected";
  const ruleset = leads && returnAfterMs > 0 ? leader.view.ruleset : null;
  const preferred = ruleset === null ? [] : preferredTo(preference, ruleset, own);
  const [best] = preferred;
  if (leader === null || best === undefined) {
    return { state: initialReturn, step: { kind: "stay" } };
  }
  const { term } = leader;
  const hindrance = whyNotNow(look, leader);
  const sound = preferred.filter((id) => whyUnsound(observation, leader, id, options) === null);
  const [to] = sound;
  if (hindrance !== null || to === undefined) {
    const reason = hindrance ?? whyUnsound(observation, leader, best, options) ?? "";
    return { state: initialReturn, step: { kind: "wait", to: to ?? best, reason } };
  }
  const since = (id: NodeId): Sound => {
    const [known, pid] = [before.soundSince.get(id), observation.nodes.get(id)?.view?.pid ?? null];
    return before.term === term && known?.pid === pid ? known : { atMs: observation.nowMs, pid };
  };
  const state = { term, soundSince: new Map(sound.map((id) => [id, since(id)])) };
  const patienceMs = returnPatienceMs(returnAfterMs, attempts);
  const sinceThen = `sound for ${patienceMs / 1_000} s`;
  // A better node that is sound is waited for, so that the clients pause only once.
  const reason =
    observation.nowMs < since(to).atMs + patienceMs
      ? `${to} hasn't been ${sinceThen} yet`
      : whyCostly(observation, leader, to, options);
  return reason === null
    ? {
        state,
        step: {
          kind: "handOver",
          to,
          term,
          reason: `${to} is preferred to ${own}, and has been ${sinceThen}`,
        },
      }
    : { state, step: { kind: "wait", to, reason } };
}
