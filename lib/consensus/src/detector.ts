/**
 * The failure table: from what is seen to what is done, with reasons in words. The first row that applies to the
 * leader decides about the leader; each other node is then looked at by itself. Nothing here acts or waits.
 */

import {
  type Decision,
  type DetectorOptions,
  type DetectorState,
  defaultDetectorOptions,
  type Facts,
  type Finding,
  initialDetector,
  type LedFacts,
  type Mark,
  type RepairAction,
  type RepairRow,
  type RowName,
  type Trouble,
} from "./detector-types.ts";
import { whileHeard } from "./heard-row.ts";
import { whyJobGoesFirst } from "./job-first.ts";
import { changeImpossible, establishingSince, leaderRows, rulesetRows } from "./leader-rows.ts";
import { nodeRows, outOfReach } from "./node-rows.ts";
import {
  canBeRecruited,
  isLost,
  isMember,
  type LeaderFact,
  leaderOf,
  type Observation,
  type Observed,
} from "./observation.ts";
import { pagesUnchecked } from "./page-rows.ts";
import { underPause } from "./pause-row.ts";
import { aboutSleep, whileWaking } from "./sleep-rows.ts";
import { rulesetsOver } from "./spare.ts";
import { patienceFor } from "./strain.ts";
import { type NodeId, noTerm, type Term } from "./types.ts";
import { recurrenceWindowMs, recurringRows } from "./useless-rows.ts";

export type DetectorStep = {
  readonly state: DetectorState;
  /** The first is about the leader; the others are about one node each. */
  readonly decisions: readonly Decision[];
};

export function detect(
  state: DetectorState,
  observation: Observation,
  usual: DetectorOptions = defaultDetectorOptions,
): DetectorStep {
  const sleep = aboutSleep(observation);
  if (sleep.suspended !== null) {
    // The leader change that ends a suspension is no sign of a storm.
    return { state: initialDetector, decisions: [sleep.suspended, ...sleep.repairs] };
  }
  const leader = leaderOf(observation);
  const options = patienceFor(observation, leader, usual);
  const clock = new Since(state, observation.nowMs, leader, options.dampWindowMs);
  const since: Facts["since"] = (situation, startedAtMs) => clock.of(situation, startedAtMs);
  const justBack = new Set<NodeId>();
  for (const node of observation.nodes.values()) {
    if (clock.hasJustEnded(`away ${node.id}`, !canBeRecruited(node), usual.silentMs)) {
      justBack.add(node.id);
    }
  }
  const troubles = (state.troubles ?? []).filter(({ atMs }) => atMs > observation.nowMs - recurrenceWindowMs);
  const facts: Facts = {
    observation,
    options,
    leader,
    since,
    roseAt: (position, value) => clock.roseAt(position, value),
    hasHappened: (situation, applies) => clock.hasHappened(situation, applies),
    firstValue: (position, value) => clock.firstValue(position, value),
    recurrences: (row) => troubles.filter((each) => each.row === row && each.term !== leader?.term).length,
    justBack,
  };
  // The rows are looked at even if they are overruled, so that their delays have run when the followers lose the leader.
  const decided = aboutLeader(facts, clock.damping(options), usual);
  const heard = whileHeard(facts, decided);
  const first = heard ?? decided;
  const decisions = [
    first.row === changeImpossible.name ? (whileWaking(observation) ?? first) : first,
    ...sleep.repairs,
  ];
  if (leader !== null && heard === null && first.kind !== "changeLeader" && mayBeFollowed(facts, leader)) {
    const led: LedFacts = { ...facts, leader };
    const aboutRules = decide(rulesetRows, led, led, leader.id, true);
    const own = { ...led, node: leader.observed, view: leader.view };
    const aboutPages = observation.busy.has(leader.id)
      ? null
      : decide([pagesUnchecked], own, led, leader.id, true);
    decisions.push(...[aboutRules, aboutPages].filter((decision) => decision !== null));
    for (const node of observation.nodes.values()) {
      if (node.id !== leader.id && !observation.busy.has(node.id) && node.view?.sleep !== "suspended") {
        decisions.push(oneAtATime(decisions, aboutNode(led, node)));
      }
    }
  }
  return { state: { ...clock.state(), troubles: withTrouble(troubles, facts, first) }, decisions };
}

