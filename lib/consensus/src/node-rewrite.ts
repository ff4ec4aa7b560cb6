/**
 * A promise that couldn't be written is obeyed anyway, and written again until it is on disk. Otherwise this node
 * would refuse leaders of older terms now, and forget the reason at its next start.
 */

import type { NodeEvent, NodeState, NodeStep, Promised } from "./node-types.ts";

/** Requests with this id have no caller. */
export const rewriteRequestId = "rewrite";

export function samePromise(a: Promised | null, b: Promised): boolean {
  return a !== null && a.term === b.term && a.coordinator === b.coordinator;
}

/** The newest promise, unless it is on disk or on its way there. */
export function onRewrite(state: NodeState): NodeStep {
  const { promise, durable, operations } = state;
  const underWay = state.rewriting || [...operations.values()].some(({ stage }) => stage === "persisting");
  return promise === null || samePromise(durable, promise) || underWay
    ? { state, effects: [] }
    : {
        state: { ...state, rewriting: true },
        effects: [{ kind: "persist", requestId: rewriteRequestId, promise }],
      };
}

export function onRewritten(state: NodeState, { ok, promise }: NodeEvent & { kind: "persisted" }): NodeStep {
  const next = { ...state, rewriting: false };
  const isNews =
    ok && promise !== undefined && (state.durable === null || promise.term >= state.durable.term);
  return { state: isNews ? { ...next, durable: promise } : next, effects: [] };
}
