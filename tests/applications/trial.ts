/**
 * Real applications go through import, a new shard, plan, move, their own upgrade, killed
 * leaders and a split, and must do at each stage what they do on one PostgreSQL. It needs Go and Python with pip.
 * QUORATE_TRIAL_APPLICATIONS=miniflux and QUORATE_TRIAL_NODES=1 make a run smaller. With QUORATE_TRIAL_HOLD=1, a failed
 * step leaves everything running, and can be repeated or skipped.
 */
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { messageOf, sendSignal } from "@quorate/common";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t, { type Test } from "tap";
import { timeoutMs } from "./application.ts";
import { bugsink } from "./bugsink.ts";
import { miniflux } from "./miniflux.ts";
import { Pair } from "./pair.ts";
import { Steps } from "./steps.ts";
import { synapse } from "./synapse.ts";

const chosen = process.env["QUORATE_TRIAL_APPLICATIONS"]?.split(",");
const applications = [synapse, bugsink, miniflux].filter(({ name }) => chosen?.includes(name) ?? true);
const nodes = Number(process.env["QUORATE_TRIAL_NODES"] ?? 3);

/** Concurrent transactions get this on one server too, but not in every run. */
const conflict = "40001";
const sessionEnded = "57P01";
const leaderLost = [sessionEnded, "08006", "08007"];

const dir = await mkdtemp(path.join(tmpdir(), "quorate-trial-"));
t.teardown(() => process.env["QUORATE_KEEP"] ?? rm(dir, { recursive: true }));
const [old, plain] = [await startPostgres(), await startPostgres()];
t.teardown(() => Promise.all([old.stop(), plain.stop()]));
const cluster = await ShardedCluster.prepare(t, { shards: 1, nodes, most: 3 });
const steps = new Steps(dir);
const quorate = (words: string, ...more: string[]) =>
  steps.take(`quorate ${words}`, () => cluster.run(...words.split(" "), ...more));
await quorate(`up --as-machines --detach --no-backup --nodes ${nodes} --base-port ${cluster.basePort}`);
const url = new URL(cluster.shard("s1").gatewayUrls[0] ?? "");
const gateway = {
  port: Number(url.port),
  authority: cluster.shard("s1").authority,
  login: `${url.username}:${url.password}`,
};

/** An application leaves this set when a stage rejects, because its later answers would mean nothing. */
const pairs = new Set<Pair>();
for (const application of applications) {
  const { name, isImported } = application;
  const create = `create role ${name} login password 'secret'; create database ${name} owner ${name} template template0 encoding 'UTF8' locale 'C'`;
  await plain.sql(create);
  await (isImported ? old.sql(create) : quorate(`database create ${name} --locale C`));
  const login = `${name}:secret`;
  const pair = await Pair.prepare(application, dir, isImported ? { port: old.port, login } : gateway, {
    port: plain.port,
    login,
  });
  t.teardown(() => pair.stop());
  pairs.add(pair);
}

type Act = (t: Test, pair: Pair) => Promise<unknown>;

/** The applications go through a stage at the same time. `allowed`: the codes of errors that it may give them. */
async function stage(t: Test, title: string, act: Act, allowed: readonly string[] = []): Promise<void> {
  const each = [...pairs].map((pair) =>
    t.test(`${pair.application.name}: ${title}`, async (t) => {
      await act(t, pair).catch((error: unknown) => {
        t.fail("the stage is completed", { error: messageOf(error) });
        pairs.delete(pair);
        return pair.stop();
      });
      pair.compareFailures(t, [conflict, ...allowed]);
    }),
  );
  await Promise.all(each);
}

async function finishWorkflow(name: string): Promise<void> {
  await quorate(`workflow switch ${name} --max-pause 60s`);
  await quorate(`workflow complete ${name}`);
}

let lastSharding: Promise<unknown> = Promise.resolve();

/** The cluster refuses a second such command while one is running. */
function shardDatabase(name: string): Promise<unknown> {
  lastSharding = Promise.allSettled([lastSharding]).then(() => quorate(`database shard ${name}`));
  return lastSharding;
}

const planOf = async (...args: string[]) => JSON.parse(await cluster.run("shard", "plan", "--json", ...args));

