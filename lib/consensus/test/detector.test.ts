import t from "tap";
import {
  type Decision,
  detect,
  failureTable,
  initialDetector,
  type Link,
  lsn,
  type NodeView,
  nodeId,
  type Observation,
  type Ruleset,
  term,
} from "../src/index.ts";
import { isMember } from "../src/observation.ts";
import { whyNotStopped } from "../src/spare.ts";
import { heardCases } from "./heard-cases.ts";
import { leadershipCases } from "./leadership-cases.ts";
import {
  brief,
  broken,
  type Case,
  changedAfterMs,
  crashed,
  decide,
  ids,
  leads,
  majority,
  now,
  observation,
  options,
  seenRows,
} from "./observations.ts";
import { pageCases } from "./page-cases.ts";
import { sleepCases } from "./sleep-cases.ts";
import { uselessCases } from "./useless-cases.ts";

t.test("all is well", (t) => {
  const given = observation({ n1: { view: leads }, n2: {}, n3: {} });
  t.same(brief(decide(given)), ["leader_well nothing", "node_well nothing", "node_well nothing"]);
  t.same(brief(decide({ ...given, rulesets: [] })), [
    "no_ruleset nothing",
    "node_well nothing",
    "node_well nothing",
  ]);
  t.end();
});

t.test("the leader's Postgres has died: at once, by the first orchestrator", (t) => {
  const given = observation({ n1: { view: crashed }, n2: { view: broken }, n3: { view: broken } });
  t.same(brief(decide(given)), ["leader_postgres_down changeLeader"]);
  t.match(decide(given)[0]?.reason, /Postgres of n1, leader of term 7: crashed/);
  t.same(brief(decide({ ...given, rank: 2 })), [`leader_postgres_down wait ${2 * options.staggerMs}`]);
  const restarted = observation({
    n1: { view: { state: "fenced", receiver: null, leader: null, wasLeader: true } },
    n2: {},
    n3: {},
  });
  t.same(brief(decide(restarted)), ["leader_postgres_down changeLeader"]);
  t.end();
});

t.test("the connection to the leader was reset", (t) => {
  const reset = { view: leads, link: "reset" as const, sinceMs: now - 1 };
  const both = observation({ n1: reset, n2: { view: broken }, n3: { view: broken } });
  t.same(brief(decide(both)), ["leader_connection_broken changeLeader"]);
  const one = observation({ n1: reset, n2: {}, n3: { view: broken } });
  t.same(brief(decide(one)), ["leader_well nothing"], "its sidecar died, but n2 streams: Postgres lives");
  const alone = observation({
    n1: reset,
    n2: { view: broken },
    n3: { link: "silent", view: broken, viewAtMs: now - 9_000 },
  });
  t.match(decide(alone)[0], { kind: "waitUntil", row: "change_impossible" });
  t.match(decide(alone)[0]?.reason, /n1 could still lead \(ruleset 1\); out of reach: n1, n3|out of reach/);
  t.end();
});

t.test("an isolated or frozen leader gets a bounded time", (t) => {
  const silent = { view: leads, link: "silent" as const, viewAtMs: now - 1_000 };
  const given = observation({ n1: silent, n2: { view: broken }, n3: { view: broken } });
  t.same(brief(decide(given)), [`leader_silent wait ${options.silentMs - 1_000}`]);
  t.equal(changedAfterMs(given, 5_000), options.silentMs - 1_000);
  const streaming = observation({ n1: silent, n2: {}, n3: {} });
  t.same(brief(decide(streaming)), ["leader_well nothing"], "only we don't see it; its followers do");
  t.end();
});

t.test("a leader whose followers can't reach it", (t) => {
  const given = observation({ n1: { view: leads }, n2: { view: broken }, n3: { view: broken } });
  t.same(brief(decide(given))[0], `leader_without_quorum wait ${options.silentMs}`);
  t.equal(changedAfterMs(given, 5_000), options.silentMs);
  t.end();
});

