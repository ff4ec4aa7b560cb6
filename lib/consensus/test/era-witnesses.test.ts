/** The plan for a quorum whose elections keep failing. The simulator's stuck-world.ts has the races. */
import t from "tap";
import { type FencedLog, failedElections, whyNotNewest } from "../src/era-witnesses.ts";
import {
  type Era,
  lsn,
  nodeId,
  parseRuleset,
  planEra,
  proposeEra,
  type Remnant,
  type Ruleset,
  term,
} from "../src/index.ts";

function majority(version: number, ids: readonly string[]): Ruleset {
  const rule = `${Math.floor(ids.length / 2) + 1}(${ids.join()})`;
  const cohort = ids.map((id) => ({ id, zone: id, incarnation: "life" }));
  const leaders = Object.fromEntries(ids.map((id) => [id, rule]));
  const parsed = parseRuleset(JSON.stringify({ version, name: "majority", cohort, leaders }));
  if (!parsed.ok) {
    throw new Error(JSON.stringify(parsed.refusals));
  }
  return parsed.ruleset;
}

const rules = majority(3, ["n1", "n2", "n3"]);
const at = (ofTerm: number, end: number) => ({ term: term(ofTerm), lsn: lsn(end) });
const silent = (id: string): Remnant => ({ id: nodeId(id), kind: "silent" });

function ready(id: string, more: object = {}): Remnant {
  const usual = { kind: "ready", incarnation: "life", aside: [], commits: false } as const;
  return { id: nodeId(id), ...usual, ledTerm: 4, promisedTerm: 9, position: at(4, 100), ...more };
}

const era: Era = proposeEra({
  rulesets: [rules],
  nodes: [ready("n1"), ready("n2"), ready("n3")],
  founders: rules.cohort.slice(0, 1),
  witnesses: [nodeId("n2"), nodeId("n3")],
});
const chosen: Era = { ...era, stage: "chosen" };

t.test("elections are failing from the second failure on", async (test) => {
  const after = (promisedTerm: number, ledTerm?: number) => failedElections([{ promisedTerm, ledTerm }]);
  test.same([after(4, 4), after(6, 4), after(7, 4), after(15, 4)], [0, 0, 2, 10]);
  test.equal(
    failedElections([{ promisedTerm: 9, ledTerm: 4, isAboutToLead: true }]),
    0,
    "unless one succeeds",
  );
  test.equal(after(9), 0, "not before the first leader");
  test.equal(after(era.term + 1, 4), 0, "and not because an era has begun");
  test.equal(after(era.term + 4, 4), 3, "but within it");
});

for (const [name, nodes, expected] of [
  [
    "the newest log goes on",
    [
      ready("n1", { position: null }),
      ready("n2", { position: at(4, 300) }),
      ready("n3", { position: at(8, 200) }),
    ],
    { survivors: ["n3"], witnesses: ["n1", "n2"], empty: ["n1", "n2"], lost: [], isLossless: true },
  ],
  [
    "a quorum is enough",
    [ready("n1"), ready("n2"), silent("n3")],
    { survivors: ["n1"], witnesses: ["n2"], lost: ["n3"], isLossless: true },
  ],
  [
    "a node that can't start is no witness",
    [ready("n1", { kind: "down" }), ready("n2"), ready("n3")],
    { survivors: ["n2"], witnesses: ["n3"], empty: ["n1", "n3"], isLossless: true },
  ],
  [
    "nor is another incarnation",
    [ready("n1", { incarnation: "other", position: at(9, 900) }), ready("n2"), ready("n3")],
    { survivors: ["n2"], witnesses: ["n3"] },
  ],
  ["less than a quorum may lose commits", [ready("n1"), silent("n2"), silent("n3")], { isLossless: false }],
  ["an ordinary failover", ["n1", "n2", "n3"].map((id) => ready(id, { promisedTerm: 5 })), { kind: "whole" }],
  ["a leader", [ready("n1", { commits: true }), ready("n2"), ready("n3")], { kind: "whole" }],
  [
    "a witness that is ahead takes the founder's place",
    [ready("n1", { era }), ready("n2", { era, position: at(4, 200) }), ready("n3", { era })],
    { survivors: ["n2"], witnesses: ["n1", "n3"], isLossless: true },
  ],
  [
    "a founder that has fallen silent may have led",
    [silent("n1"), ready("n2", { era }), ready("n3", { era })],
    { survivors: ["n2", "n3"], isLossless: false },
  ],
  [
    "among equal logs, a fit node goes on",
    [ready("n1", { isUnfit: true }), ready("n2"), ready("n3")],
    { survivors: ["n2"] },
  ],
  [
    "a founder gets some attempts",
    [
      ready("n1", { era: chosen, promisedTerm: era.term + 1 }),
      ready("n2", { era: chosen }),
      ready("n3", { era: chosen }),
    ],
    { kind: "begun" },
  ],
  [
    "and is replaced if it can't begin a term",
    [
      ready("n1", { era: chosen, promisedTerm: era.term + 3 }),
      ready("n2", { era: chosen }),
      ready("n3", { era: chosen }),
    ],
    { survivors: ["n2"], witnesses: ["n1", "n3"], isLossless: true },
  ],
  [
    "also if it has a longer log than a quorum",
    [
      ready("n1", { era: chosen, promisedTerm: era.term + 3, position: at(4, 200) }),
      ready("n2", { era: chosen, position: at(4, 50) }),
      ready("n3", { era: chosen }),
    ],
    { survivors: ["n3"], witnesses: ["n1", "n2"], isLossless: true },
  ],
  [
    "but not if it has begun a term",
    [
      ready("n1", { era: chosen, promisedTerm: era.term + 3, position: at(era.term + 1, 200) }),
      ready("n2", { era: chosen }),
      ready("n3", { era: chosen }),
    ],
    { survivors: ["n1"], isLossless: true },
  ],
] as const) {
  t.test(name, async (test) => {
    test.has(planEra([rules], nodes), expected);
  });
}

