/**
 * The node's side: which requests the sidecar honours, and what must be durable before what is answered.
 * The order is always: promise on disk, then fence Postgres, then report. The promise is all that a node must
 * remember; a Postgres that has just been started has no grant and acknowledges nothing.
 * I1 to I9 are the invariants of ARCHITECTURE.md, named where they are kept.
 */

import { type Era, eraFence, outranks, putsDataAside, withSettledRuleset } from "./era.ts";
import { refusalFor } from "./node-refusals.ts";
import { onRewrite, onRewritten, rewriteRequestId, samePromise } from "./node-rewrite.ts";
import type { ExtensionState, PostgresState } from "./node-status.ts";
import type {
  ControlCommand,
  ControlResult,
  FenceReport,
  Following,
  NodeAnswer,
  NodeEffect,
  NodeEvent,
  NodeRefusal,
  NodeRefusalCode,
  NodeRequest,
  NodeState,
  NodeStep,
  Promised,
  Stage,
} from "./node-types.ts";
import { countsUnder, memberOf, type Ruleset } from "./ruleset.ts";
import { assert, assertNever, comparePositions, type NodeId, noTerm, term } from "./types.ts";

/** What the disk holds when the sidecar starts. */
export type Stored = {
  readonly promise: Promised | null;
  readonly incarnation?: string | null;
  /** Absent: this life has always counted. */
  readonly admitted?: boolean;
  readonly following?: Following | null;
  readonly era?: Era | undefined;
};

export function initialNode(id: NodeId, stored: Stored, postgres: PostgresState): NodeState {
  const { promise, incarnation = null, admitted = true, following = null, era } = stored;
  return {
    id,
    promise,
    durable: promise,
    recruitedTerm: noTerm,
    reported: null,
    electedTerm: noTerm,
    postgres,
    incarnation,
    admitted,
    following,
    ...(era && { era }),
    rewriting: false,
    ownRequests: 0,
    operations: new Map(),
  };
}

/** Requests with this id have no caller: the core's own fence after a start of the sidecar or Postgres. */
export const attachRequestId = "attach";

/** A request of the core to itself; no caller waits for the answer. */
export function isOwnRequest(requestId: string): boolean {
  return requestId.startsWith("own-");
}

export function stepNode(state: NodeState, event: NodeEvent): NodeStep {
  switch (event.kind) {
    case "request":
      return onRequest(state, event.requestId, event.request);
    case "persisted":
      return event.requestId === rewriteRequestId
        ? onRewritten(state, event)
        : onPersisted(state, event.requestId, event.ok, event.message ?? "could not write the promise");
    case "rewrite":
      return onRewrite(state);
    case "controlled":
      return onControlled(state, event.requestId, event.result);
    case "prepared":
      return onPrepared(state, event.requestId, event.ok, event.message ?? "could not start Postgres");
    case "reborn": {
      const { incarnation, copied } = event;
      return { state: { ...state, incarnation, admitted: !copied, following: null }, effects: [] };
    }
    case "applied":
      return onApplied(state, event.ruleset, event.fresh);
    case "admitted":
      return onAdmitted(state, event.incarnation);
    case "attached":
      return onAttached(state, event);
    case "era":
      return onEra(state, event.era);
    case "postgres":
      return onPostgres(state, event.state);
    default:
      return assertNever(event);
  }
}

/** A Postgres that doesn't run yet is fenced when it is attached. */
function onEra(before: NodeState, era: Era): NodeStep {
  if (!outranks(era, before.era)) {
    return { state: before, effects: [] };
  }
  const state = { ...before, era };
  const runs = state.postgres === "running" || state.postgres === "starting";
  return { state, effects: runs && eraFence(state) > 0 ? [ownFence(eraFence(state))] : [] };
}

function ownFence(below: number): NodeEffect {
  return { kind: "control", requestId: attachRequestId, command: { cmd: "fence", term: term(below) } };
}