t.test("a leader without the members that its rule needs is not well", (t) => {
  const [n2, n3] = leads.followers ?? [];
  const down: Case = { view: { postgres: "stopped", state: "", receiver: null, operatorStopped: true } };
  const alone = observation({ n1: { view: { ...leads, followers: [] } }, n2: down, n3: down });
  t.equal(brief(decide(alone))[0], "leader_lacks_members nothing");
  t.match(decide(alone)[0]?.reason, "no write is possible: n1 needs 2 of n1, n2, n3; missing: n2, n3");
  const old = [n2, n3].flatMap((each) => (each === undefined ? [] : [{ ...each, replyAgeMs: 60_000 }]));
  const silent: Case = { link: "silent", viewAtMs: now - 60_000 };
  const frozen = observation({ n1: { view: { ...leads, followers: old } }, n2: silent, n3: silent });
  t.equal(brief(decide(frozen))[0], "leader_lacks_members nothing", "their connections still exist");
  const unseen = observation({ n1: { view: leads }, n2: silent, n3: silent });
  t.equal(brief(decide(unseen))[0], "leader_well nothing", "only we don't see them; the leader does");
  const one = observation({ n1: { view: { ...leads, followers: old } }, n2: silent, n3: {} });
  t.equal(brief(decide(one))[0], "leader_well nothing", "n3 is enough");
  const doubted = old.map((each) => ({ ...each, replyAgeMs: 5, ignored: "set_back" }));
  const ignored = observation({ n1: { view: { ...leads, followers: doubted } }, n2: {}, n3: {} });
  t.equal(brief(decide(ignored))[0], "leader_lacks_members nothing", "they stream, and don't count");
  t.end();
});

t.test("a leader without room hands over, and only to a node that has had room for long", (t) => {
  const full: Partial<NodeView> = { diskFull: true };
  const cases = (...[n1, n2, n3]: boolean[]) =>
    observation({
      n1: { view: { ...leads, diskFull: n1 === true } },
      n2: { view: { diskFull: n2 === true, flushedLsn: lsn(900) } },
      n3: { view: { diskFull: n3 === true, flushedLsn: lsn(800) } },
    });
  /** What is decided after each of these times, with one state. */
  const after = (...steps: readonly [number, Observation][]): Decision | undefined => {
    let state = initialDetector;
    let first: Decision | undefined;
    for (const [ms, seen] of steps) {
      const nodes = new Map([...seen.nodes].map(([id, each]) => [id, { ...each, viewAtMs: now + ms }]));
      const step = detect(state, { ...seen, nodes, nowMs: now + ms }, options);
      state = step.state;
      [first] = step.decisions;
      if (first !== undefined) {
        seenRows.add(first.row);
      }
    }
    return first;
  };
  const well = cases(false, false, false);
  const alone = cases(true, false, false);
  const at = options.diskRoomMs;
  t.match(after([0, well], [at, alone]), { kind: "waitUntil", row: "leader_disk_full" });
  const done = after([0, well], [at, alone], [at + options.diskFullMs, alone]);
  t.match(done, { kind: "changeLeader", row: "leader_disk_full", candidate: "n2" });
  const lately = after([0, cases(false, true, false)], [at, alone], [at + options.diskFullMs, alone]);
  t.match(
    lately,
    { kind: "waitUntil", row: "leader_disk_full" },
    "n2 was full a moment ago; n3 alone can't do it",
  );
  const two = cases(true, true, false);
  t.match(
    after([0, well], [at, two], [at + options.diskFullMs, two]),
    { kind: "waitUntil" },
    "n3 has no quorum",
  );
  t.match(after([0, well], [at, alone], [at + 1, well]), { kind: "nothing", row: "leader_well" });
  const short = (diskRoom?: "scarce") =>
    observation({
      n1: { view: { ...leads, diskRoom: "short" } },
      n2: { view: { diskRoom } },
      n3: { view: { diskRoom } },
    });
  const refusing = (seen: Observation) => after([0, well], [at, seen], [at + options.diskFullMs, seen]);
  t.match(refusing(short()), { kind: "changeLeader", row: "leader_disk_full" }, "it only refuses writes");
  t.match(refusing(short("scarce")), { kind: "waitUntil" }, "the others would refuse them a moment later");
  const others = observation({ n1: { view: leads }, n2: { view: full }, n3: { view: full } });
  t.match(after([0, others], [at, others]), { row: "leader_well" }, "control: the leader has room");
  t.end();
});

