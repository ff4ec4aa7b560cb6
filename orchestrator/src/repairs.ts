/**
 * Repairs of one node, and of a change of the cohort that stands still. Each call does one step. The next observation
 * decides the next step, here or in another orchestrator.
 *
 * A node that has promised a higher term than the leader's may have newer data, so nothing is done to its data until a
 * leader of a still higher term exists. Each request names the leader's term and the node's incarnation, and the node
 * refuses it if either has changed. Followers that stream without progress are restarted one after the other, and a node
 * that doesn't follow is told to, more and more rarely if that doesn't help.
 */
import { assertNever } from "@quorate/common";
import {
  type CohortGoal,
  type Decision,
  goalOfIntent,
  goalOfRepair,
  nextCohortStep,
  type Observation,
  type Policy,
} from "@quorate/consensus";
import {
  control,
  describeStep,
  follow,
  isAction,
  performStep,
  type StepTools,
} from "@quorate/proto/coordination/cohort-steps.ts";

export type Repair = Extract<Decision, { kind: "repair" }>;

export type RepairResult = {
  /** What was done, in words; undefined when there was nothing to do yet. */
  readonly did: string | undefined;
  readonly problem: string | undefined;
};

export async function repair(
  decision: Repair,
  observation: Observation,
  policies: readonly Policy[],
  tools: StepTools,
): Promise<RepairResult> {
  const { node, leader, action } = decision;
  const leading = observation.nodes.get(leader)?.view;
  if (leading === null || leading === undefined) {
    return { did: undefined, problem: `${leader} can't be seen any more` };
  }
  // The request names what was seen, so that a late one doesn't hit a later term or incarnation.
  const incarnation = observation.nodes.get(node)?.view?.incarnation;
  const seen = { term: leading.term, ...(typeof incarnation === "string" ? { incarnation } : {}) };
  switch (action) {
    case "follow":
    case "create": {
      const problem = await follow(tools, {
        node,
        leader,
        term: leading.term,
        member: decision.member,
      });
      return { did: `told ${node} to follow ${leader}`, problem };
    }
    case "suspend":
    case "wake":
      return {
        did: `told ${node} to ${action}`,
        problem: await control(tools, node, action, { term: leading.promisedTerm }),
      };
    case "restart":
      return { did: `restarted Postgres of ${node}`, problem: await control(tools, node, "restart", seen) };
    case "discard":
      return { did: `put the data of ${node} aside`, problem: await control(tools, node, "discard", seen) };
    case "remake":
      return {
        did: `put the outdated data of ${node} aside`,
        problem: await control(tools, node, "remake", seen),
      };
    case "check":
      return {
        did: `told ${node} to check its pages`,
        problem: await control(tools, node, "check", { ...seen, finding: decision.finding }),
      };
    case "rebuild":
      return {
        did: `put the data of ${node} aside, to copy it again`,
        problem: await control(tools, node, "rebuild", seen),
      };
    case "replace":
    case "finish": {
      const { ruleset } = leading;
      if (ruleset === null) {
        return { did: undefined, problem: `${leader} reports no ruleset` };
      }
      const goal = action === "replace" ? goalOfRepair(ruleset, policies) : goalOfIntent(ruleset, policies);
      if (goal === null) {
        return {
          did: undefined,
          problem: `policy ${ruleset.intent?.policy ?? ruleset.name} isn't known here`,
        };
      }
      return step(goal, observation, tools);
    }
    default:
      return assertNever(action);
  }
}

async function step(goal: CohortGoal, observation: Observation, tools: StepTools): Promise<RepairResult> {
  const next = nextCohortStep(goal, observation);
  if (isAction(next)) {
    return { did: describeStep(next), problem: await performStep(next, tools) };
  }
  return { did: undefined, problem: next.kind === "refused" ? next.reason : undefined };
}
