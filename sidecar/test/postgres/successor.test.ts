import { compilePolicy, findPolicy, formatRuleset, nodeId, type Policy } from "@quorate/consensus";
import { member } from "@quorate/lab/samples/statuses.ts";
import t from "tap";
import { hasSuccessor } from "../../src/restart-planner.ts";

t.test("a crashed Postgres waits for a successor only if it led and isn't needed", async (t) => {
  const nodes = ["n1", "n2", "n3"].map((id) => ({ id: nodeId(id), zone: id, region: "" }));
  const compiled = compilePolicy({ policy: findPolicy("majority") as Policy, nodes, version: 1 });
  const ruleset = compiled.ok ? { version: 1, text: formatRuleset(compiled.ruleset) } : null;
  const followers = ["n2", "n3"].map(member);
  t.ok(hasSuccessor({ state: "leader", ruleset, followers }));
  t.notOk(hasSuccessor({ state: "leader", ruleset, followers: followers.slice(1) }));
  t.notOk(hasSuccessor({ state: "follower", ruleset, followers }));
});