t.test("an operator hears beforehand that a stop ends all writes", (t) => {
  const why = (cases: Readonly<Record<string, Case>>, id: string) =>
    whyNotStopped(observation(cases), nodeId(id), options.silentMs);
  const all = { n1: { view: leads }, n2: {}, n3: {} };
  for (const id of ids) {
    t.equal(why(all, id), null, `without ${id} the others suffice`);
  }
  const down: Case = { view: { postgres: "stopped", state: "", receiver: null } };
  const two = { n1: { view: { ...leads, followers: leads.followers?.slice(0, 1) ?? [] } }, n2: {}, n3: down };
  t.equal(why(two, "n2"), "n1 needs 2 of n1, n2, n3; missing: n2, n3");
  t.match(why(two, "n1"), /n1 could still lead|no reachable node has a quorum/, "nobody could follow it");
  t.equal(why(two, "n3"), null);
  const none = { n1: { view: { ...leads, followers: [] } }, n2: down, n3: down };
  t.equal(why(none, "n1"), null, "there are no writes to end");
  t.end();
});

t.test("no leader", (t) => {
  const fenced: Partial<NodeView> = { state: "fenced", leader: null, receiver: null };
  const given = observation({ n1: { view: fenced }, n2: { view: fenced }, n3: { view: fenced } });
  t.same(brief(decide(given)), ["no_leader changeLeader"]);
  const starting = observation({ n1: { view: fenced }, n2: { view: fenced } });
  t.same(brief(decide(starting)), [`no_leader wait ${options.noLeaderHoldMs}`]);
  t.equal(changedAfterMs(starting, 5_000), options.noLeaderHoldMs);
  t.end();
});

t.test("somebody is at it", (t) => {
  const given = observation({
    n1: { view: crashed },
    n2: { view: { promisedTerm: term(8) }, promiseRoseAtMs: now - 100 },
    n3: {},
  });
  t.same(brief(decide(given)), [`change_under_way wait ${options.attemptMs - 100}`]);
  t.equal(changedAfterMs(given, 5_000), options.attemptMs - 100, "but not for ever");
  const establishing = observation({
    n1: { view: { ...leads, state: "elected", term: term(8), promisedTerm: term(8) } },
    n2: {},
    n3: {},
  });
  t.same(brief(decide(establishing)), [`leader_establishing wait ${options.attemptMs}`]);
  const own = { ...given, endedTerm: term(8) };
  t.same(
    brief(decide(own)),
    ["leader_postgres_down changeLeader"],
    "one's own ended attempt is no one's work",
  );
  const begun = detect(initialDetector, establishing);
  const later = detect(begun.state, { ...establishing, nowMs: now + options.attemptMs });
  t.same(
    brief(later.decisions),
    [
      `leader_establishing wait ${options.establishMs}`,
      "node_wrong_leader follow n2",
      "node_wrong_leader follow n3",
    ],
    "if its coordinator is gone, somebody else points the others at it",
  );
  t.equal(changedAfterMs(establishing, 20_000), options.establishMs);
  t.end();
});

t.test("a promise to a dead term", (t) => {
  const stuck = { view: { state: "fenced" as const, promisedTerm: term(9), leader: null, receiver: null } };
  const given = observation({ n1: { view: leads }, n2: {}, n3: stuck });
  t.same(brief(decide(given)), [
    `dead_promise wait ${options.deadPromiseMs}`,
    "node_well nothing",
    "dead_promise nothing",
  ]);
  t.equal(changedAfterMs(given, 30_000), options.deadPromiseMs);
  const observer = observation({ n1: { view: leads }, n2: {}, n3: {}, n9: stuck });
  t.equal(changedAfterMs(observer, 100_000), 6 * options.deadPromiseMs, "an observer is worth less hurry");
  t.end();
});

