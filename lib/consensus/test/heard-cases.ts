/** Orchestrators that have just started, or see only some nodes, for detector.test.ts. */
import type { Test } from "tap";
import { detect, initialDetector, type NodeView, nodeId, term } from "../src/index.ts";
import {
  brief,
  broken,
  type Case,
  changedAfterMs,
  crashed,
  decide,
  leads,
  majority,
  now,
  observation,
  options,
} from "./observations.ts";

const five = { rulesets: [majority(["n1", "n2", "n3", "n4", "n5"].map(nodeId))] };
const cut: Case = { view: broken };
const lost = (view: Partial<NodeView>): Case => ({ view, link: "silent", viewAtMs: now - 9_000 });
const heard = ["leader_heard nothing"];

export async function heardCases(t: Test): Promise<void> {
  const first = (cases: Record<string, Case>, more = {}) => brief(decide(observation(cases, more)));
  const usual = [`no_leader wait ${options.noLeaderHoldMs}`];
  const empty: Case = {
    view: { postgres: "cloning", state: "", term: term(0), leader: null, receiver: null },
  };
  const joined = observation({ n2: {}, n3: {}, u4: {}, u5: empty });
  t.same(brief(decide(joined)), heard);
  t.equal(changedAfterMs(joined, 120_000), null, "the orchestrator of a new node has never heard the leader");
  t.same(first({ n2: cut, n3: cut }), usual, "nobody hears it");
  t.same(first({ n2: cut, n3: cut, n4: {} }), usual, "only an observer hears it");
  t.same(first({ n2: {}, n3: {}, n4: cut, n5: cut }, five), heard);
  t.same(first({ n2: {}, n3: cut, n4: cut, n5: cut }, five), usual, "too few hear it");

  const witness = (stalenessMs: number) => first({ n3: { view: { stalenessMs } }, n4: cut, n5: cut }, five);
  t.same(witness(100), heard, "n2 is out of reach, but the leader has a quorum");
  t.same(witness(60_000), usual, "n2 is dead, and the leader has none");

  const before = detect(initialDetector, observation({ n2: {}, n3: {} })).state;
  const dead = observation({ n2: cut, n3: cut }, { nowMs: now + options.noLeaderHoldMs });
  t.same(brief(detect(before, dead).decisions), ["no_leader changeLeader"], "no delay begins when it dies");

  const candidate = lost({ ...leads, state: "elected", ledTerm: 6 });
  t.same(first({ n1: candidate, n2: {}, n3: {} }), heard, "it has come to lead");
  const confirming: Case = { view: { stalenessMs: 100, ledTerm: 6 } };
  for (const known of [{ n1: candidate }, {}]) {
    t.not(
      changedAfterMs(observation({ ...known, n2: confirming, n3: confirming }), 20_000),
      null,
      "a quorum has confirmed the candidate, but its replay doesn't end",
    );
  }
  for (const own of [lost(crashed), lost({ ...leads, promisedTerm: term(8) })]) {
    t.not(
      changedAfterMs(observation({ n1: own, n2: {}, n3: {} }), 20_000),
      null,
      "it is heard, but doesn't lead",
    );
  }
}
