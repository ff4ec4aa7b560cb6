/**
 * A node's part in scale to zero (docs/internals/decisions.md#0029-suspension-is-a-stopped-postgres). Within one term a node only goes forward: awake, suspended,
 * waking. The next promise ends all of it. So a late request can't undo a wake. Nothing here is safety: to the
 * protocol, a suspended node is one whose Postgres is down.
 */
import type { Term } from "./types.ts";

/** Kept over a restart. */
export type SleepMark = { readonly term: Term; readonly phase: "suspended" | "waking" };

export function sleepOf(mark: SleepMark | null, promisedTerm: Term): SleepMark["phase"] | undefined {
  return mark?.term === promisedTerm ? mark.phase : undefined;
}

/** Null if the node may be suspended in this term. */
export function suspendProblem(mark: SleepMark | null, promisedTerm: Term, term: Term): string | null {
  if (term !== promisedTerm) {
    return `the request is for term ${term}, but this node obeys term ${promisedTerm}`;
  }
  return sleepOf(mark, promisedTerm) === "waking" ? `this node was already woken in term ${term}` : null;
}

/** The same mark if there is nothing to do. */
export function woken<Mark extends SleepMark>(mark: Mark | null): Mark | null {
  return mark?.phase === "suspended" ? { ...mark, phase: "waking" } : mark;
}