t.test("promises that take the quorum from a leader that doesn't hear of it, by nobody who goes on", (t) => {
  // A frozen leader; two coordinators shared the others between them, in one term.
  const fenced = { state: "fenced" as const, promisedTerm: term(8), leader: null, receiver: null };
  const given = observation({
    n1: { view: { ...leads, promisedTerm: term(8) } },
    n2: { view: fenced },
    n3: { view: fenced },
  });
  const [decision] = decide(given);
  t.match(decision, {
    kind: "changeLeader",
    row: "leader_revoked",
    reason: /n2, n3 promised a higher term than term 7 of n1/,
  });
  const [second] = decide({ ...given, rank: 1 });
  t.match(second, { kind: "waitUntil", atMs: now + options.staggerMs }, "not both at once again");
  const justNow = observation({
    n1: { view: leads },
    n2: { view: fenced, promiseRoseAtMs: now - 100 },
    n3: { view: fenced },
  });
  t.same(brief(decide(justNow)).slice(0, 1), [`change_under_way wait ${options.attemptMs - 100}`]);
  t.match(
    decide({ ...justNow, endedTerm: term(8) })[0],
    { kind: "changeLeader" },
    "whoever knows that his own attempt has ended needn't wait",
  );
  const outOfSight = observation({
    n1: { view: leads },
    n2: { view: fenced, link: "silent" },
    n3: { view: fenced },
  });
  t.match(
    decide(outOfSight)[0],
    { row: "leader_revoked" },
    "promises count, whether one sees the node or not",
  );
  const enough = observation({ n1: { view: leads }, n2: {}, n3: { view: fenced } });
  t.match(decide(enough)[0], { row: "dead_promise", kind: "waitUntil" }, "with a quorum there is less hurry");
  t.end();
});

t.test("repairs", (t) => {
  const about = (view: Partial<NodeView>, link: Link = "connected", id = "n3"): string | undefined => {
    const cases = { n1: { view: leads }, n2: {}, n3: {}, [id]: { view, link } };
    const at = Object.keys(cases)
      .filter((name) => name !== "n1")
      .indexOf(id);
    return brief(decide(observation(cases)))[1 + at];
  };
  t.equal(about({ state: "fenced", leader: null, receiver: null }), "node_fenced follow n3");
  t.equal(about({ leader: nodeId("n2"), term: term(6) }), "node_wrong_leader follow n3");
  t.equal(about({ state: "fetching", term: term(6) }), "node_wrong_leader follow n3");
  t.equal(about({ state: "leader", term: term(5), leader: nodeId("n3") }), "node_older_leader follow n3");
  t.equal(about(broken), `node_not_streaming wait ${options.repairHoldMs}`);
  t.equal(about({}, "silent"), "node_out_of_reach nothing");
  t.equal(about({ postgres: "crashed", state: "" }), "node_postgres_down nothing");
  t.equal(about({ postgres: "stopped", state: "", operatorStopped: true }), "operator_stopped nothing");
  const damaged = { postgres: "failed", state: "", damage: "invalid page" } as const;
  t.equal(about(damaged), "node_damaged wait 5000");
  t.equal(about({ ...damaged, operatorStopped: true }), "operator_stopped nothing");
  t.equal(about({ postgres: "absent", state: "" }), "node_lost_data wait 15000");
  t.equal(about({ postgres: "absent", state: "" }, "connected", "n7"), "node_without_data create n7");
  t.equal(about({ ...broken, diskFull: true }), "node_disk_full nothing", "pointing it again doesn't help");
  t.equal(about({ diskFull: true }), "node_well nothing", "it still streams");
  t.equal(about({ state: "starting" }), "node_well nothing");
  const check = { name: "replay", state: "failed", stops: [], reason: "paused", mend: "" } as const;
  t.equal(about({ checks: [check] }), "node_check_failed nothing");
  t.equal(about({ checks: [{ ...check, state: "unknown" }] }), "node_well nothing");
  const refused = [{ node: nodeId("n3"), ageMs: 10 }];
  const late = { n1: { view: { ...leads, refused } }, n2: {}, n3: { view: { receiver: null } } };
  t.equal(brief(decide(observation(late)))[2], "node_lacks_wal wait 5000", "what it needs is gone");
  const observer: Partial<NodeView> = {
    ...leads,
    followers: [{ node: nodeId("n3"), member: false, timeline: term(7), replyAgeMs: 5 }],
  };
  t.same(
    brief(decide(observation({ n1: { view: observer }, n2: {}, n3: {} })))[2],
    "node_not_member follow n3",
  );
  for (const [ignored, row] of [
    ["two_machines", "node_ignored"],
    ["set_back", "node_ignored"],
    ["other_life", "node_well"], // the old machine, beside the one that counts
  ] as const) {
    const follower = { node: nodeId("n3"), member: true, timeline: term(7), replyAgeMs: 5 };
    const followers = [{ ...follower, ignored }, follower];
    const seen = observation({ n1: { view: { ...leads, followers } }, n2: {}, n3: {} });
    t.match(decide(seen)[2], { kind: "nothing", row });
  }
  const busy = observation(
    { n1: { view: leads }, n2: {}, n3: { view: { state: "fenced" } } },
    { busy: new Set(["n3"]) },
  );
  t.equal(decide(busy).length, 2, "nobody repairs what is being repaired");
  t.end();
});

