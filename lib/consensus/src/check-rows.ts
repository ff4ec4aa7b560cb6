/** Failed checks in the failure table. Nothing is repaired for them: each names what a person must do. */

import { type Checked, describeCheck, failedChecks } from "./checks.ts";
import type { NodeFacts, RepairRow } from "./detector-types.ts";

/** The end of a reason; empty if none has failed. */
export function butChecksFail(node: Checked | undefined): string {
  const failed = failedChecks(node);
  return failed.length === 0 ? "" : `, but fails a check (${failed.map(describeCheck).join("; ")})`;
}

export const nodeCheckFailed: RepairRow<NodeFacts> = {
  name: "node_check_failed",
  situation: "a node streams, but one of its checks fails",
  decision: "nothing",
  patience: "",
  look: ({ leader, node, view }) =>
    failedChecks(view).length === 0
      ? null
      : { reason: `${node.id} follows ${leader.id}${butChecksFail(view)}` },
};
