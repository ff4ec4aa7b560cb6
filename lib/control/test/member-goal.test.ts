/** The goal of a cohort after a change of its members, whoever lists them. */

import { parsePolicy, rulesetFor } from "@quorate/config/policy-text.ts";
import { builtInPolicies, nodeId } from "@quorate/consensus";
import t from "tap";
import type { ClusterNode } from "../src/deployment/deployment.ts";
import { cohortNodeOf, type GoalInput, memberGoal } from "../src/nodes/member-goal.ts";

const node = (id: string, observer?: true): ClusterNode => ({
  id: nodeId(id),
  zone: id,
  region: "local",
  host: "127.0.0.1",
  ports: { postgres: 1, grpc: 2, http: 3 },
  ...(observer && { observer }),
});

const three = ["n1", "n2", "n3"].map((id) => node(id));
const inForce = rulesetFor("any-n:n=2", three.map(cohortNodeOf), 1);

function goalOf(input: Partial<GoalInput>, ruleset = inForce) {
  const goal = memberGoal({ nodes: undefined, policy: undefined, known: builtInPolicies, ...input }, ruleset);
  return {
    ...goal,
    policy: goal.policy.name,
    options: { ...goal.options },
    nodes: goal.nodes.map(({ id }) => id),
  };
}

t.test("what a change doesn't name stays as the ruleset has it", async (t) => {
  t.strictSame(goalOf({ remove: [node("n2")] }), {
    policy: "any-n",
    options: { n: 2 },
    nodes: ["n1", "n3"],
    observers: [],
    leaving: ["n2"],
  });
  const { policy, options, nodes } = goalOf({ policy: parsePolicy("majority") });
  t.strictSame([policy, options, nodes], ["majority", {}, ["n1", "n2", "n3"]]);
});

t.test("a provider's list comes before the ruleset, and a drain keeps the policy", async (t) => {
  const nodes = [node("n1"), node("n2"), node("n4"), node("w", true)];
  t.strictSame(goalOf({ nodes, add: [node("n4"), node("n5")], remove: [node("n1")] }), {
    policy: "any-n",
    options: { n: 2 },
    nodes: ["n2", "n4", "n5"],
    observers: ["w"],
    leaving: ["n1"],
  });
});

t.test("a policy that the command doesn't know is never replaced by a guess", async (t) => {
  const own = { ...inForce, name: "mine" };
  t.throws(() => goalOf({ remove: [node("n2")] }, own), /policy mine is your own module/);
  t.equal(goalOf({ policy: parsePolicy("majority") }, own).policy, "majority", "but it can be left");
});