/** If Postgres has restarted since the log was read, the node reports it again before anything depends on it. */
function onPostgres(state: NodeState, postgres: PostgresState): NodeStep {
  const runs = postgres === "running" || postgres === "starting";
  return { state: { ...state, postgres, recruitedTerm: runs ? state.recruitedTerm : noTerm }, effects: [] };
}

function onRequest(state: NodeState, requestId: string, request: NodeRequest): NodeStep {
  assert(!state.operations.has(requestId), "request ids are unique while under way");
  const refusal = refusalFor(state, request);
  if (refusal !== null) {
    const reply: NodeEffect = { kind: "reply", requestId, answer: { kind: "refused", refusal } };
    const aside: NodeEffect = { kind: "putAside", era: state.era?.term ?? 0 };
    return { state, effects: putsDataAside(state, request) ? [reply, aside] : [reply] };
  }
  if (request.kind === "recruit" || request.kind === "follow") {
    const sameTerm = state.promise !== null && state.promise.term === request.term;
    const promise: Promised =
      sameTerm && state.promise !== null
        ? state.promise
        : { term: request.term, coordinator: request.coordinator };
    if (!samePromise(state.durable, promise)) {
      const next = { ...state, promise, operations: withOperation(state, requestId, request, "persisting") };
      return { state: next, effects: [{ kind: "persist", requestId, promise }] };
    }
  }
  return act(state, requestId, request, false);
}

function withOperation(
  state: NodeState,
  requestId: string,
  request: NodeRequest,
  stage: Stage,
  prepared = false,
) {
  return new Map(state.operations).set(requestId, { request, stage, prepared });
}

function without(state: NodeState, requestId: string): NodeState {
  const operations = new Map(state.operations);
  operations.delete(requestId);
  return { ...state, operations };
}

function finish(state: NodeState, requestId: string, answer: NodeAnswer): NodeStep {
  return { state: without(state, requestId), effects: [{ kind: "reply", requestId, answer }] };
}

function refuse(
  state: NodeState,
  requestId: string,
  code: NodeRefusalCode,
  message: string,
  controlCode?: string,
): NodeStep {
  const refusal: NodeRefusal = {
    code,
    message,
    promised: state.promise,
    incarnation: state.incarnation,
    ...(controlCode === undefined ? {} : { controlCode }),
  };
  return finish(state, requestId, { kind: "refused", refusal });
}

/** The promise is on disk: now Postgres. */
function act(state: NodeState, requestId: string, request: NodeRequest, prepared: boolean): NodeStep {
  if (request.kind === "follow" && state.postgres === "absent" && !prepared) {
    const next = { ...state, operations: withOperation(state, requestId, request, "preparing", true) };
    return { state: next, effects: [{ kind: "clone", requestId, from: request.leader }] };
  }
  if (state.postgres !== "running" && state.postgres !== "starting") {
    // "Down" means that Postgres no longer answers anybody. While it stops, it may still answer existing connections.
    const code = state.postgres === "stopping" ? "wrong_state" : "postgres_down";
    return refuse(state, requestId, code, `Postgres of ${state.id} is ${state.postgres}`);
  }
  const electedTerm = request.kind === "elect" ? request.term : state.electedTerm;
  const { following } = state;
  const next = {
    ...state,
    electedTerm,
    following:
      request.kind === "follow"
        ? { term: request.term, leader: request.leader, member: request.member }
        : following,
    operations: withOperation(state, requestId, request, "controlling", prepared),
  };
  const control: NodeEffect = { kind: "control", requestId, command: commandFor(state, request) };
  return { state: next, effects: [...admission(state, request), control] };
}

/**
 * The coordinator that recruited this life under rules that name it has seen that no rules in force name another one.
 */
function admission({ admitted, incarnation }: NodeState, request: NodeRequest): NodeEffect[] {
  const counts = request.kind === "follow" && request.counts === incarnation;
  return admitted || incarnation === null || !counts ? [] : [{ kind: "admit", incarnation }];
}

