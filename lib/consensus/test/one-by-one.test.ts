/**
 * Nodes whose data must be made anew, two at once, where a leader could do without either: one after the other, for a
 * new life can't help to make the next leader until rules name it.
 */
import t from "tap";
import {
  compilePolicy,
  detect,
  findPolicy,
  initialDetector,
  lsn,
  type NodeId,
  type NodeView,
  nextCohortStep,
  nodeId,
  type Observation,
  type Observed,
  type Policy,
  term,
} from "../src/index.ts";

const policy = findPolicy("any-n") as Policy;
const cohort = ["n1", "n2", "n3", "n4"].map((name) => ({
  id: nodeId(name),
  zone: name,
  region: "",
  incarnation: `${name}.1`,
}));
const compiled = compilePolicy({ policy, nodes: cohort, version: 1, options: { n: 1 } });
if (!compiled.ok) {
  throw new Error("one copy besides the leader's");
}
const { ruleset } = compiled;

/** n1 leads, n2 streams. */
function observation(n3: Partial<NodeView>, n4: Partial<NodeView>, nowMs = 0): Observation {
  const streams: NodeView = {
    postgres: "running",
    state: "follower",
    term: term(5),
    promisedTerm: term(5),
    inRecovery: true,
    leader: nodeId("n1"),
    receiver: { state: "streaming", timeline: term(5), lastMessageAgeMs: 10 },
    followers: [],
    ruleset,
    wasLeader: false,
    operatorStopped: false,
    flushedLsn: lsn(1_000),
  };
  const leads: Partial<NodeView> = {
    state: "leader",
    inRecovery: false,
    receiver: null,
    oldestLsn: lsn(500),
    followers: [{ node: nodeId("n2"), member: true, timeline: term(5), replyAgeMs: 5 }],
    refused: ["n3", "n4"].map((id) => ({ node: nodeId(id), ageMs: 100 })),
  };
  const nodes = Object.entries({ n1: leads, n2: {}, n3, n4 }).map(([name, view]): [NodeId, Observed] => {
    const seen = { id: nodeId(name), link: "connected", linkSinceMs: 0, viewAtMs: nowMs } as const;
    const whole = { ...streams, incarnation: `${name}.1`, ...view };
    return [seen.id, { ...seen, view: whole, promiseRoseAtMs: Number.NEGATIVE_INFINITY }];
  });
  return { nowMs, nodes: new Map(nodes), rulesets: [ruleset], rank: 0, busy: new Set() };
}

const outdated = { receiver: null, flushedLsn: lsn(300) } as const;
const gone = { postgres: "absent", state: "", receiver: null, incarnation: null, flushedLsn: null } as const;

t.test("outdated data is put aside only when whoever was before it counts again", async (t) => {
  const remade = (n3: Partial<NodeView>): string[] => {
    const first = detect(initialDetector, observation(n3, outdated));
    const { decisions } = detect(first.state, observation(n3, outdated, 20_000));
    return decisions.flatMap((each) =>
      each.kind === "repair" && each.action === "remake" ? [each.node] : [],
    );
  };
  t.same(remade({}), ["n4"], "the control");
  t.same(remade(gone), []);
  t.same(remade({ incarnation: "n3.2" }), [], "a copy that no ruleset names yet");
});

t.test("a copy joins before the next one is made", async (t) => {
  const nodes = [...cohort].reverse();
  const goal = { policy, options: { n: 1 }, nodes, observers: [], leaving: [] };
  t.match(nextCohortStep(goal, observation({ incarnation: "n3.2" }, gone)), { kind: "changeRuleset" });
  t.match(nextCohortStep(goal, observation({}, gone)), { kind: "follow", node: "n4" }, "the control");
});

t.test("a node that an operator has stopped doesn't hold up another one", async (t) => {
  const goal = { policy, options: { n: 1 }, nodes: cohort, observers: [], leaving: [] };
  t.match(nextCohortStep(goal, observation(gone, gone)), { kind: "follow", node: "n3" }, "the control");
  const stopped = observation({ ...gone, operatorStopped: true }, gone);
  t.match(nextCohortStep(goal, stopped), { kind: "follow", node: "n4" });
});