t.test("a change of the cohort that nobody goes on with", (t) => {
  const version2 = { ...majority(), version: 2 };
  const pending = observation({
    n1: { view: { ...leads, ruleset: majority(), pending: version2 } },
    n2: {},
    n3: {},
  });
  t.equal(brief(decide(pending))[1], "ruleset_pending nothing");
  const intent = { policy: "majority", options: {}, nodes: majority().cohort };
  const cases = { n1: { view: { ...leads, ruleset: { ...version2, intent } } }, n2: {}, n3: {} };
  const [, waiting] = brief(decide(observation(cases)));
  t.equal(waiting, `cohort_unfinished wait ${options.finishHoldMs}`);
  const first = detect(initialDetector, observation(cases), options);
  const nowMs = now + options.finishHoldMs;
  const nodes = new Map(
    [...observation(cases).nodes].map(([id, node]) => [id, { ...node, viewAtMs: nowMs }]),
  );
  const later = { ...observation(cases), nowMs, nodes };
  t.equal(brief(detect(first.state, later, options).decisions)[1], "cohort_unfinished finish n1");
  t.end();
});

t.test("a follower that streams and stands still", (t) => {
  const ahead: Partial<NodeView> = { ...leads, flushedLsn: lsn(5_000) };
  const cases = (view: Partial<NodeView>) => observation({ n1: { view: ahead }, n2: {}, n3: { view } });
  const after = (
    before: Partial<NodeView>,
    ms: number,
    then: Partial<NodeView> = before,
  ): string | undefined => {
    const first = detect(initialDetector, cases(before), options);
    const nodes = new Map([...cases(then).nodes].map(([id, each]) => [id, { ...each, viewAtMs: now + ms }]));
    const later = { ...cases(then), nodes, nowMs: now + ms };
    const { decisions } = detect(first.state, later, options);
    for (const { row } of decisions) {
      seenRows.add(row);
    }
    return brief(decisions)[2];
  };
  const behind = { flushedLsn: lsn(1_000) };
  t.equal(after(behind, options.stuckMs - 1), "node_well nothing");
  t.equal(after(behind, options.stuckMs), "node_stuck restart n3");
  const recovering = { state: "starting", leader: null, receiver: null, appliedLsn: lsn(900) } as const;
  t.equal(after(recovering, options.damagedMs), "node_fenced follow n3", "its own WAL ends too early");
  t.equal(after(recovering, options.damagedMs, { appliedLsn: lsn(901) }), "node_well nothing", "it replays");
  t.equal(after(behind, options.stuckMs, { flushedLsn: lsn(1_001) }), "node_well nothing", "it moves");
  const version2 = { ...majority(), version: 2 };
  const old = observation({
    n1: { view: { ...leads, ruleset: version2 } },
    n2: { view: { ruleset: version2 } },
    n3: { view: { ruleset: majority() } },
  });
  t.equal(brief(decide(old))[2], `node_wrong_ruleset wait ${options.stuckMs}`);
  const far = observation({
    n1: { view: { ...leads, flushedLsn: lsn(options.lagBytes + 2_000) } },
    n2: {},
    n3: { view: behind },
  });
  t.equal(brief(decide(far))[2], "node_lagging nothing");
  t.end();
});

t.test("a node that came back as another incarnation is lost to the cohort", (t) => {
  const named: Ruleset = {
    ...majority(),
    cohort: majority().cohort.map((each) => (each.id === "n3" ? { ...each, incarnation: "first" } : each)),
  };
  const cases = (incarnation: string) =>
    observation({ n1: { view: leads }, n2: {}, n3: { view: { incarnation } } }, { rulesets: [named] });
  t.equal(brief(decide(cases("second")))[2], "node_lost_data replace n3");
  t.equal(brief(decide(cases("first")))[2], "node_well nothing");
  t.end();
});

