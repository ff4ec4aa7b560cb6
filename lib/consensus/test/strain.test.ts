import t from "tap";
import {
  coordinatorId,
  detect,
  initialCoordinator,
  initialDetector,
  type NodeView,
  nodeId,
  stepCoordinator,
  term,
} from "../src/index.ts";
import {
  brief,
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

const first = (...given: Parameters<typeof observation>) => brief(decide(observation(...given)))[0];
const slow = { processorMs: 600, diskMs: 0 };
const deaf = (quietMs: number, view: Partial<NodeView> = {}): Case => ({
  view: { receiver: { state: "streaming", timeline: term(7), lastMessageAgeMs: quietMs }, ...view },
});
const quietMs = options.silentMs + 100;
const replaced = "leader_without_quorum changeLeader";

t.test("silence counts for less where processors are short", async (t) => {
  const silent = { n1: { view: leads }, n2: deaf(quietMs), n3: deaf(quietMs) };
  const starved = deaf(quietMs, { delays: slow });
  t.equal(first(silent), replaced, "control");
  t.equal(first(silent, { ownDelays: slow }), "leader_well nothing", "at the orchestrator");
  t.equal(
    first({ ...silent, n1: { view: { ...leads, delays: slow } } }),
    "leader_well nothing",
    "at the leader",
  );
  t.equal(first({ ...silent, n2: starved, n3: starved }), "leader_well nothing", "at all followers");
  t.equal(first({ ...silent, n2: starved }), replaced, "but not at one of them");
  const replaying = { view: { receiver: null } };
  t.equal(
    first({ ...silent, n2: starved, n3: replaying }),
    "leader_well nothing",
    "unless that one is needed",
  );
  const hopeless = deaf(quietMs + 2 * options.mostStrainMs, { delays: { processorMs: 1e6, diskMs: 1e6 } });
  t.equal(first({ ...silent, n2: hopeless, n3: hopeless }), replaced, "patience has an end");
});

t.test("a crash is acted on at once, however busy the hosts are", async (t) => {
  const seen = { n1: { view: crashed }, n2: {}, n3: {} };
  t.equal(first(seen, { ownDelays: slow }), "leader_postgres_down changeLeader");
});

t.test("followers that wait for their own disks say nothing about the leader", async (t) => {
  const writing = deaf(quietMs, { diskStuckMs: 1_900 });
  t.equal(first({ n1: { view: leads }, n2: writing, n3: writing }), "leader_well nothing");
  t.equal(first({ n1: { view: leads }, n2: deaf(30_000), n3: writing }), "leader_well nothing");
});

t.test("a follower that has stood still gets time to read what the leader has sent", async (t) => {
  const longMs = quietMs + 2 * options.mostStrainMs;
  const stalls: Record<string, Case> = {
    "its disk": deaf(longMs, { diskStuckMs: longMs }),
    "its Postgres": deaf(10, { controlAgeMs: longMs }),
    "its host": { link: "silent" },
  };
  for (const [what, stalled] of Object.entries(stalls)) {
    for (const n1 of [{ view: leads }, { view: leads, link: "silent" as const }]) {
      const back = { n1, n2: deaf(longMs), n3: deaf(longMs) };
      const before = detect(initialDetector, observation({ n1, n2: stalled, n3: stalled })).state;
      const { state, decisions } = detect(before, observation(back));
      t.not(decisions[0]?.kind, "changeLeader", what);
      const after = (ms: number) => decide(observation(back, { nowMs: now + ms }), state)[0]?.kind;
      t.not(after(options.silentMs - 1), "changeLeader");
      t.equal(after(options.silentMs), "changeLeader", "but not for ever");
    }
  }
});

t.test("a frozen follower doesn't hear the leader", async (t) => {
  const seen = { n1: { view: leads }, n2: deaf(quietMs), n3: deaf(10) };
  t.equal(changedAfterMs(observation(seen), 60_000), null, "control");
  const frozen = observation({ ...seen, n3: deaf(10, { controlAgeMs: 60_000 }) });
  t.ok(changedAfterMs(frozen, options.silentMs));
});

t.test("an orchestrator that is cut off with a minority doesn't count on a resting node", async (t) => {
  const rulesets = [majority(["n1", "n2", "n3", "n4", "n5"].map(nodeId))];
  const lost = { link: "silent" as const, sinceMs: now - 1_000, viewAtMs: now - 5_000 };
  const seen = { n1: { ...lost, view: leads }, n2: deaf(quietMs), n4: lost, n5: deaf(quietMs) };
  const [resting, heard] = [{ heardAtMs: now - 3_300 }, { heardAtMs: now - 900 }];
  t.match(first({ ...seen, n3: resting }, { rulesets }), /^leader_silent wait/);
  const changed = "leader_silent changeLeader";
  t.equal(first({ ...seen, n3: heard }, { rulesets }), changed, "unless it has spoken since");
  t.equal(first({ ...seen, n3: resting, n4: deaf(quietMs) }, { rulesets }), changed, "or isn't needed");
});

t.test("an orchestrator that is cut off with one follower leaves the leader alone", async (t) => {
  const seen = { n1: { view: leads }, n2: deaf(quietMs), n3: { link: "silent" as const } };
  t.equal(first(seen), "leader_well nothing");
  t.equal(first({ ...seen, n3: { link: "reset" } }), "leader_well nothing");
  t.equal(
    first({ ...seen, n1: { view: { ...leads, followers: [] } } }),
    replaced,
    "unless it lacks the other, too",
  );
});

t.test("a leader isn't replaced for its disk by nodes whose disks are no better", async (t) => {
  const seen = (diskStuckMs: number, diskMs: number) =>
    first({
      n1: { view: { ...leads, diskStuckMs } },
      n2: {},
      n3: { view: { delays: { processorMs: 0, diskMs } } },
    });
  t.equal(seen(4_000, 50), "leader_disk_hangs changeLeader");
  t.match(seen(4_000, 3_000), /^leader_disk_hangs wait/);
  t.equal(seen(8_100, 3_000), "leader_disk_hangs changeLeader");
});

t.test("coordinators give each other and the nodes more time", async (t) => {
  const promised = { view: { promisedTerm: term(8) }, promiseRoseAtMs: now - options.attemptMs - 100 };
  const seen = { n1: { view: crashed }, n2: promised, n3: {} };
  t.equal(first(seen), "leader_postgres_down changeLeader");
  t.match(first(seen, { ownDelays: slow }), /^change_under_way wait/);
  const limits = [0, 1_000].flatMap((strainMs) => {
    const request = { reason: "test", rulesets: [majority()], highestTerm: term(7), jitter: 0, strainMs };
    const { effects } = stepCoordinator(initialCoordinator(coordinatorId("o1")), { kind: "begin", request });
    return effects.flatMap((effect) => (effect.kind === "timer" ? [effect.afterMs] : []));
  });
  t.same(limits, [1_000, 5_000]);
});

t.test("a failed leader's own strain doesn't hold up those that replace it", async (t) => {
  const hung = { view: { ...leads, diskStuckMs: 9_000, delays: { processorMs: 0, diskMs: 9_000 } } };
  const promised = { view: { promisedTerm: term(8) }, promiseRoseAtMs: now - options.attemptMs - 100 };
  t.equal(first({ n1: hung, n2: promised, n3: promised }), "leader_revoked changeLeader");
});

t.test("an idle leader's rest doesn't count as silence", async (t) => {
  const rested: Case = { view: leads, link: "silent", viewAtMs: now - quietMs - 3_000 };
  t.match(first({ n1: rested, n2: deaf(quietMs), n3: deaf(quietMs) }, { rank: 2 }), /^leader_silent wait/);
});

t.test("no data is put aside on the last word of a follower that the leader misses", async (t) => {
  const damaged: Case = { view: { postgres: "failed", state: "", receiver: null, damage: "no pg_control" } };
  const aboutN2 = (replyAgeMs: number) => {
    const followers = leads.followers?.slice(1).map((each) => ({ ...each, replyAgeMs })) ?? [];
    return brief(decide(observation({ n1: { view: { ...leads, followers } }, n2: damaged, n3: {} })))[1];
  };
  t.match(aboutN2(5), /^node_damaged wait/);
  t.equal(aboutN2(quietMs), "node_damaged nothing");
});

t.test("after many leader changes, the longer of the damped and the strained patience counts", async (t) => {
  const flapped = { since: new Map(), term: term(7), changesAtMs: [now, now, now, now] };
  const silentForMs = 9_000;
  const seen = { n1: { view: leads }, n2: deaf(silentForMs - 10), n3: deaf(silentForMs - 10) };
  for (const diskMs of [0, 3_000]) {
    const [decision] = brief(decide(observation(seen, { ownDelays: { processorMs: 0, diskMs } }), flapped));
    t.equal(decision, `leader_without_quorum wait ${4 * options.silentMs - silentForMs}`);
  }
});
