/**
 * A planned leader change. The leader holds new transactions and finishes the running ones, and the next leader
 * catches up. Then follows an ordinary leader change with that candidate. If anything fails before the recruitment,
 * the old leader continues. After it, the rules of an ordinary leader change apply.
 */

import type { Outcome } from "./coordinator-types.ts";
import { harmlessWalBytes } from "./hand-over-readiness.ts";
import { assertNever, formatLsn, type Lsn, type NodeId, type Term } from "./types.ts";

export type PlannedChangeOptions = {
  readonly quiesceTimeoutMs: number;
  readonly catchUpTimeoutMs: number;
  /** What the next leader may have left to replay when the old one is fenced. Absent: anything. */
  readonly mostUnreplayedBytes?: number | undefined;
};

export const defaultPlannedChangeOptions: PlannedChangeOptions = {
  quiesceTimeoutMs: 5_000,
  catchUpTimeoutMs: 5_000,
  mostUnreplayedBytes: harmlessWalBytes,
};

const maxAttempts = 3;

export type PlannedChangeRequest = {
  readonly leader: NodeId;
  readonly term: Term;
  readonly to: NodeId;
  readonly reason: string;
  readonly options: PlannedChangeOptions;
};

export type PlannedChangeState =
  | { readonly kind: "quiescing"; readonly request: PlannedChangeRequest }
  | { readonly kind: "catchingUp"; readonly request: PlannedChangeRequest; readonly target: Lsn }
  | { readonly kind: "changing"; readonly request: PlannedChangeRequest; readonly attempt: number }
  | {
      readonly kind: "finished";
      readonly request: PlannedChangeRequest;
      readonly ok: boolean;
      readonly reason: string;
    };

export type PlannedChangeEvent =
  | { readonly kind: "quiesced"; readonly lsn: Lsn }
  | { readonly kind: "quiesceFailed"; readonly reason: string }
  /** From the status stream of the next leader; `leader` and `term` say which node it follows. */
  | {
      readonly kind: "progress";
      readonly node: NodeId;
      readonly leader: NodeId | null;
      readonly term: Term;
      readonly flushedLsn: Lsn;
      readonly appliedLsn?: Lsn | null | undefined;
    }
  | { readonly kind: "timer" }
  | { readonly kind: "changed"; readonly outcome: Outcome };

export type PlannedChangeEffect =
  | {
      /**
       * Hold new transactions, and answer when the running ones are done. After timeoutMs the leader continues by
       * itself.
       */
      readonly kind: "quiesce";
      readonly node: NodeId;
      readonly term: Term;
      readonly on: boolean;
      readonly timeoutMs: number;
    }
  | { readonly kind: "timer"; readonly afterMs: number }
  /** Begin a leader change with this candidate or none. */
  | { readonly kind: "changeLeader"; readonly candidate: NodeId; readonly reason: string }
  | { readonly kind: "finished"; readonly ok: boolean; readonly reason: string };

export type PlannedChangeStep = {
  readonly state: PlannedChangeState;
  readonly effects: readonly PlannedChangeEffect[];
};

export function beginPlannedChange(request: PlannedChangeRequest): PlannedChangeStep {
  if (request.to === request.leader) {
    return finish(request, false, `${request.to} already leads`, []);
  }
  const { leader, term } = request;
  // The leader must not stay quiesced if this coordinator dies: the bound covers all that comes before the recruitment.
  const timeoutMs = request.options.quiesceTimeoutMs + request.options.catchUpTimeoutMs;
  return {
    state: { kind: "quiescing", request },
    effects: [{ kind: "quiesce", node: leader, term, on: true, timeoutMs }],
  };
}

export function stepPlannedChange(state: PlannedChangeState, event: PlannedChangeEvent): PlannedChangeStep {
  switch (state.kind) {
    case "quiescing":
      if (event.kind === "quiesced") {
        const afterMs = state.request.options.catchUpTimeoutMs;
        return {
          state: { kind: "catchingUp", request: state.request, target: event.lsn },
          effects: [{ kind: "timer", afterMs }],
        };
      }
      return event.kind === "quiesceFailed"
        ? giveUp(state.request, `${state.request.leader} did not quiesce: ${event.reason}`)
        : keep(state);
    case "catchingUp":
      return onCatchUp(state, event);
    case "changing":
      return event.kind === "changed" ? onChanged(state.request, state.attempt, event.outcome) : keep(state);
    case "finished":
      return keep(state);
    default:
      return assertNever(state);
  }
}

function onCatchUp(
  state: Extract<PlannedChangeState, { kind: "catchingUp" }>,
  event: PlannedChangeEvent,
): PlannedChangeStep {
  const { request, target } = state;
  if (event.kind === "timer") {
    return giveUp(
      request,
      `${request.to} did not receive and replay the log up to ${formatLsn(target)} in time`,
    );
  }
  const caughtUp =
    event.kind === "progress" &&
    event.node === request.to &&
    event.leader === request.leader &&
    event.term === request.term &&
    event.flushedLsn >= target &&
    target - (event.appliedLsn ?? target) <= (request.options.mostUnreplayedBytes ?? Infinity);
  return caughtUp ? change(request, 1) : keep(state);
}

function change(request: PlannedChangeRequest, attempt: number): PlannedChangeStep {
  const { to: candidate, reason } = request;
  return {
    state: { kind: "changing", request, attempt },
    effects: [{ kind: "changeLeader", candidate, reason }],
  };
}

function onChanged(request: PlannedChangeRequest, attempt: number, outcome: Outcome): PlannedChangeStep {
  switch (outcome.kind) {
    case "established":
      return finish(
        request,
        outcome.leader === request.to,
        `${outcome.leader} leads term ${outcome.term}`,
        [],
      );
    case "failed":
      if ((outcome.logGrew || outcome.avoidsSource) && attempt < maxAttempts) {
        return change(request, attempt + 1);
      }
      // If the leader was recruited, it is fenced and refuses this. Otherwise it continues.
      return giveUp(request, outcome.reason);
    default:
      return assertNever(outcome);
  }
}

function keep(state: PlannedChangeState): PlannedChangeStep {
  return { state, effects: [] };
}

function giveUp(request: PlannedChangeRequest, reason: string): PlannedChangeStep {
  const { leader, term } = request;
  return finish(request, false, reason, [
    { kind: "quiesce", node: leader, term, on: false, timeoutMs: request.options.quiesceTimeoutMs },
  ]);
}

function finish(
  request: PlannedChangeRequest,
  ok: boolean,
  reason: string,
  before: readonly PlannedChangeEffect[],
): PlannedChangeStep {
  return {
    state: { kind: "finished", request, ok, reason },
    effects: [...before, { kind: "finished", ok, reason }],
  };
}
