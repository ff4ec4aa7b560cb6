import { parsePolicy } from "@quorate/config/policy-text.ts";
import { builtInPolicies } from "@quorate/consensus";
import t from "tap";
import { inheritedGoal } from "../../src/cluster/cohort-changes.ts";

t.test(
  "a restored cluster takes its original's policy when it has as many nodes, and they fit",
  async (t) => {
    const after = (zones: string, present = "majority") => {
      const nodes = [...zones].map((zone, at) => ({ id: `n${at + 1}`, zone, region: "local" }));
      const inherited = { name: "cross-zone", options: {}, nodes: 3 };
      return inheritedGoal(inherited, { ...parsePolicy(present), nodes }, "n1", builtInPolicies)?.policy.name;
    };
    t.equal(after("abc"), "cross-zone");
    t.equal(after("ab"), undefined, "a node is still to come");
    t.equal(after("aaa"), undefined, "the nodes don't fit");
    t.equal(after("abc", "two-zones"), undefined, "an operator has chosen");
  },
);
