/** A leader change prefers the node with the failover slots, but only among valid candidates, and never for long. */

import t from "tap";
import {
  type ChangeRequest,
  type CoordinatorEvent,
  coordinatorId,
  initialCoordinator,
  lsn,
  type NodeView,
  nodeId,
  type Report,
  stepCoordinator,
  successors,
  term,
} from "../src/index.ts";
import { mostBehindBytes } from "../src/slot-preference.ts";
import { broken, ids, leads, majority, observation } from "./observations.ts";

const end = 1_000_000_000n;
const at = (behind: bigint, ofTerm = 5) => ({
  position: { term: term(ofTerm), lsn: lsn(end - behind) },
  appliedLsn: lsn(end - behind),
});
const has = { slots: ["cdc"] };
const lacks = { slots: [] };

/** The first call after the recruitment. Nodes that aren't given don't answer. */
function next(nodes: Readonly<Record<string, Partial<Report>>>, more: Partial<ChangeRequest> = {}): string {
  const request = { reason: "test", rulesets: [majority()], highestTerm: term(5), jitter: 0, ...more };
  const ruleset = request.rulesets[0] ?? null;
  let step = stepCoordinator(initialCoordinator(coordinatorId("c")), { kind: "begin", request });
  for (const node of ids) {
    const report = { node, ...at(0n), commitLsn: lsn(0), ruleset, tailRulesets: [], ...nodes[node] };
    const event: CoordinatorEvent = {
      kind: "reply",
      callId: `${request.highestTerm + 1}/recruit/${node}`,
      result: node in nodes ? { kind: "recruited", report } : { kind: "unreachable", message: "" },
    };
    step = stepCoordinator(step.state, event);
  }
  const call = step.effects.find((effect) => effect.kind === "call")?.call;
  return call?.method === "fetch"
    ? `${call.node} fetches from ${call.from} within ${call.timeoutMs} ms`
    : `${call?.method} ${call?.node}`;
}

t.test("a failover chooses the node with the most slots", async (t) => {
  t.equal(next({ n2: lacks, n3: has }), "elect n3");
  t.equal(next({ n2: has, n3: { slots: ["cdc", "other"] } }), "elect n3");
  t.equal(next({ n2: has, n3: has }), "elect n2");
  t.equal(next({ n2: lacks, n3: lacks }), "elect n2");
  t.equal(next({ n1: lacks, n2: has, n3: has }, { preferZone: "n3" }), "elect n3", "then the usual order");
});

t.test("a failover avoids a node with bad pages, but never waits for another", async (t) => {
  const bad = [{ file: "base/5/7", block: 1, database: null, table: null }];
  const damaged = { pages: { bad, foundAt: "noon", soundFor: null, checking: false, hindrance: null } };
  t.equal(next({ n2: damaged, n3: {} }), "elect n3");
  t.equal(next({ n2: lacks, n3: { ...has, ...damaged } }), "elect n2", "also at the cost of slots");
  t.equal(next({ n2: damaged, n3: at(200n) }), "n3 fetches from n2 within 2000 ms");
  t.equal(next({ n2: damaged, n3: damaged }), "elect n2");
  t.equal(next({ n2: damaged, n3: at(mostBehindBytes + 1n) }), "elect n2");
  t.equal(next({ n2: damaged, n3: {} }, { highestTerm: term(7) }), "elect n2", "after two failed attempts");
});

t.test("copies of dropped slots don't outweigh a slot that is in use", async (t) => {
  const cutOff = { slots: ["dropped", "dropped_too"], ...at(200n) };
  t.equal(next({ n2: has, n3: cutOff }), "elect n2");
});

t.test("it fetches what it lacks, from the node that would have led", async (t) => {
  const n3 = { ...has, ...at(200n) };
  const fetches = "n3 fetches from n2 within 2000 ms";
  t.equal(next({ n2: lacks, n3 }), fetches);
  t.equal(
    next({ n1: { ...has, inRecovery: false }, n2: { ...lacks, ...at(100n) }, n3 }),
    fetches,
    "not from a former leader, which it may be unable to reach",
  );
});

t.test("slots don't count where they would delay the change", async (t) => {
  const unfit: Readonly<Record<string, Partial<Report>>> = {
    "far behind": at(mostBehindBytes + 1n),
    "much to replay": { appliedLsn: lsn(end - mostBehindBytes - 1n) },
    "in an older term": at(100n, 4),
    "just started": { upMs: 300 },
    "would refuse writes": { diskFull: true },
    "has to restart": { inRecovery: false },
  };
  for (const [why, n3] of Object.entries(unfit)) {
    t.equal(next({ n2: lacks, n3: { ...has, ...n3 } }), "elect n2", why);
  }
  t.equal(next({ n2: lacks, n3: has }, { highestTerm: term(6) }), "elect n3", "one attempt has failed");
  t.equal(next({ n2: lacks, n3: has }, { highestTerm: term(7) }), "elect n2", "two have");
});

t.test("nor against the rules, the operator's choice, or a node that doesn't tell", async (t) => {
  const rules = majority();
  const leaders = new Map([...rules.leaders].filter(([id]) => id !== "n3"));
  t.equal(next({ n2: lacks, n3: has }, { rulesets: [{ ...rules, leaders }] }), "elect n2");
  t.equal(next({ n2: lacks, n3: has }, { candidate: nodeId("n2") }), "elect n2");
  t.equal(next({ n2: {}, n3: has }), "elect n2");
});

t.test("a planned change without a name prefers it, too", async (t) => {
  const order = (n3: Partial<NodeView>): string => {
    const seen = observation({
      n1: { view: leads },
      n2: { view: lacks },
      n3: { view: { appliedLsn: lsn(end - 100n), ...n3 } },
    });
    const flushed = new Map(ids.map((id) => [id, id === "n3" ? end - 100n : end]));
    return successors(seen, nodeId("n1"), flushed).join();
  };
  t.equal(order(has), "n3,n2");
  t.equal(order(lacks), "n2,n3");
  t.equal(order({ ...has, ...broken }), "n2,n3", "unless it doesn't stream");
  t.equal(order({ ...has, diskFull: true }), "n2,n3", "or has no room");
  t.equal(order({ ...has, appliedLsn: lsn(end - mostBehindBytes - 1n) }), "n2,n3", "or is far behind");
});