t.test("whom the leader's own rules don't name has lost nothing, whatever else was seen", (t) => {
  const two = { ...majority(), version: 2, cohort: majority().cohort.filter(({ id }) => id !== "n3") };
  const lost = { view: { postgres: "absent", state: "" } } as const;
  const given = (view: Partial<NodeView>) =>
    observation({ n1: { view: { ...leads, ...view } }, n2: {}, n3: lost });
  t.equal(brief(decide(given({ ruleset: two })))[2], "node_without_data create n3");
  const joins = decide(given({ ruleset: two, pending: majority() }));
  t.ok(brief(joins).includes("node_lost_data wait 15000"), "rules on their way name it");
  t.end();
});

t.test("who knows only rules that name it stays a member", (t) => {
  const two = { ...majority(), version: 2, cohort: majority().cohort.filter(({ id }) => id !== "n3") };
  const given = (ruleset: Ruleset) =>
    observation({ n1: { view: leads }, n2: {}, n3: { view: { ruleset } } }, { rulesets: [two] });
  t.equal(isMember(given(majority()), nodeId("n3")), true, "a new leader's first record may need it");
  t.equal(isMember(given(two), nodeId("n3")), false);
  t.end();
});

t.test("a leader whose disk hangs goes on to send heartbeats, and is replaced", (t) => {
  const hung = (diskStuckMs: number) =>
    observation({ n1: { view: { ...leads, diskStuckMs } }, n2: {}, n3: {} });
  t.equal(brief(decide(hung(2_100)))[0], "leader_disk_hangs changeLeader");
  t.equal(brief(decide(hung(1_900)))[0], "leader_well nothing");
  const twoHang = observation({
    n1: { view: { ...leads, diskStuckMs: 2_100 } },
    n2: { view: { diskStuckMs: 2_100 } },
    n3: {},
  });
  t.match(brief(decide(twoHang))[0], /^change_impossible wait/, "nobody could promise");
  t.end();
});

t.test("a Postgres that does not answer its sidecar is not counted on", (t) => {
  const frozen = observation({
    n1: { view: leads },
    n2: {},
    n3: { view: { state: "fenced", controlAgeMs: 1_500 } },
  });
  t.equal(brief(decide(frozen))[2], "node_frozen nothing");
  const down = { ...crashed, controlAgeMs: null };
  const alone = observation({
    n1: { view: down },
    n2: { view: { ...broken, controlAgeMs: 9_000 } },
    n3: { view: broken },
  });
  t.match(brief(decide(alone))[0], /change_impossible wait/, "n3 alone is no quorum");
  t.end();
});

t.test("a leader change that fetches a long log is left alone as long as the log grows", (t) => {
  const fetching = (flushed: number, nowMs: number): Observation => {
    const view = { state: "fetching" as const, promisedTerm: term(9), flushedLsn: lsn(flushed) };
    const seen = observation({
      n1: { view: crashed },
      n2: { view },
      n3: { view: { promisedTerm: term(9) } },
    });
    const nodes = new Map([...seen.nodes].map(([id, each]) => [id, { ...each, promiseRoseAtMs: now }]));
    return { ...seen, nodes, nowMs };
  };
  const first = detect(initialDetector, fetching(100, now), options);
  const growing = detect(first.state, fetching(200, now + options.attemptMs), options);
  t.match(brief(growing.decisions)[0], /change_under_way wait/);
  const still = detect(growing.state, fetching(200, now + 2 * options.attemptMs), options);
  t.match(brief(still.decisions)[0], /leader_postgres_down change/);
  t.end();
});

t.test("bad pages", pageCases);
t.test("servers that run but are useless, and followers that have lost WAL", uselessCases);
t.test("suspended nodes", sleepCases);
t.test("preferred leaders, paused failover and delayed observers", leadershipCases);
t.test("a leader that a quorum hears", heardCases);

t.test("every row was seen, and every decision has its row", (t) => {
  const rows = failureTable.map(({ name }) => name);
  t.same([...rows].sort(), [...seenRows].sort());
  t.end();
});