function withTrouble(
  troubles: readonly Trouble[],
  { leader, observation }: Facts,
  { row }: Decision,
): readonly Trouble[] {
  if (leader === null || !recurringRows.has(row)) {
    return troubles;
  }
  const others = troubles.filter((each) => each.row !== row || each.term !== leader.term);
  return [...others, { row, term: leader.term, atMs: observation.nowMs }];
}

/** All followers may stand still for one reason, and a restart may take long. */
function oneAtATime(before: readonly Decision[], decision: Decision): Decision {
  const restarts = (each: Decision): boolean => each.kind === "repair" && each.action === "restart";
  return restarts(decision) && before.some(restarts)
    ? { kind: "nothing", row: decision.row, reason: `${decision.reason}; another node restarts first` }
    : decision;
}

/** A node that was restarted, and isn't back yet. */
function returning({ nodes }: Observation, leader: LeaderFact, id: NodeId): NodeId | null {
  for (const { id: other, link, view } of nodes.values()) {
    if (other === id || other === leader.id || link !== "connected" || view === null) {
      continue;
    }
    const starts = view.postgres === "starting" || view.postgres === "stopping";
    if (starts || (view.state === "follower" && view.receiver === null)) {
      return other;
    }
  }
  return null;
}

/**
 * It leads. Or its term record is on its disk, and its coordinator seems to have gone before it pointed the other
 * nodes at it.
 */
function mayBeFollowed(facts: Facts, leader: LeaderFact): boolean {
  const { observation, options } = facts;
  if (leader.observed.link !== "connected") {
    return false;
  }
  return (
    leader.standing === "leads" ||
    (leader.view.state === "elected" &&
      observation.nowMs >= establishingSince(facts, leader) + options.attemptMs)
  );
}

/** Remembers since when a situation has lasted; what is no longer the case is forgotten. */
class Since {
  readonly #old: ReadonlyMap<string, number>;
  readonly #kept = new Map<string, number>();
  readonly #oldMarks: DetectorState["marks"];
  readonly #marks = new Map<string, Mark>();
  readonly #nowMs: number;
  readonly #term: Term;
  readonly #changesAtMs: readonly number[];

