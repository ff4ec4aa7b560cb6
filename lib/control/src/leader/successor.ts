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

/** Why this node is no successor. */
function obstacle({ nodes, rulesets }: Observation, id: NodeId): string {
  const { link, view } = nodes.get(id) ?? {};
  if (link !== undefined && !rulesets.every(({ leaders }) => leaders.has(id))) {
    return `${id} may not lead under the ruleset in force`;
  }
  if (link !== "connected" || !view) {
    return `${id} can't be reached, or its host is too busy to answer in time`;
  }
  return ["running", "starting"].includes(view.postgres)
    ? `the disk or the PostgreSQL of ${id} doesn't respond`
    : `the PostgreSQL of ${id} is ${view.postgres}`;
}

export function chooseSuccessor(input: SuccessorInput): NodeId {
  const { observation, leader, to, flushed } = input;
  const able = successors(observation, leader, flushed);
  if (to === undefined) {
    const best = able[0];
    if (best !== undefined) {
      return best;
    }
    const others = [...observation.nodes.keys()].filter((id) => id !== leader);
    throw cliErrors.error(
      "leader_change_failed",
      `no other node can lead at the moment: ${others.map((id) => obstacle(observation, id)).join(", ") || "there is none"}. See "quorate status"`,
    );
  }
  if (to === leader) {
    throw orchestratorErrors.error("bad_option", `${to} leads already: nothing to do`);
  }
  const chosen = able.find((id) => id === to);
  if (chosen !== undefined) {
    return chosen;
  }
  const choices =
    able.length === 0 ? "no other node can lead at the moment" : `choose one of ${able.join(", ")}`;
  throw cliErrors.error("leader_change_failed", `${obstacle(observation, to as NodeId)}: ${choices}`);
}
