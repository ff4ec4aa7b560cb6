// needs: postgres
/**
 * A bank over three shards. Its gateways, leaders, deciders, orchestrators and sidecars are killed at each step of the
 * commit (S3). A proxy holds the step, and the shards are asked whether it has been reached.
 *
 * QUORATE_KILLS: default 16. QUORATE_NODES: of each shard, default 1. QUORATE_LANES: gateways at once, default 1.
 * QUORATE_SEED repeats the choices, but not the timing. QUORATE_MINUTES ends the kills early. QUORATE_RESULTS names a
 * directory for this run's figures, which kills/tally.ts adds up.
 */
import { mkdirSync } from "node:fs";
import path from "node:path";
import { poll, sleep } from "@quorate/common";
import { writeJson } from "@quorate/control/providers/local/files.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { Random } from "@quorate/lab/random.ts";
import { test } from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";
import { Gateway } from "./kills/gateway.ts";
import { HoldingProxy } from "./kills/proxy.ts";
import { type Lane, type NodeKill, Rounds } from "./kills/rounds.ts";
import { type Step, steps } from "./kills/steps.ts";
import { describeTally, type Tally, victims } from "./kills/tally.ts";
import { undamp } from "./kills/undamp.ts";
import { mostInDoubtMs, patiently, Watch } from "./kills/watch.ts";
import { mistakesIn, openBooks, readBooks } from "./lib/books.ts";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const kills = setting("KILLS", 16);
const seed = setting("SEED", 1);
const accounts = 900;
/** The others are gateways. */
const nodeKills = Math.max(4, Math.round(kills * 0.1));
const nodeTurns: readonly NodeKill[] = [
  { victim: "decider", orchestrator: true },
  { victim: "leader" },
  { victim: "sidecar" },
  { victim: "leader", orchestrator: true },
  { victim: "decider" },
];
const gatewaySteps = steps.filter(({ obstacle }) => obstacle !== "quorum");
const mostTries = 10;
const stepNamed = (name: string) => steps.find((step) => step.name === name) as Step;
const killsIn = ({ counts }: Rounds) => victims.reduce((sum, each) => sum + (counts[each] ?? 0), 0);

async function tryTo(kill: () => Promise<boolean>): Promise<void> {
  for (let tries = 0; tries < mostTries && !(await kill()); tries++) {
    await sleep(100 * tries);
  }
}

/** The first lane kills nodes, and the others gateways. Neither kind gets far ahead. */
async function killAll(rounds: Rounds, [first, ...others]: readonly Lane[]): Promise<void> {
  const untilMs = performance.now() + setting("MINUTES", Infinity) * 60_000;
  const ofGateways = () => rounds.counts["gateway"] ?? 0;
  const ofNodes = () => killsIn(rounds) - ofGateways();
  const lead = () => ofGateways() - (ofNodes() * (kills - nodeKills)) / nodeKills;
  let failed = false;
  const run = async (goesOn: () => boolean, mayGo: () => boolean, kill: () => Promise<void>) => {
    while (goesOn() && !failed && performance.now() < untilMs) {
      await (mayGo() ? kill() : sleep(200)).catch((error: unknown) => {
        failed = true;
        throw error;
      });
    }
  };
  let [nodeTurn, gatewayTurn] = [0, 0];
  const killNode = () => {
    const kill = nodeTurns[nodeTurn++ % nodeTurns.length] as NodeKill;
    return tryTo(() => rounds.killNode(first as Lane, kill));
  };
  const killGateway = (lane: Lane) => {
    const step = gatewaySteps[gatewayTurn++ % gatewaySteps.length] as Step;
    return tryTo(() => rounds.killGateway(lane, step));
  };
  const needsGateways = () => ofGateways() < kills - nodeKills || gatewayTurn < gatewaySteps.length;
  const ends = await Promise.allSettled([
    run(
      () => ofNodes() < nodeKills,
      () => lead() > -20,
      killNode,
    ),
    ...others.map((lane) =>
      run(
        needsGateways,
        () => lead() < 20,
        () => killGateway(lane),
      ),
    ),
  ]);
  for (const end of ends) {
    if (end.status === "rejected") {
      throw end.reason;
    }
  }
}

