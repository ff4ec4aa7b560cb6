/** May a request that isn't of the protocol (stop, restart, put aside …) still do what was meant when it was sent? */

import type { NodeState } from "./node-types.ts";
import type { Term } from "./types.ts";

export type ControlFor = {
  /** Of the leader for whose sake it is asked; absent: an operator asks. */
  readonly term?: Term;
  /** The life of the node that was looked at; absent: whichever is there. */
  readonly incarnation?: string;
};

/** Null when it may. A late request must not hit what has come since. */
export function controlProblem(
  { id, promise, incarnation }: Pick<NodeState, "id" | "promise" | "incarnation">,
  asked: ControlFor,
): { readonly code: string; readonly message: string } | null {
  if (asked.term !== undefined && promise !== null && asked.term < promise.term) {
    return {
      code: "stale_term",
      message: `the request is for the leader of term ${asked.term}, but ${id} obeys term ${promise.term}`,
    };
  }
  return asked.incarnation === undefined || asked.incarnation === incarnation
    ? null
    : { code: "other_life", message: `${id} no longer has the data that the request is about` };
}