function commandFor(state: NodeState, request: NodeRequest): ControlCommand {
  switch (request.kind) {
    case "recruit":
      return { cmd: "fence", term: request.term };
    case "fetch":
      return { cmd: "fetch", term: request.term, from: request.from, target: request.target };
    case "elect":
      return {
        cmd: "elect",
        term: request.term,
        rule: request.rule,
        joint: request.joint,
        ruleset: request.ruleset,
      };
    case "follow":
      return {
        cmd: "follow",
        term: request.term,
        leader: request.leader,
        member: request.member && state.admitted,
      };
    case "changeRuleset":
      return {
        cmd: "ruleset",
        term: request.term,
        rule: request.rule,
        ruleset: request.ruleset,
        timeoutMs: request.timeoutMs,
      };
    case "quiesce":
      return { cmd: "quiesce", on: request.on, timeoutMs: request.timeoutMs };
    default:
      return assertNever(request);
  }
}

function superseded(state: NodeState, request: NodeRequest): boolean {
  return state.promise !== null && state.promise.term > request.term;
}

function onPersisted(state: NodeState, requestId: string, ok: boolean, message: string): NodeStep {
  const operation = state.operations.get(requestId);
  if (operation === undefined || operation.stage !== "persisting") {
    return { state, effects: [] };
  }
  const { request } = operation;
  if (!ok) {
    // The promise stays in force, and the shell reminds us to write it again.
    return refuse(state, requestId, "persist_failed", message);
  }
  if (superseded(state, request)) {
    return refuse(state, requestId, "superseded", supersededBy(state));
  }
  return act({ ...state, durable: state.promise }, requestId, request, operation.prepared);
}

function onControlled(state: NodeState, requestId: string, result: ControlResult): NodeStep {
  const operation = state.operations.get(requestId);
  if (operation?.stage === "rechecking") {
    return onRechecked(state, requestId, operation.request, result);
  }
  if (operation === undefined || operation.stage !== "controlling") {
    return { state, effects: [] };
  }
  const { request } = operation;
  if (!result.ok) {
    const restarts = request.kind === "follow" || request.kind === "elect" || request.kind === "fetch";
    // I9: an ex-leader becomes a follower by itself, and drops its tail then.
    if (result.code === "restart_required" && restarts && !operation.prepared) {
      const next = { ...state, operations: withOperation(state, requestId, request, "preparing", true) };
      return { state: next, effects: [{ kind: "restartFenced", requestId }] };
    }
    return refuse(state, requestId, "postgres", result.message, result.code);
  }
  if (superseded(state, request)) {
    return refuse(state, requestId, "superseded", supersededBy(state));
  }
  switch (request.kind) {
    case "recruit":
      assert(result.report !== undefined, "a fence is answered with a report");
      assert(samePromise(state.durable, request), "I4: nothing is reported before the promise is durable");
      return finish({ ...state, recruitedTerm: request.term, reported: result.report.position }, requestId, {
        kind: "recruited",
        report: signed(state, withSettledRuleset(state, result.report)),
      });
    case "fetch":
    case "elect":
      assert(result.position !== undefined, `${request.kind} is answered with a position`);
      return finish(state, requestId, { kind: "position", position: result.position });
    case "follow":
    case "changeRuleset":
    case "quiesce":
      return finish(state, requestId, {
        kind: "done",
        ...(result.lsn === undefined ? {} : { lsn: result.lsn }),
      });
    default:
      return assertNever(request);
  }
}

function signed({ incarnation }: NodeState, report: FenceReport): FenceReport {
  return incarnation === null ? report : { ...report, incarnation, namesLife: true };
}

/** The candidate has restarted. It may continue only if it still has what it reported. */
function onRechecked(
  state: NodeState,
  requestId: string,
  request: NodeRequest,
  result: ControlResult,
): NodeStep {
  if (!result.ok) {
    return refuse(state, requestId, "postgres", result.message, result.code);
  }
  if (superseded(state, request)) {
    return refuse(state, requestId, "superseded", supersededBy(state));
  }
  assert(result.report !== undefined, "a fence is answered with a report");
  if (state.reported === null || comparePositions(result.report.position, state.reported) < 0) {
    const message = `the log of ${state.id} is no longer what was reported to the coordinator`;
    return refuse(state, requestId, "wrong_state", message);
  }
  return act({ ...state, recruitedTerm: request.term }, requestId, request, true);
}