t.test("after a founder has failed, each node with the same log gets its turn", async (test) => {
  const after = (failed: number) => {
    const nodes = ["n1", "n2", "n3"];
    const founders = rules.cohort.slice(failed, failed + 1);
    const witnesses = nodes.filter((_, at) => at !== failed).map(nodeId);
    const proposed = proposeEra({
      rulesets: [rules],
      nodes: nodes.map((id) => ready(id)),
      founders,
      witnesses,
    });
    const stuck = { era: { ...proposed, stage: "chosen" } };
    const seen = nodes.map((id, at) =>
      ready(id, { ...stuck, promisedTerm: proposed.term + (at === failed ? 3 : 0) }),
    );
    const plan = planEra([rules], seen);
    return plan.kind === "possible" ? plan.survivors.join() : plan.kind;
  };
  test.same([after(0), after(1), after(2)], ["n2", "n3", "n1"]);
});

t.test("a founder that has begun to lead just as it was replaced goes on alone", async (test) => {
  const nodes = ["n1", "n2", "n3"].map((id) => ready(id, { era: chosen }));
  const witnesses = [nodeId("n1"), nodeId("n3")];
  const next = proposeEra({ rulesets: [rules], nodes, founders: rules.cohort.slice(1, 2), witnesses });
  const lives = { era: { ...next, givenUp: ["life"] } };
  const led = { promisedTerm: era.term + 3, ledTerm: era.term + 3, position: at(era.term + 3, 200) };
  const seen = [ready("n1", { ...lives, ...led }), ready("n2", lives), ready("n3", lives)];
  test.match(planEra([era.first], seen), {
    survivors: { length: 1, 0: "n1" },
    witnesses: ["n2", "n3"],
    isLossless: true,
  });
});

t.test("the founder must cover the fenced logs of a quorum", async (test) => {
  const log = (id: string, more: object = {}): FencedLog => ({
    id: nodeId(id),
    incarnation: "life",
    era,
    position: at(4, 100),
    rulesets: [rules],
    ...more,
  });
  test.equal(whyNotNewest(era, [log("n3"), log("n2", { position: at(3, 500) }), log("n1")]), null);
  test.match(
    whyNotNewest(era, [log("n1"), log("n2", { position: at(4, 101) }), log("n3", { position: at(4, 101) })]),
    /n2 has a newer/,
  );
  const withTail = (position: object) => whyNotNewest(era, [log("n1"), log("n2", { position }), log("n3")]);
  test.equal(withTail(at(4, 101)), null, "what only one node of three has was never committed");
  test.match(
    whyNotNewest(era, [log("n1"), log("n2", { position: at(4, 101) }), log("n3", { incarnation: "copy" })]),
    /n2 has a newer/,
    "unless the third has lost its disk since",
  );
  test.match(withTail(at(era.term + 1, 101)), /n2 has a newer/, "unless that node has led alone");
  test.match(whyNotNewest(era, [log("n1"), log("n2"), log("n3", { era: undefined })]), /no answer from n3/);
  const moved = [rules, majority(4, ["n1", "n4", "n5"])];
  test.match(
    whyNotNewest(era, [log("n1", { rulesets: moved }), log("n2"), log("n3")]),
    /no quorum of the latest/,
  );
});
