/**
 * Repairs that put data aside or make it anew: never by a sign that two nodes can show at once, never where the data may
 * be newer than the leader's, never while the cluster can't do without it.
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

const cohort = ["n1", "n2", "n3"].map((name) => ({
  id: nodeId(name),
  zone: name,
  region: "",
  incarnation: `${name}.first`,
}));
const majority = findPolicy("majority") as Policy;
const compiled = compilePolicy({ policy: majority, nodes: cohort, version: 2 });
if (!compiled.ok) {
  throw new Error("a majority of three");
}
const { ruleset } = compiled;

type Views = Readonly<Record<string, Partial<NodeView>>>;

function observation(views: Views, nowMs = 0): Observation {
  const follows: NodeView = {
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
  const nodes = Object.entries(views).map(([name, view]): [NodeId, Observed] => {
    const id = nodeId(name);
    const seen = { id, link: "connected", linkSinceMs: 0, viewAtMs: nowMs } as const;
    const whole = { ...follows, incarnation: `${name}.first`, ...view };
    return [id, { ...seen, view: whole, promiseRoseAtMs: Number.NEGATIVE_INFINITY }];
  });
  return { nowMs, nodes: new Map(nodes), rulesets: [ruleset], rank: 0, busy: new Set() };
}

function leads(...members: string[]): Partial<NodeView> {
  return {
    state: "leader",
    inRecovery: false,
    receiver: null,
    oldestLsn: lsn(500),
    followers: members.map((id) => ({ node: nodeId(id), member: true, timeline: term(5), replyAgeMs: 5 })),
  };
}

/** What is done within a minute in which nothing changes, and when. */
function done(views: Views): string[] {
  let state = initialDetector;
  const acts = new Map<string, number>();
  for (let nowMs = 0; nowMs <= 60_000; nowMs += 500) {
    const step = detect(state, observation(views, nowMs));
    state = step.state;
    for (const each of step.decisions) {
      const what =
        each.kind === "repair"
          ? `${each.action} ${each.node}`
          : each.kind === "changeLeader"
            ? `changeLeader (${each.row})`
            : null;
      if (what !== null && !acts.has(what)) {
        acts.set(what, nowMs);
      }
    }
  }
  return [...acts].map(([what, atMs]) => `${what} after ${atMs}`);
}

const broken = {
  postgres: "failed",
  state: "",
  receiver: null,
  damage: "invalid page in block 7",
  flushedLsn: null,
} as const;
const gone = { postgres: "absent", state: "", receiver: null, incarnation: null, flushedLsn: null } as const;
const recovers = { receiver: null, flushedLsn: null } as const;

t.test("one node at a time, after its patience", (t) => {
  t.same(done({ n1: leads("n2"), n2: {}, n3: broken }), ["discard n3 after 5000"]);
  t.same(done({ n1: leads("n2"), n2: {}, n3: gone }), ["replace n3 after 15000"]);
  const refused = [{ node: nodeId("n3"), ageMs: 100 }];
  const late = { receiver: null, flushedLsn: lsn(300) };
  t.same(done({ n1: { ...leads("n2"), refused }, n2: {}, n3: late }), ["remake n3 after 5000"]);
  t.end();
});

t.test("two that show the same sign at once keep what they have", (t) => {
  t.same(done({ n1: leads(), n2: broken, n3: broken }), [], "the volume of pg_wal, say");
  t.same(done({ n1: leads(), n2: gone, n3: gone }), [], "the volume of the data");
  const refused = ["n2", "n3"].map((id) => ({ node: nodeId(id), ageMs: 100 }));
  const late = { receiver: null, flushedLsn: lsn(300) };
  const acts = done({ n1: { ...leads(), refused }, n2: late, n3: late });
  t.notOk(
    acts.some((each) => each.startsWith("remake")),
    "the leader's old log was removed by somebody, say",
  );
  const [, second] = detect(initialDetector, observation({ n1: leads(), n2: gone, n3: gone })).decisions;
  t.match(
    second?.reason,
    /no data is put aside or copied again: n1 needs 2\(n1,n2,n3\), .* only these stream and count: none/,
  );
  t.end();
});

t.test("who streams without counting doesn't suffice", (t) => {
  const copy = { incarnation: "n2.second" };
  t.notOk(done({ n1: leads("n2"), n2: copy, n3: broken }).some((each) => each.startsWith("discard")));
  for (const how of [{ member: false }, { ignored: "set_back" }]) {
    const followers = [{ ...leads("n2").followers?.[0], ...how }] as NodeView["followers"];
    const acts = done({ n1: { ...leads(), followers }, n2: {}, n3: broken });
    t.notOk(
      acts.some((each) => each.startsWith("discard")),
      JSON.stringify(how),
    );
  }
  t.end();
});