  constructor(state: DetectorState, nowMs: number, leader: LeaderFact | null, windowMs: number) {
    this.#old = state.since;
    this.#oldMarks = state.marks;
    this.#nowMs = nowMs;
    this.#term = leader !== null && leader.term > state.term ? leader.term : state.term;
    const changed = state.term > noTerm && this.#term > state.term;
    this.#changesAtMs = [...state.changesAtMs, ...(changed ? [nowMs] : [])].filter(
      (atMs) => atMs > nowMs - windowMs,
    );
  }

  /** A link that comes and goes must not make a storm of leader changes out of guesses. */
  damping({ dampFree, dampMax }: DetectorOptions): number {
    return Math.min(dampMax, 2 ** Math.max(0, this.#changesAtMs.length - dampFree));
  }

  of(situation: string, startedAtMs?: number): number {
    const since = Math.min(startedAtMs ?? this.#nowMs, this.#old.get(situation) ?? this.#nowMs, this.#nowMs);
    this.#kept.set(situation, since);
    return since;
  }

  roseAt(position: string, value: bigint | null): number {
    const old = this.#oldMarks?.get(position) ?? { value: null, roseAtMs: -Infinity };
    const rises = value !== null && old.value !== null && value > old.value;
    const mark = rises ? { value, roseAtMs: this.#nowMs } : { ...old, value: old.value ?? value };
    this.#marks.set(position, mark);
    return mark.roseAtMs;
  }

  firstValue(position: string, value: bigint | null): bigint | null {
    const first = this.#oldMarks?.get(position)?.value ?? value;
    this.#marks.set(position, { value: first, roseAtMs: -Infinity });
    return first;
  }

  hasHappened(situation: string, applies: boolean): boolean {
    const has = applies || this.#old.has(situation);
    if (has) {
      this.of(situation);
    }
    return has;
  }

  /** Has it ended within this time? Its end is the first look at which it doesn't apply. */
  hasJustEnded(situation: string, applies: boolean, withinMs: number): boolean {
    if (applies) {
      this.of(situation);
      return false;
    }
    const ended = `${situation}, ended`;
    const isRecent = this.#old.has(situation) || (this.#old.get(ended) ?? -Infinity) + withinMs > this.#nowMs;
    if (isRecent) {
      this.of(ended);
    }
    return isRecent;
  }

  state(): DetectorState {
    return { since: this.#kept, marks: this.#marks, term: this.#term, changesAtMs: this.#changesAtMs };
  }
}

function aboutLeader(facts: Facts, damping: number, usual: DetectorOptions): Decision {
  const { nowMs, rank } = facts.observation;
  let wait: Decision | null = null;
  for (const { name: row, decision, look } of leaderRows) {
    const finding = look(facts);
    if (finding === null) {
      continue;
    }
    const { reason, untilMs } = finding;
    if (decision === "nothing") {
      return wait ?? { kind: "nothing", row, reason };
    }
    if (untilMs !== undefined) {
      return nowMs < untilMs
        ? { kind: "waitUntil", row, atMs: untilMs, reason }
        : change(facts, row, finding);
    }
    const factor = finding.inferred === true ? damping : 1;
    const { situation = `${facts.leader?.id} ${facts.leader?.term}` } = finding;
    const since = facts.since(`${row} ${situation}`, finding.startedAtMs);
    const { holdMs = 0, strained } = finding;
    // Damping and strain don't multiply: the longer patience counts.
    const dampedMs = (strained === true ? usual.silentMs : holdMs) * factor;
    const atMs = since + Math.max(holdMs, dampedMs) + rank * facts.options.staggerMs;
    if (nowMs >= atMs) {
      return change(facts, row, finding);
    }
    if (wait === null || (wait.kind === "waitUntil" && atMs < wait.atMs)) {
      const damped =
        factor === 1 ? "" : `; ${factor} times the usual delay, because the leader has changed often`;
      wait = { kind: "waitUntil", row, atMs, reason: `${reason}${damped}` };
    }
  }
  throw new Error("the last row about the leader always applies");
}

function change(facts: Facts, row: RowName, { candidate, drains, reason }: Finding): Decision {
  const hurdle = changeImpossible.look(facts);
  return hurdle === null
    ? underPause(facts, {
        kind: "changeLeader",
        row,
        reason,
        ...(candidate === undefined ? {} : { candidate }),
        ...(drains && { drains }),
      })
    : {
        kind: "waitUntil",
        row: changeImpossible.name,
        atMs: hurdle.untilMs ?? facts.observation.nowMs,
        reason: `${reason}; but ${hurdle.reason}`,
      };
}

function aboutNode(facts: LedFacts, node: Observed): Decision {
  const { leader, observation } = facts;
  const away = outOfReach.look({ ...facts, node });
  if (away !== null || node.view === null) {
    return { kind: "nothing", row: outOfReach.name, reason: away?.reason ?? "" };
  }
  const member = isMember(observation, node.id);
  const lost = isLost(node.view, rulesetsOver(leader, observation), node.id);
  const decision = decide(
    nodeRows,
    { ...facts, node, view: node.view, member, lost },
    facts,
    node.id,
    member,
  );
  if (decision === null) {
    throw new Error("the last row about a node always applies");
  }
  return decision;
}

/** The first row that applies and has something to say. */
function decide<F extends LedFacts>(
  rows: readonly RepairRow<F>[],
  facts: F,
  { leader, observation, options, since }: LedFacts,
  node: NodeId,
  member: boolean,
): Decision | null {
  for (const { name: row, decision, look } of rows) {
    const finding = look(facts);
    if (finding === null) {
      continue;
    }
    const { reason, hindered } = finding;
    const nothing = (why?: string | null): Decision => {
      return { kind: "nothing", row, reason: why ? `${reason}; ${why}` : reason };
    };
    if (decision === "nothing" || typeof hindered === "string") {
      return nothing(hindered);
    }
    const began = since(`${row} ${finding.situation ?? `${node} ${leader.id} ${leader.term}`}`);
    const atMs = began + (finding.holdMs ?? 0) + observation.rank * options.staggerMs;
    if (observation.nowMs < atMs) {
      if (finding.meanwhileBelow === true) {
        continue;
      }
      return { kind: "waitUntil", row, atMs, reason };
    }
    const action = decision.replace("repair: ", "") as RepairAction;
    const later =
      finding.busy ??
      whyJobGoesFirst(action, leader, observation) ??
      (action === "restart" ? othersFirst(observation, leader, node) : null);
    const about = finding.finding === undefined ? {} : { finding: finding.finding };
    return later === null
      ? { kind: "repair", row, node, action, leader: leader.id, member, ...about, reason }
      : nothing(later);
  }
  return null;
}

function othersFirst(observation: Observation, leader: LeaderFact, node: NodeId): string | null {
  const other = returning(observation, leader, node);
  return other === null ? null : `${other} must be back first`;
}
