// needs: time
/** Preferred leaders and a paused failover, with the real failure table and coordinator. */
import { nodeId } from "@quorate/consensus";
import t from "tap";
import { leadershipSeeds, planOf } from "../src/plans.ts";
import { runSeed } from "../src/run.ts";
import type { Action, LeadershipPlan, WorldPlan } from "../src/script.ts";
import { World } from "../src/world.ts";

const [n1, n2, n3] = [nodeId("n1"), nodeId("n2"), nodeId("n3")];
const nodes = [n1, n2, n3].map((id, at) => ({ id, zone: "abc".charAt(at), region: "x" }));

/** Who has led, in order, and since when. */
function run(leadership: LeadershipPlan, steps: Record<number, Action>, safetyMs: number, seed = 1) {
  const calm = { loss: 0, duplicate: 0, stall: 0, stallMs: 0, clockRates: {}, leaseMs: 0, heartbeatMs: 150 };
  const plan: WorldPlan = {
    ...calm,
    seed,
    nodes,
    founders: [n1, n2, n3],
    policy: 0,
    orchestrators: 2,
    automatic: true,
    pace: "calm",
    clients: 1,
    thinkMs: 300,
    reads: 0.5,
    safetyMs,
    leadership,
    steps: Object.entries(steps).map(([atMs, action]) => ({ atMs: Number(atMs), action })),
  };
  const world = new World(plan);
  const led: { id: string; term: number; atMs: number }[] = [];
  for (let atMs = 0; atMs < safetyMs; atMs += 10) {
    world.queue.at(atMs, () => {
      const leader = world.leader();
      const term = leader?.postgres?.leading?.term ?? 0;
      if (leader !== null && term > (led.at(-1)?.term ?? 0)) {
        led.push({ id: leader.id, term, atMs });
      }
    });
  }
  const { failure } = world.run();
  return { failure, led, ids: led.map(({ id }) => id), returns: world.leadership.returns };
}

const cut = (downMs: number): Action => ({ kind: "powerCut", nodes: [n1], downMs });
const ofN1 = { priorities: { n1: 1 }, returnAfterMs: 0 };

t.test("the zone and the priority choose among equal nodes", async (t) => {
  // Nobody waits for a node that answers late, so the second best leads at times, but never the last.
  const first = (plan: LeadershipPlan) =>
    new Set([1, 2, 3, 4, 5, 6].map((seed) => run(plan, {}, 600, seed).ids[0]));
  const byZone = first({ zone: "c", priorities: { n2: 5 }, returnAfterMs: 0 });
  t.ok(byZone.has("n3") && !byZone.has("n1"), [...byZone].join());
  const byPriority = first({ priorities: { n2: 5, n3: 1 }, returnAfterMs: 0 });
  t.ok(byPriority.has("n2") && !byPriority.has("n1"), [...byPriority].join());
});

t.test("the leadership returns once, and a failover is as quick as without a preference", async (t) => {
  const plain = run(ofN1, { 1000: cut(2_000) }, 8_000);
  const near = run({ ...ofN1, returnAfterMs: 1_000 }, { 1000: cut(2_000) }, 8_000);
  t.equal(near.failure, null);
  t.equal(plain.ids.length, 2, "without a time it doesn't return");
  t.same(near.led.slice(0, 2), plain.led);
  t.same(near.ids.slice(2), ["n1"]);
  t.ok((near.returns[0]?.atMs ?? 0) >= 4_000, "after it has been sound for that time");
});

t.test("not during a job, nor to a node that comes and goes", async (t) => {
  const near = { ...ofN1, returnAfterMs: 1_000 };
  const { returns } = run({ ...near, job: { fromMs: 2_000, toMs: 6_000 } }, { 1000: cut(1_500) }, 9_000);
  t.ok(returns.length === 1 && (returns[0]?.atMs ?? 0) >= 7_000, JSON.stringify(returns));
  const kills = Array.from({ length: 7 }, (_, at) => [1_000 + 900 * at, { kind: "killPostgres", node: n1 }]);
  t.same(
    run(near, Object.fromEntries(kills), 7_000).returns.filter(({ atMs }) => atMs < 7_400),
    [],
  );
});

t.test("a pause holds for an orchestrator that starts later, and ends by itself", async (t) => {
  const pause = { atMs: 800, ms: 5_000, lateMs: { n3: 3_000 } };
  const steps: Record<number, Action> = {
    1000: cut(60_000),
    1100: { kind: "killOrchestrator", at: 0, downMs: 500 },
    1200: { kind: "killOrchestrator", at: 1, downMs: 1_500 },
    2000: { kind: "clockJump", name: "n2", ms: 3_600_000 },
    2100: { kind: "clockJump", name: "n3", ms: -3_600_000 },
  };
  const { failure, led } = run({ ...ofN1, pause }, steps, 9_000);
  t.equal(failure, null);
  const atMs = led[1]?.atMs ?? 0;
  t.ok(atMs >= 5_800 && atMs < 6_800, `the node that learnt of it late doesn't lengthen it: ${atMs}`);
});

t.test("during a pause the same node leads again, and an operator can fail over", async (t) => {
  const paused = { ...ofN1, priorities: { n1: 2 }, pause: { atMs: 800, ms: 6_000 } };
  t.same(run(paused, { 1200: cut(2_000) }, 6_000).ids, ["n1", "n1"]);
  t.same(run(paused, { 1200: { kind: "killPostgres", node: n1 } }, 6_000).ids, ["n1", "n1"]);
  const byHand: Action = { kind: "change", at: 0, candidate: n3, lease: false };
  t.same(run({ ...paused, returnAfterMs: 100 }, { 1200: cut(2_000), 2500: byHand }, 6_000).ids, ["n1", "n3"]);
});

t.test("worlds with faults", async (t) => {
  const seeds = Array.from({ length: 100 }, (_, at) => leadershipSeeds + at);
  t.ok(seeds.some((seed) => planOf(seed).leadership?.pause !== undefined));
  t.same(
    seeds.flatMap((seed) =>
      [runSeed(seed).failure].flatMap((each) => (each === null ? [] : `${seed}: ${each.message}`)),
    ),
    [],
  );
});