t.test("a copy that doesn't count yet is made anew like any other data", (t) => {
  const copy = { incarnation: "n3.second" };
  t.same(done({ n1: leads("n2"), n2: {}, n3: { ...copy, ...broken } }), ["discard n3 after 5000"]);
  const refused = [{ node: nodeId("n3"), ageMs: 100 }];
  const late = { ...copy, receiver: null, flushedLsn: lsn(300) };
  t.same(done({ n1: { ...leads("n2"), refused }, n2: {}, n3: late }), ["remake n3 after 5000"]);
  t.end();
});

t.test("a new life that no ruleset can name yet streams all the same", (t) => {
  const copy = { incarnation: "n2.second" };
  const about = (view: Partial<NodeView>) =>
    detect(initialDetector, observation({ n1: leads(), n2: { ...copy, ...view }, n3: gone })).decisions[1];
  t.match(about({ state: "fenced", leader: null, receiver: null }), { kind: "repair", action: "follow" });
  t.match(about({}), { kind: "nothing", row: "node_lost_data", reason: /"quorate node lives"/ });
  t.end();
});

t.test("data that may be newer than the leader's stays, and a new leader frees it", (t) => {
  const newer = { ...broken, term: term(6), promisedTerm: term(6) };
  t.same(done({ n1: leads(), n3: newer }), [], "n2 led term 6, and nobody has seen it");
  t.same(
    done({ n1: leads("n2"), n2: {}, n3: newer }),
    ["changeLeader (dead_promise) after 10000"],
    "a promise that came to nothing holds a repair up only until the next term",
  );
  t.same(done({ n1: leads("n2"), n2: {}, n3: { ...gone, promisedTerm: term(6) } }), [
    "changeLeader (dead_promise) after 10000",
  ]);
  t.end();
});

t.test("a leader that has promised a higher term itself is replaced without delay", (t) => {
  // The promise could not be written, so its coordinator was refused, and Postgres was never fenced.
  const promised = { ...leads("n2", "n3"), promisedTerm: term(6) };
  t.same(done({ n1: promised, n2: {}, n3: {} })[0], "changeLeader (leader_revoked) after 0");
  t.end();
});

t.test("a follower that replays its own log lacks nothing, and two don't depose their leader", (t) => {
  const one = done({ n1: leads("n2"), n2: {}, n3: recovers });
  t.notOk(
    one.some((each) => /remake|changeLeader/.test(each)),
    one.join(),
  );
  const two = done({ n1: leads(), n2: recovers, n3: recovers });
  t.notOk(
    two.some((each) => /remake|changeLeader/.test(each)),
    two.join(),
  );
  const cut = { receiver: { state: "connecting", timeline: term(5), lastMessageAgeMs: 9_000 } } as const;
  t.match(
    done({ n1: leads(), n2: cut, n3: cut }).join(),
    /changeLeader \(leader_without_quorum\)/,
    "control",
  );
  t.end();
});

t.test("a refusal counts while it is fresh, and unless positions contradict it", (t) => {
  const ask = (ageMs: number, flushed: number) => {
    const refused = [{ node: nodeId("n3"), ageMs }];
    const n3 = { receiver: null, flushedLsn: lsn(flushed) };
    return done({ n1: { ...leads("n2"), refused }, n2: {}, n3 }).some((each) => each.startsWith("remake"));
  };
  t.ok(ask(14_000, 300));
  t.notOk(ask(16_000, 300));
  t.notOk(ask(100, 500), "the log begins where it ends");
  t.end();
});

t.test("a change of the cohort copies no member that it can't do without either", (t) => {
  const goal = { policy: majority, options: {}, nodes: cohort, observers: [], leaving: [] };
  t.match(nextCohortStep(goal, observation({ n1: leads(), n2: gone, n3: gone })), {
    kind: "wait",
    reason: /is not copied yet/,
  });
  t.match(nextCohortStep(goal, observation({ n1: leads("n2"), n2: {}, n3: gone })), { kind: "follow" });
  t.end();
});

t.test("followers that all stand still are restarted one after the other", (t) => {
  const ahead = { ...leads("n2", "n3"), flushedLsn: lsn(5_000) };
  const restarts = (views: Views): string[] => done(views).filter((each) => each.startsWith("restart"));
  t.same(restarts({ n1: ahead, n2: {}, n3: {} }), ["restart n2 after 15000"]);
  t.same(restarts({ n1: ahead, n2: recovers, n3: {} }), [], "n2 isn't back yet");
  t.same(restarts({ n1: ahead, n2: { flushedLsn: lsn(5_000) }, n3: {} }), ["restart n3 after 15000"]);
  t.end();
});
