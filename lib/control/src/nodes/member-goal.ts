/** Pure: the goal of the cohort after a change of its members or its policy. */

import type { ChosenPolicy } from "@quorate/config/policy-text.ts";
import {
  type CohortGoal,
  type CohortNode,
  goalOfRepair,
  nodeId,
  type Policy,
  type Ruleset,
} from "@quorate/consensus";
import { addressProperties } from "@quorate/proto/coordination/addresses.ts";
import type { ClusterNode } from "../deployment/deployment.ts";
import type { MemberChange } from "../deployment/provider.ts";
import { bad, cliErrors } from "../error-codes.ts";

export type GoalInput = Pick<MemberChange, "add" | "remove"> & {
  /** Absent: those of the ruleset. Other nodes may join while a command runs. */
  readonly nodes: readonly ClusterNode[] | undefined;
  /** Absent: that of the ruleset, which must be one of `known`. */
  readonly policy: ChosenPolicy | undefined;
  readonly known: readonly Policy[];
};

export const cohortNodeOf = ({ id, zone, region, host, ports }: ClusterNode): CohortNode => ({
  id: nodeId(id),
  zone,
  region,
  properties: addressProperties(host, ports.postgres, ports.grpc),
});

function policyOf(ruleset: Ruleset | undefined, known: readonly Policy[]): CohortGoal {
  if (ruleset === undefined) {
    throw cliErrors.error("no_leader", 'no node reports its ruleset: see "quorate status"');
  }
  const goal = goalOfRepair(ruleset, known);
  if (goal === null) {
    throw bad(`the cluster's policy ${ruleset.name} is your own module: name it with --policy`);
  }
  return goal;
}

/** `ruleset`: the newest one that is known. */
export function memberGoal(input: GoalInput, ruleset: Ruleset | undefined): CohortGoal {
  const { add = [], remove = [] } = input;
  const stays = ({ id }: { id: string }): boolean => ![...add, ...remove].some((node) => node.id === id);
  const { policy, options } = input.policy ?? policyOf(ruleset, input.known);
  const listed = [...(input.nodes ?? []).filter(stays), ...add];
  const inForce = input.nodes === undefined ? (ruleset?.intent?.nodes ?? ruleset?.cohort ?? []) : [];
  return {
    policy,
    options: options as CohortGoal["options"],
    nodes: [...inForce.filter(stays), ...listed.filter(({ observer }) => !observer).map(cohortNodeOf)],
    observers: listed.filter(({ observer }) => observer).map(({ id }) => nodeId(id)),
    leaving: remove.map(({ id }) => nodeId(id)),
  };
}
