/** Seeded bugs of eras and regions. Each takes one guard out of the real sources. */
import { type Mutation, one } from "../mutation.ts";

const era = "lib/consensus/src/era.ts";
const plan = "lib/consensus/src/era-plan.ts";
const node = "lib/consensus/src/node.ts";

/** From this seed on, the worlds are those of stuck-world.ts. */
export const stuckSeeds = 1_000_000_000;

export const stuckBugs: readonly Mutation[] = [
  one(
    "peers-need-sessions",
    "a server that accepts no session refuses the other nodes, too",
    "test-tools/sim/src/postgres.ts",
    'this.refuses === "logins"',
    "this.refuses !== null",
  ),
  one(
    "witnesses-not-compared",
    "a node goes on alone although a witness has a newer log",
    "lib/consensus/src/era-witnesses.ts",
    "position && comparePositions(position, end) <= 0",
    "position",
  ),
  one(
    "witnesses-not-awaited",
    "a node goes on alone before its witnesses are fenced",
    "lib/consensus/src/era-witnesses.ts",
    "if (founder === undefined || fenced.length < wanted.length) {",
    "if (fenced.length < wanted.length) { return null; } if (founder === undefined) {",
  ),
].map((bug) => ({ ...bug, fromSeed: stuckSeeds }));

export const regionBugs: readonly Mutation[] = [
  ...stuckBugs,
  one(
    "high-term-is-enough",
    "a node of the old region takes a term of an era that it doesn't know",
    era,
    "if (isOfLaterEra(asked, Math.max(holder.promisedTerm, era?.term ?? 0))) {",
    "if (asked < 0) {",
  ),
  one(
    "absent-node-keeps-its-data",
    "a node that was ahead and absent follows the new leader",
    era,
    "if (!isFounder(era, holder)) {",
    "if (asked < 0) {",
  ),
  one(
    "old-region-not-fenced",
    "a leader that learns of an era goes on",
    node,
    "runs && eraFence(state) > 0 ?",
    "runs && eraFence(state) < 0 ?",
  ),
  one(
    "chosen-without-all-founders",
    "two promotions at once are both chosen",
    era,
    "cohortIds(era.first).every((id) => isSameEra(era, storedBy(id)))",
    "cohortIds(era.first).some((id) => isSameEra(era, storedBy(id)))",
  ),
  one(
    "proposal-is-enough",
    "a founder of a proposal that has lost takes part in the other one",
    era,
    'era.stage !== "proposed" && asked > era.term',
    "asked > era.term",
  ),
  one(
    "majority-of-founders",
    "an era begins without the founder that has applied most",
    era,
    "ruleset: first.cohort.length === 1 ? first",
    "ruleset: first.cohort.length > 0 ? first",
  ),
  one(
    "regions-share-numbers",
    "two regions that are promoted at once use the same terms",
    plan,
    "eraOfPromotion(highest, Math.max(0,",
    "eraOfPromotion(highest, Math.min(0,",
  ),
  one(
    "minority-of-the-region",
    "one node is enough to promote its region",
    plan,
    "2 * there.length > members.length",
    "there.length > 0",
  ),
  one(
    "histories-mixed",
    "data from before an era helps to found the next one",
    plan,
    "ofOneHistory(seen, { era,",
    "ofOneHistory(seen, { era: undefined,",
  ),
  one(
    "loss-not-told",
    "the asynchronous mode is said to lose nothing",
    plan,
    "[...rulesets, ...unsettled].every(",
    "[...unsettled].every(",
  ),
  {
    ...one(
      "first-ruleset-forgotten",
      "after a crash, a founder asks for the quorum from before its era",
      node,
      "withSettledRuleset(state, result.report)",
      "result.report",
    ),
    fromSeed: 230,
  },
  one(
    "never-copied",
    "the old region keeps its data, and never comes back",
    node,
    "putsDataAside(state, request) ? [reply, aside] : [reply]",
    "[reply]",
  ),
];