function supersededBy({ id, promise }: NodeState): string {
  return `${id} has since promised term ${promise?.term}`;
}

function onPrepared(state: NodeState, requestId: string, ok: boolean, message: string): NodeStep {
  const operation = state.operations.get(requestId);
  if (operation === undefined || operation.stage !== "preparing") {
    return { state, effects: [] };
  }
  if (!ok) {
    return refuse(state, requestId, "postgres_down", message);
  }
  if (superseded(state, operation.request)) {
    return refuse(state, requestId, "superseded", supersededBy(state));
  }
  const { request } = operation;
  if (request.kind === "elect" || request.kind === "fetch") {
    const next = { ...state, operations: withOperation(state, requestId, request, "rechecking", true) };
    const command: ControlCommand = { cmd: "fence", term: request.term };
    return { state: next, effects: [{ kind: "control", requestId, command }] };
  }
  return act(state, requestId, request, true);
}

/**
 * A copy may be old, and so may be its rules. A ruleset that names this life was written after it began, and is in
 * force. Else, once it has applied all that was committed at some time since it began, it knows the rules that were in
 * force then: if they name another life, this one must not count yet.
 */
function onApplied(state: NodeState, ruleset: Ruleset | null, fresh: boolean): NodeStep {
  const { id, incarnation, admitted } = state;
  if (admitted || incarnation === null || ruleset === null) {
    return { state, effects: [] };
  }
  const named = memberOf(ruleset, id)?.incarnation === incarnation;
  const counts = named || (fresh && countsUnder(ruleset, id, incarnation));
  return { state, effects: counts ? [{ kind: "admit", incarnation }] : [] };
}

function onAdmitted(state: NodeState, incarnation: string): NodeStep {
  return state.admitted || state.incarnation !== incarnation
    ? { state, effects: [] }
    : followAgain({ ...state, admitted: true });
}

/** The leader that it was last told to follow, if its promise is still for that term. */
function followAgain(state: NodeState): NodeStep {
  const { following, durable, postgres } = state;
  const runs = postgres === "running" || postgres === "starting";
  if (following === null || durable === null || following.term !== durable.term || !runs) {
    return { state, effects: [] };
  }
  const ownRequests = state.ownRequests + 1;
  const request: NodeRequest = { kind: "follow", coordinator: durable.coordinator, ...following };
  return onRequest({ ...state, ownRequests }, `own-${ownRequests}`, request);
}

const leadingStates: ReadonlySet<ExtensionState> = new Set(["candidate", "elected", "leader"]);
const followingStates: ReadonlySet<ExtensionState> = new Set(["starting", "fenced", "follower"]);

/**
 * If a sidecar died between the promise and the fence, Postgres still has an older grant: withdraw it now. A
 * restarted Postgres follows no leader. One that follows is told again: it reconnects only if what it says about
 * itself has changed.
 */
function onAttached(state: NodeState, attached: NodeEvent & { kind: "attached" }): NodeStep {
  const leadsTerm = leadingStates.has(attached.state) ? attached.term : noTerm;
  const known = leadsTerm > state.electedTerm ? { ...state, electedTerm: leadsTerm } : state;
  const least = Math.max(state.durable?.term ?? noTerm, eraFence(state));
  const fences = attached.fenceTerm >= least ? [] : [ownFence(least)];
  const asked = [...state.operations.values()].some(({ request }) => request.kind === "follow");
  const follows = followingStates.has(attached.state) && !asked;
  const next = follows ? followAgain(known) : { state: known, effects: [] };
  return { state: next.state, effects: [...fences, ...next.effects] };
}
