/** The policy standby-region, and who may promote a region. The simulator tests what follows. */
import t from "tap";
import {
  type CohortNode,
  compilePolicy,
  explainRuleset,
  findPolicy,
  formatExplanation,
  formatRule,
  nodeId,
  type Policy,
  planEra,
  proposeEra,
  type Remnant,
  type Ruleset,
  rankOf,
} from "../src/index.ts";

const nodes: CohortNode[] = ["us", "us", "us", "eu", "eu", "eu"].map((region, at) => ({
  id: nodeId(`n${at + 1}`),
  zone: `${region}-${at % 3}`,
  region,
  incarnation: `life${at + 1}`,
}));

const compile = (options: Record<string, unknown>, name = "standby-region", those = nodes) =>
  compilePolicy({ policy: findPolicy(name) as Policy, nodes: those, options, version: 3 });

function rules(options: Record<string, unknown>, name?: string): Ruleset {
  const compiled = compile(options, name);
  if (!compiled.ok) {
    throw new Error(JSON.stringify(compiled.refusals));
  }
  return compiled.ruleset;
}

const [usual, sync] = [rules({ primary: "us" }), rules({ primary: "us", sync: "true" })];

t.test("only the primary region leads", async (test) => {
  const texts = ({ leaders }: Ruleset) => [...leaders].map(([id, rule]) => `${id}=${formatRule(rule)}`);
  test.same(texts(usual), ["n1=2(n1,n2,n3)", "n2=2(n1,n2,n3)", "n3=2(n1,n2,n3)"]);
  test.equal(texts(sync)[0], "n1=2(2(n4,n5,n6),2(n1,n2,n3))");
  test.ok(rankOf("eu-0", [usual], []) > rankOf("us-2", [usual], []), "its orchestrators act first");
  for (const wrong of [
    {},
    { primary: "asia" },
    { primary: "us", synch: true },
    { primary: "us", sync: "yes" },
  ]) {
    test.equal(compile(wrong).ok, false, JSON.stringify(wrong));
  }
  test.equal(
    compile({ primary: "us", sync: true }, undefined, nodes.slice(0, 3)).ok,
    false,
    "sync needs a standby",
  );
});

t.test("the loss of each region is explained", async (test) => {
  const text = (ruleset: Ruleset): string => formatExplanation(explainRuleset(ruleset)).join("\n");
  test.match(text(usual), /without region eu: n1, n2, n3 could write; a leader can be elected\n/);
  test.match(text(usual), /without region us: no node could write.*\n.*promote eu" goes on, and may lose/);
  test.match(
    text(sync),
    /without region eu: no node could write.*\n.*promote us" goes on, and loses nothing/,
  );
  test.match(text(rules({}, "cross-region")), /WARNING the loss of region eu can stop all writes/);
});

const well = { aside: [], commits: false, promisedTerm: 7 };
const kinds = {
  r: { ...well, kind: "ready" },
  L: { ...well, kind: "ready", commits: true },
  h: { ...well, kind: "ready", hears: nodeId("n1") },
  d: { ...well, kind: "down" },
  s: { ...well, kind: "down", isStopped: true },
  "-": { kind: "silent" },
  a: { kind: "alive", address: "db:5434" },
} as const;

const seen = (letters: string): Remnant[] =>
  nodes.map(({ id, incarnation = null }, at) => ({
    id,
    incarnation,
    ...kinds[letters[at] as keyof typeof kinds],
  }));

t.test("a promotion needs a majority of the region, and no way without it", async (test) => {
  for (const [ruleset, letters, region, expected] of [
    [usual, "---rrr", "eu", { survivors: ["n4", "n5", "n6"], lost: ["n1", "n2", "n3"], isLossless: false }],
    [sync, "---rr-", "eu", { lost: ["n1", "n2", "n3", "n6"], isLossless: true }],
    [sync, "rrr---", "us", { survivors: ["n1", "n2", "n3"], isLossless: true }],
    [usual, "r--rrr", "eu", { survivors: ["n1", "n4", "n5", "n6"] }],
    [usual, "sssrrr", "eu", { lost: ["n1", "n2", "n3"] }],
    [usual, "ad-rrr", "eu", { lost: ["n1", "n2", "n3"] }],
    [usual, "Lrrrrr", "eu", { kind: "whole" }],
    [usual, "dd-rrr", "eu", { kind: "whole" }],
    [usual, "---rrh", "eu", { reason: /n6 still streams from it/ }],
    [usual, "---r--", "eu", { reason: /needs a majority of n4, n5, n6/ }],
    [usual, "---rrd", "eu", { reason: /n6 has data/ }],
  ] as const) {
    test.match(planEra([ruleset], seen(letters), region), expected, `${letters} ${region}`);
  }
  test.match(planEra([rules({}, "majority")], seen("---rrr"), "eu"), {
    reason: /only the policy standby-region/,
  });
});

t.test(
  "both regions were promoted, and the higher era has lost a founder before it had a leader",
  async (test) => {
    const propose = (region: string, founders: CohortNode[], highestTerm: number) =>
      proposeEra({ rulesets: [sync], nodes: seen("rrrrrr"), region, founders, highestTerm });
    const served = propose("us", nodes.slice(0, 3), 0);
    const stuck = propose("eu", nodes.slice(4), served.term);
    const after = (letters: string): Remnant[] =>
      seen(letters).map((node, at) => {
        const promisedTerm = at < 3 ? served.term + 1 : 7;
        const data = at === 4 && { kind: "empty" as const, incarnation: null };
        return "commits" in node ? { ...node, era: stuck, promisedTerm, ...data } : node;
      });
    const plan = (letters: string, region?: string) => planEra([served.first], after(letters), region);
    test.match(plan("rrrrrr", "eu"), { reason: /run "quorate region promote us"/ });
    test.hasStrict(plan("rrrrrr", "us"), { survivors: ["n1", "n2", "n3"], empty: ["n4", "n5", "n6"] });
    test.hasStrict(plan("rrrrrr"), { survivors: ["n6"], isLossless: false });
    test.hasStrict(plan("rrrrr-"), { empty: ["n4", "n5"] }, "the data of n4 is two eras old");
    test.hasStrict(plan("---rr-"), { survivors: ["n4"] }, "but counts if it is the last");
    const done = after("rrrrrd").map((node) => ({ ...node, era: { ...stuck, stage: "done" as const } }));
    test.match(planEra([served.first], done, "us"), { kind: "refused" }, "a finished era isn't given up");
  },
);

t.test("an era that can't get all its founders is replaced by a higher one", async (test) => {
  const propose = (those: Remnant[], region: string, founders: CohortNode[]) =>
    proposeEra({ rulesets: [sync], nodes: those, region, founders });
  const era = propose(seen("---rrr"), "eu", nodes.slice(3));
  test.same(era.givenUp, ["life1", "life2", "life3"]);
  test.not(era.term, propose(seen("rrr---"), "us", nodes.slice(0, 3)).term, "regions share no number");
  const storing = (letters: string) =>
    seen(letters).map((node) => ("commits" in node ? { ...node, era } : node));
  test.match(planEra([sync], storing("---rrr"), "eu"), { kind: "begun" });
  test.match(planEra([sync], storing("---rr-"), "eu"), { kind: "possible", isLossless: true });
  test.ok(propose(storing("---rr-"), "eu", nodes.slice(3, 5)).term > era.term);
});