/** Keys may be random, so a third shard with a quarter of the range isn't sure to get any. */
async function checkSpread(t: Test, { application }: Pair): Promise<void> {
  for (const table of application.spreadTables) {
    const rows = await Promise.all(
      cluster.names.map((shard) => cluster.query(shard, `select from ${table}`, application.name)),
    );
    const counts = rows.map(({ length }) => length);
    t.ok(
      counts.filter((count) => count > 0).length > 1,
      `the shards have ${counts.join(", ")} rows of ${table}`,
    );
  }
}

const start = (pair: Pair, version: string) =>
  steps.take(`${pair.application.name} ${version} starts`, async () => {
    await pair.stop();
    await pair.start(version);
  });

const round: Act = (t, pair) => steps.take(t.name, () => pair.compareRound(t));

/**
 * Returns before the failover, so that the applications' requests meet it. The leader's sidecar is frozen until then,
 * because otherwise it might restart its PostgreSQL in time to lead again.
 */
async function killLeader(name: string): Promise<{ outcome: Promise<string> }> {
  const shard = cluster.shard(name);
  const leader = await shard.leader();
  if (nodes < 3) {
    shard.killPostgres(leader);
    return { outcome: Promise.resolve(`${name} has too few nodes for a failover`) };
  }
  const sidecar = shard.sidecarPid(leader);
  sendSignal(sidecar, "SIGSTOP");
  shard.killPostgres(leader);
  const outcome = shard
    .waitForLeader((id) => id !== leader, timeoutMs)
    .then((next) => `${name} has failed over from ${leader} to ${next}`)
    .finally(() => sendSignal(sidecar, "SIGCONT"));
  return { outcome };
}

const begin: Act = async (t, pair) => {
  await start(pair, pair.application.versions.earlier);
  await round(t, pair);
};

const move: Act = async (t, pair) => {
  const { name, isImported, plan: wanted } = pair.application;
  const source = `postgresql://postgres@127.0.0.1:${old.port}/${name}`;
  // Only the server on which the application has run has counted its writes.
  const plan = await planOf(...(isImported ? [source] : ["--database", name]), ...wanted.options);
  if (isImported) {
    await quorate(`import ${source}`);
    await finishWorkflow(`import-${name}`);
    pair.ours.witness.target = gateway;
  }
  await shardDatabase(name);
  t.match(plan, { verdict: "shard", tenant: { table: wanted.tenants }, tables: wanted.tables }, "the plan");
  const file = path.join(dir, `${name}.json`);
  await writeFile(file, JSON.stringify(plan));
  await quorate(`move --name move-${name} --plan`, file);
  await round(t, pair).finally(() => finishWorkflow(`move-${name}`));
  await round(t, pair);
};

const upgrade: Act = async (t, pair) => {
  const { name, versions, migrations, plan } = pair.application;
  const before = await pair.countMigrations();
  await start(pair, versions.later);
  const count = (await pair.countMigrations()) - before;
  t.ok(count >= migrations.atLeast, `${count} migrations have run`);
  await round(t, pair);
  await checkSpread(t, pair);
  t.match((await planOf("--database", name)).tenant, { table: plan.tenants }, "the tenants stay");
};

const split: Act = async (t, pair) => {
  const { name } = pair.application;
  await quorate(`reshard split s2 --into s2,s3 --database ${name}`);
  await finishWorkflow(`reshard-${name}`);
  await round(t, pair);
  await checkSpread(t, pair);
  await quorate(`shard compare --database ${name}`);
  await pair.stop();
};

await t.test("real applications on shards", async (t) => {
  t.jobs = pairs.size;
  await stage(t, "before shards", begin);

  await quorate("shard add --accept-limits");
  // With fewer than three nodes, the restarts of "shard add" can't go unnoticed.
  await stage(t, "during and after the move", move, nodes < 3 ? leaderLost : [sessionEnded]);
  await stage(t, "its later release", upgrade);

  const kills = await Promise.all(cluster.names.map(killLeader));
  await stage(t, "after both leaders were killed", round, leaderLost);
  for (const { outcome } of kills) {
    t.pass(await outcome);
  }
  await steps.take("the killed nodes return", () => cluster.waitUntilWhole(timeoutMs));

  await quorate("shard add");
  await stage(t, "after a split", split);

  for (const pair of [...pairs].filter(({ ours }) => ours.driver.runOwnTests === undefined)) {
    pairs.delete(pair);
  }
  await stage(t, "its own tests, on three shards", (t, pair) =>
    steps.take(t.name, () => pair.compareOwnTests(t)),
  );
  t.same(steps.held, [], "no step has needed a repair");
});