test(`a bank survives ${kills} kills at the steps of its commits (seed ${seed})`, async (t) => {
  const cluster = await ShardedCluster.start(t, { shards: 3, nodes: setting("NODES", 1) });
  undamp(cluster);
  await openBooks(cluster, accounts);
  const [proxy, watch] = [new HoldingProxy(), new Watch(cluster)];
  await proxy.open(cluster);
  const lanes: Lane[] = [];
  for (let at = 0; at <= setting("LANES", 1); at++) {
    const gateway = await Gateway.start(cluster, `lane${at}`, proxy.detours);
    lanes.push({ gateway, random: Random.stream(seed, `lane ${at}`) });
  }
  t.teardown(() => {
    for (const { gateway } of lanes) {
      gateway.stop();
    }
    watch.close();
    proxy.close();
  });
  const onShards = cluster.names.map(async (name) => {
    const rows = await cluster.query<{ id: number }>(name, "select id from accounts");
    return [name, rows.map(({ id }) => id)] as const;
  });
  const rounds = new Rounds({ cluster, watch, proxy, accounts: new Map(await Promise.all(onShards)) });
  const mistakes = async () => {
    await rounds.rest();
    return mistakesIn(await readBooks(cluster), accounts, rounds.transfers);
  };

  const startMs = performance.now();
  const progress = setInterval(() => t.comment(`${killsIn(rounds)} of ${kills} kills`), 60_000);
  await killAll(rounds, lanes).catch((error: unknown) => t.error(error));
  clearInterval(progress);
  const found = await mistakes();
  const late = [...watch.inDoubtMs].filter(([, ms]) => ms >= mostInDoubtMs);
  for (const { heard, answered } of rounds.transfers.values()) {
    rounds.count(answered === undefined ? "transfers without a COMMIT" : `transfers told as ${heard}`);
  }
  const tally: Tally = {
    seeds: [seed],
    counts: {
      ...rounds.counts,
      mistakes: found.length,
      "branches in doubt for 1 s or longer": [...watch.inDoubtMs.values()].filter((ms) => ms >= 1_000).length,
      "branches in doubt for 5 s or longer": late.length,
      "losses of a leader without a kill": watch.unplanned,
      seconds: Math.round((performance.now() - startMs) / 1000),
    },
    longestInDoubtMs: [...watch.inDoubtMs.values()].reduce((a, b) => Math.max(a, b), 0),
  };
  t.comment(describeTally(tally));
  const results = process.env["QUORATE_RESULTS"];
  if (results !== undefined) {
    mkdirSync(results, { recursive: true });
    writeJson(path.join(results, `kills-${seed}.json`), tally);
  }
  t.same(found, [], "the sum is constant, no acknowledged transfer is lost, and none is half there");
  assertWithin(t, tally.longestInDoubtMs, mostInDoubtMs, "in doubt while all shards had leaders");
  const unreached = gatewaySteps.filter(
    ({ name, resolver }) => !resolver && !(`gateway: ${name}` in tally.counts),
  );
  t.same(unreached, [], "a gateway was killed at each of its steps");

  await t.test("control: broken commits are found", async (t) => {
    const lane = lanes[0] as Lane;
    const wrong = async () => (await mistakes()).filter((each) => !found.includes(each)).join("; ");
    const slow = { shards: ["s1", "s2"], step: stepNamed("before the decision") };
    const isLate = () =>
      [...watch.inDoubtMs.values()].filter((ms) => ms >= mostInDoubtMs).length > late.length;
    await tryTo(() =>
      rounds.hold(lane, [slow], async ([transfer]) => {
        const before = new Set(watch.hinderedUntilMs.keys());
        await transfer?.hinder();
        for (const id of [...watch.hinderedUntilMs.keys()].filter((each) => !before.has(each))) {
          watch.hinderedUntilMs.delete(id);
        }
        return poll(isLate, { what: "a transaction that stays in doubt to be noticed", ...patiently });
      }),
    );
    t.ok(isLate(), "a resolver that can't work");
    t.equal(await wrong(), "");

    const forge = (text: string) => text.replace("quorate.decide(", "concat        (");
    await tryTo(() =>
      rounds.killGateway(lane, { ...stepNamed("after the decision"), decided: false }, forge),
    );
    t.match(
      await wrong(),
      /the sum is .* has 1 of [23] entries/,
      "a decider that commits without a decision",
    );

    const aborts = (text: string) => text.replace("PREPARE TRANSACTION '", "ROLLBACK; SELECT    '");
    await rounds.hold(
      lane,
      [{ shards: ["s1", "s2"], step: stepNamed("after COMMIT PREPARED"), forge: aborts }],
      async () => false,
    );
    t.match(await wrong(), /\(committed\) has 1 of 2 entries/, "a participant that doesn't prepare");
  });
});
