/** The rows about a paused failover and delayed observers, and the return of the leadership, for detector.test.ts. */
import type { Test } from "tap";
import {
  initialReturn,
  type Leadership,
  lsn,
  type NodeView,
  nodeId,
  type Observation,
  seenBefore,
  stepReturn,
  successors,
  term,
} from "../src/index.ts";
import {
  brief,
  broken,
  type Case,
  crashed,
  decide,
  leads,
  majority,
  now,
  observation,
  options,
} from "./observations.ts";

const pause = (leftMs: number, version = 2): Leadership => ({ version, pause: { id: "p", leftMs } });
const telling = (leadership: Leadership, view: Partial<NodeView> = broken): Case => ({
  view: { ...view, leadership },
  viewAtMs: now,
});

async function pauseCases(t: Test): Promise<void> {
  const first = (cases: Record<string, Case>) => decide(observation(cases))[0];
  const row = (cases: Record<string, Case>) => brief(decide(observation(cases)))[0];
  const dead = { view: crashed };
  const [n2, n3] = [telling(pause(9_000)), telling({ version: 0 })];
  t.equal(row({ n1: dead, n2, n3 }), "failover_paused wait 9000", "one node's word is enough");
  t.equal(row({ n1: dead, n2, n3: telling(pause(4_000)) }), "failover_paused wait 4000", "the lowest count");
  t.equal(row({ n1: dead, n2, n3: telling(pause(0)) }), "leader_postgres_down changeLeader");
  t.equal(
    row({ n1: dead, n2, n3: telling({ version: 3 }) }),
    "leader_postgres_down changeLeader",
    "it was ended",
  );
  const gone: Case = { ...telling(pause(9_000), leads), link: "reset", viewAtMs: now - 8_000 };
  t.equal(row({ n1: gone, n2: n3, n3 }), "failover_paused wait 1000", "the last word of a dead node ages");
  t.equal(row({ n1: telling(pause(9_000), leads), n2: {}, n3: {} }), "leader_well nothing");

  const back = { view: { state: "fenced", receiver: null, wasLeader: true } } as const;
  t.match(first({ n1: back, n2, n3 }), { kind: "changeLeader", candidate: "n1" });
  const later = telling(pause(9_000), { ...broken, term: term(8), promisedTerm: term(8) });
  t.match(first({ n1: back, n2: later }), { row: "failover_paused" }, "but not if it has had a successor");
}

async function returnCases(t: Test): Promise<void> {
  const leadership = { version: 1, zone: "n3", priorities: { n2: 5 }, returnAfterMs: 1_000 };
  const leader = (more: Partial<NodeView> = {}): Case => ({
    view: { ...leads, ruleset: majority(), leadership, ...more },
  });
  /** The last step, if the same is seen for so long. */
  const after = (ms: number, cases: Record<string, Case> = {}, more = {}): string => {
    const seen = observation({ n1: leader(), n2: {}, n3: {}, ...cases });
    const at = (nowMs: number): Observation => ({
      ...seen,
      nowMs,
      nodes: new Map([...seen.nodes].map(([id, each]) => [id, { ...each, viewAtMs: nowMs }])),
    });
    const look = { own: nodeId("n1"), busy: null, attempts: 0, ...more };
    const { state } = stepReturn(initialReturn, { ...look, observation: at(now) }, options);
    const { step } = stepReturn(state, { ...look, observation: at(now + ms) }, options);
    return step.kind === "stay" ? "stay" : `${step.kind} ${step.to}: ${step.reason}`;
  };
  t.match(after(999), /^wait n3: n3 hasn't been sound for 1 s/);
  t.match(after(1_000), /^handOver n3/, "the zone comes before the priority");
  t.match(after(3_999, {}, { attempts: 2 }), /^wait n3/, "each attempt doubles the time");
  t.equal(after(1_000, {}, { busy: "a job runs" }), "wait n3: a job runs");
  t.equal(after(1_000, {}, { own: nodeId("n2") }), "stay", "only the leader hands over");
  t.equal(after(1_000, { n1: leader({ leadership: { version: 1, zone: "n1", returnAfterMs: 1 } }) }), "stay");
  t.equal(
    after(1_000, { n1: leader({ leadership: { version: 1, returnAfterMs: 1 } }) }),
    "stay",
    "not among equals",
  );
  t.match(after(1_000, { n2: telling({ ...leadership, ...pause(9_000) }, {}) }), /paused/);
  t.match(after(1_000, { n3: { view: { diskFull: true } } }), /^wait n2: too few other nodes/);
  t.match(after(1_000, { n2: { link: "reset" } }), /^wait n3: too few other nodes/);
  t.match(after(1_000, { n2: { view: { promisedTerm: term(8) } } }), /promised a higher term/);
  t.match(after(1_000, { n1: leader({ slots: ["cdc"] }) }), /n3 lacks the replication slots cdc/);
  const intent = { policy: "majority", options: {}, nodes: [] };
  t.match(after(1_000, { n1: leader({ ruleset: { ...majority(), intent } }) }), /cohort is being changed/);

  const seen = observation({ n1: leader(), n2: {}, n3: {} });
  t.same(successors(seen, nodeId("n1"), new Map()), ["n3", "n2"]);
  t.same(successors(seen, nodeId("n1"), new Map([[nodeId("n2"), 9n]])), ["n2", "n3"], "the log comes first");
  t.match(seenBefore(seen), { preferZone: "n3", priorities: { n2: 5 } });
}

export async function leadershipCases(t: Test): Promise<void> {
  await t.test("paused failover", pauseCases);
  await t.test("the leadership returns", returnCases);
  const end = lsn(2 ** 32);
  const observer = (view: Partial<NodeView>) =>
    brief(decide(observation({ n1: { view: { ...leads, flushedLsn: end } }, n4: { view } }))).at(-1);
  const behind = { flushedLsn: end, appliedLsn: lsn(1) };
  t.equal(observer(behind), "node_lagging nothing");
  t.equal(observer({ ...behind, replayDelaySeconds: 3_600 }), "node_well nothing");
  t.equal(observer({ ...behind, flushedLsn: lsn(2), replayDelaySeconds: 3_600 }), "node_lagging nothing");
}
