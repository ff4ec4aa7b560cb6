/** Which requests a node refuses, and how a coordinator hears that. */
import { eraProblem } from "./era.ts";
import { samePromise } from "./node-rewrite.ts";
import type { NodeRefusal, NodeRefusalCode, NodeRequest, NodeState } from "./node-types.ts";
import { assertNever, type CoordinatorId, noTerm, type Term } from "./types.ts";

/** Null when the request may proceed; else why it is refused. Terms are the only authority. */
export function refusalFor(state: NodeState, request: NodeRequest): NodeRefusal | null {
  const { promise, incarnation } = state;
  const refuse = (code: NodeRefusalCode, message: string): NodeRefusal => ({
    code,
    message,
    promised: promise,
    incarnation,
  });
  // I4: a promise is never lowered.
  if (promise !== null && request.term < promise.term) {
    return refuse(
      "stale_term",
      `term ${request.term} is below term ${promise.term}, which ${state.id} obeys`,
    );
  }
  const ofEra = eraProblem(state, request.term);
  if (ofEra !== null) {
    return refuse("other_era", ofEra);
  }
  const sameTerm = promise !== null && request.term === promise.term;
  switch (request.kind) {
    case "recruit":
      if (request.term === noTerm) {
        return refuse("stale_term", "term 0 can't be promised");
      }
      if (sameTerm && promise.coordinator !== request.coordinator) {
        return refuse(
          "promised_to_another",
          `${state.id} gave term ${promise.term} to ${promise.coordinator}`,
        );
      }
      return state.postgres === "absent" || state.postgres === "cloning"
        ? refuse("no_data", `${state.id} has no data, so it can't report a log`)
        : null;
    case "fetch":
    case "elect":
      // A position was validated for exactly this promise: an unrecruited node must not be told to lead.
      if (!samePromise(state.promise, request) || state.recruitedTerm !== request.term) {
        return refuse(
          "not_recruited",
          `${state.id} was not recruited by ${request.coordinator} for term ${request.term}`,
        );
      }
      // I1: one node is told to lead a term, once.
      if (
        request.kind === "elect" &&
        (state.electedTerm >= request.term || (state.reported?.term ?? noTerm) >= request.term)
      ) {
        return refuse("already_elected", `${state.id} was already told to begin term ${request.term}`);
      }
      return null;
    case "follow":
      // From any coordinator: the term determines its leader, and the connection itself checks the leader's timeline.
      if (request.leader === state.id) {
        return refuse("wrong_state", `${state.id} can't follow itself`);
      }
      return sameTerm && state.electedTerm === request.term
        ? refuse("wrong_state", `${state.id} was told to lead term ${request.term}`)
        : null;
    case "changeRuleset":
    case "quiesce":
      return sameTerm && state.electedTerm === request.term
        ? null
        : refuse("wrong_state", `${state.id} was not told to lead term ${request.term}`);
    default:
      return assertNever(request);
  }
}

/** As a coordinator hears it. When Postgres refused, its code says more than ours. */
export function refusalToTell({ code, message, controlCode, promised, incarnation }: NodeRefusal): {
  readonly code: string;
  readonly message: string;
  readonly promisedTerm: Term;
  readonly promisedTo: CoordinatorId | null;
  readonly incarnation: string | null;
} {
  return {
    code: controlCode ?? code,
    message,
    promisedTerm: promised?.term ?? noTerm,
    promisedTo: promised?.coordinator ?? null,
    incarnation,
  };
}

/** Null when this node may make the first data of a new cluster. */
export function bootstrapProblem({
  postgres,
  promise,
}: Pick<NodeState, "postgres" | "promise">): { readonly code: string; readonly message: string } | null {
  if (postgres !== "absent") {
    return {
      code: "has_data",
      message: "this node already has data: a new cluster needs an empty node",
    };
  }
  return promise === null || promise.term === noTerm
    ? null
    : {
        code: "not_new",
        message: "this node belonged to a cluster and has lost its data: let it follow the leader instead",
      };
}
