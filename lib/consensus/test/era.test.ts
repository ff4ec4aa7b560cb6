import t from "tap";
import {
  isOfLaterEra,
  judge,
  lsn,
  nextEra,
  nodeId,
  outranks,
  parseRuleset,
  planEra,
  proposeEra,
  type Remnant,
  type Report,
  type Ruleset,
  term,
  withinEra,
} from "../src/index.ts";

function majority(version: number, count: number): Ruleset {
  const ids = Array.from({ length: count }, (_, at) => `n${at + 1}`);
  const rule = count === 1 ? "n1" : `${Math.floor(count / 2) + 1}(${ids.join()})`;
  const cohort = ids.map((id) => ({ id, zone: id, incarnation: "life" }));
  const leaders = Object.fromEntries(ids.map((id) => [id, rule]));
  const parsed = parseRuleset(JSON.stringify({ version, name: "majority", cohort, leaders }));
  if (!parsed.ok) {
    throw new Error(JSON.stringify(parsed.refusals));
  }
  return parsed.ruleset;
}

const well = { incarnation: "life", aside: [], commits: false, promisedTerm: 7 };
const kinds = {
  ready: { ...well, kind: "ready" },
  leader: { ...well, kind: "ready", commits: true },
  other: { ...well, kind: "ready", incarnation: "other" },
  down: { ...well, kind: "down" },
  empty: { ...well, kind: "empty", incarnation: null },
  aside: { ...well, kind: "empty", incarnation: null, aside: ["life"] },
  silent: { kind: "silent" },
  alive: { kind: "alive", address: "db:5434" },
} as const;

for (const [names, expected] of [
  [["ready", "silent", "silent"], { survivors: ["n1"], lost: ["n2", "n3"], isLossless: false }],
  [["ready", "silent"], { lost: ["n2"], isLossless: true }],
  [["ready", "empty", "silent"], { empty: ["n2"], lost: ["n3"], isLossless: false }],
  [["other", "silent"], { survivors: ["n1"], isLossless: false }],
  [["ready", "ready", "silent", "silent", "silent"], { survivors: ["n1", "n2"] }],
  [["leader", "ready", "silent"], { reason: /n1 leads/ }],
  [["ready", "down", "silent"], { reason: /are a quorum/ }],
  [["ready", "aside", "silent"], { reason: /put aside/ }],
  [["ready", "alive", "silent"], { reason: /n2 isn't gone/ }],
  [["ready", "down", "silent", "silent", "silent"], { reason: /n2 has data/ }],
  [["empty", "silent", "silent"], { reason: /Restore a backup/ }],
] as const) {
  t.test(names.join(" "), async (test) => {
    const nodes = names.map((name, at): Remnant => ({ id: nodeId(`n${at + 1}`), ...kinds[name] }));
    test.match(planEra([majority(3, nodes.length)], nodes), expected);
  });
}

t.test("an election of the era ignores older rulesets, and only those", async (test) => {
  const [id, first] = [nodeId("n1"), majority(nextEra(4), 1)];
  const position = { term: term(7), lsn: lsn(100) };
  const report: Report = {
    node: id,
    position,
    commitLsn: lsn(90),
    incarnation: "life",
    ruleset: majority(3, 3),
    tailRulesets: [majority(4, 4)],
  };
  const elects = (each: Report): boolean => judge({ reports: new Map([[id, each]]) }).ok;
  test.equal(elects(withinEra(report, undefined)), false);
  test.equal(elects(withinEra(report, first)), true);
  test.equal(elects(withinEra({ ...report, tailRulesets: [majority(first.version + 1, 2)] }, first)), false);
});

t.test("two recoveries never get the same era", async (test) => {
  const propose = (count: number, ids: readonly string[], highestTerm = 0) => {
    const rules = majority(3, count);
    const founders = rules.cohort.filter(({ id }) => ids.includes(id));
    return proposeEra({ rulesets: [rules], nodes: [], founders, highestTerm });
  };
  const alone = (count: number, at: number, highestTerm = 0) =>
    propose(count, [`n${at + 1}`], highestTerm).term;
  const terms = [0, 1, 2, 3, 4].flatMap((at) => [alone(5, at), alone(5, at, 500_001)]);
  test.equal(new Set(terms).size, 10, "also if only one of them has seen an earlier era");
  test.equal(alone(3, 2), alone(5, 2), "whichever members a node remembers");
  const [lower, higher] = [propose(5, ["n1", "n2"]), propose(5, ["n2", "n3"])];
  test.equal(outranks(higher, { ...lower, stage: "done" }), false, "a shared founder takes only one");
  test.equal(outranks({ ...higher, knownTerm: lower.term }, lower), true, "unless the other knows of it");
  test.equal(outranks({ ...higher, stage: "chosen" }, lower), true);
});

t.test("an era begins far above all that is known", async (test) => {
  test.same([7, 99_999, 100_001].map(nextEra), [100_000, 200_000, 200_000]);
  test.same([isOfLaterEra(100_001, 7), isOfLaterEra(100_001, 99_990)], [true, false]);
});
