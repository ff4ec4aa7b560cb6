/** Pure: which node an operator's leader change should choose, and what to say if that node can't lead. */

import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import { type NodeId, type Observation, successors } from "@quorate/consensus";
import { describeCheck, whyUnable } from "@quorate/consensus/checks.ts";
import { cliErrors } from "../error-codes.ts";

export type SuccessorInput = {
  readonly observation: Observation;
  readonly leader: NodeId | undefined;
  /** The operator's choice. */
  readonly to?: string;
  /** How far each node has the log. */
  readonly flushed: ReadonlyMap<NodeId, bigint>;
};

/** The failed check by which this node would be a bad leader, and how to fix it. */
export function unfitness({ nodes }: Observation, id: NodeId): string | undefined {
  const check = whyUnable(nodes.get(id)?.view, "lead");
  return check && `${id} fails a check (${describeCheck(check)}). ${check.mend}`.trim();
}

export function chooseSuccessor(input: SuccessorInput): NodeId {
  const { observation, leader, to, flushed } = input;
  const able = successors(observation, leader, flushed);
  if (to === undefined) {
    const best = able[0];
    if (best !== undefined) {
      return best;
    }
    throw cliErrors.error(
      "leader_change_failed",
      `no other node can lead at the moment: see "quorate status", and start the nodes that are down`,
    );
  }
  if (to === leader) {
    throw orchestratorErrors.error("bad_option", `${to} leads already: nothing to do`);
  }
  const chosen = able.find((id) => id === to);
  if (chosen !== undefined) {
    return chosen;
  }
  const known = [...observation.nodes.keys()].find((id) => id === to);
  const eligible = observation.rulesets.every((ruleset) =>
    [...ruleset.leaders.keys()].some((id) => id === to),
  );
  const choices =
    able.length === 0 ? "no other node can lead at the moment" : `choose one of ${able.join(", ")}`;
  const why =
    known !== undefined && !eligible ? "may not lead under the ruleset in force" : "can't be reached";
  throw cliErrors.error("leader_change_failed", `${to} ${why}: ${choices}`);
}
