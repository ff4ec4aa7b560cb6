// needs: postgres, other-majors, alone
// timeout: 25 minutes
/** Preferred leaders, a paused failover and a delayed observer, on three nodes (docs/production.md). Each case can run alone. */
import { poll, sleep } from "@quorate/common";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { metricsOf } from "@quorate/lab/clusters/backup-cluster.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import pg from "pg";
import t from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";

const cluster = await TestCluster.start(t, {
  gateway: true,
  asMachines: process.env["QUORATE_AS_MACHINES"] === "1",
});
await cluster.waitUntilWhole();
const members = cluster.ids;
const patiently = { timeoutMs: 120_000, intervalMs: 200 };
const run = (...words: string[]) => quorate(...words, "--dir", cluster.dir);

const value = (id: string, text: string): Promise<unknown> =>
  withClient(
    cluster.superuser(id),
    async (client) => (await client.query({ text, rowMode: "array" })).rows[0]?.[0],
  );

async function leaderAndOther(): Promise<[string, string]> {
  const { leader } = await cluster.waitForPicture(
    "all members",
    ({ leader, nodes }) => leader !== null && nodes.every(({ id, streaming }) => id === leader || streaming),
    patiently,
  );
  return [leader ?? "", members.findLast((id) => id !== leader) ?? ""];
}

/** Writes through the gateway until the result is called. That gives the errors. */
async function startWriter(): Promise<() => Promise<string[]>> {
  const client = new pg.Client({ connectionString: gatewayUrl(cluster.open) ?? "" });
  const errors: string[] = [];
  client.on("error", ({ message }) => errors.push(message));
  await client.connect();
  await client.query("create table if not exists beats (at timestamptz)");
  let isWanted = true;
  const writing = (async () => {
    while (isWanted && errors.length === 0) {
      await client
        .query("insert into beats values (now())")
        .catch(({ message }: Error) => errors.push(message));
      await sleep(20);
    }
  })();
  return async () => {
    isWanted = false;
    await writing;
    await client.end();
    return errors;
  };
}

t.test("the leadership goes to the preferred node without an error, and stays", async (t) => {
  t.teardown(() => run("leader", "prefer", "--reset"));
  const [, wanted] = await leaderAndOther();
  t.match(await run("leader", "prefer", "--zone", "nowhere"), {
    stderr: /no node that can lead is in the zone/,
  });
  const stop = await startWriter();
  await done(t, cluster, "leader", "prefer", "--priority", `${wanted}=5`, "--return-after", "3s");
  await cluster.waitForLeader((id) => id === wanted, patiently.timeoutMs);
  const { term } = await cluster.waitUntilWhole();
  await sleep(8_000);
  t.same(await stop(), []);
  t.match(await cluster.picture(), { leader: wanted, term });
  t.match(await done(t, cluster, "status"), `Preferred leader: priority ${wanted}=5`);

  cluster.killPostgres(wanted);
  await cluster.waitForPicture("a failover", (now) => now.leader !== null && now.term > term, patiently);
  t.equal(
    await cluster.waitForLeader((id) => id === wanted, patiently.timeoutMs),
    wanted,
    "it returns after a crash",
  );
});

t.test("not during a job", async (t) => {
  t.teardown(() => run("leader", "prefer", "--reset"));
  const [leader] = await leaderAndOther();
  await done(t, cluster, "leader", "prefer", "--priority", `${leader}=5`, "--return-after", "2s");
  await done(t, cluster, "cluster", "restart");
  const ended = Date.now();
  await cluster.waitForLeader((id) => id === leader, patiently.timeoutMs);
  const returns = async () =>
    (JSON.parse(await done(t, cluster, "events", "--json")) as { at: string; reason: string }[])
      .filter(({ reason }) => reason.startsWith(`${leader} is preferred`))
      .map(({ at }) => Date.parse(at));
  await poll(async () => (await returns()).some((atMs) => atMs > ended), {
    what: "a return after the job",
    ...patiently,
  });
});

t.test("a pause keeps the leadership where it is, and ends by itself", async (t) => {
  const [leader, other] = await leaderAndOther();
  await done(t, cluster, "leader", "pause-failover", "45s");
  const pausedAtMs = performance.now();
  t.match((await run("status")).stdout, /AUTOMATIC FAILOVER IS PAUSED/);
  t.match(await metricsOf(cluster, other), /^quorate_failover_paused_seconds\{.*\} [1-9]/m);
  const { term } = await cluster.picture();
  cluster.killPostgres(leader);
  t.match(
    await cluster.waitForPicture("a new term", (now) => now.leader !== null && now.term > term, patiently),
    { leader },
    "the same node leads again",
  );

  await leaderAndOther();
  await done(t, cluster, "node", "stop", leader, "--force");
  cluster.killSidecar(other);
  await poll(async () => (await run("explain")).stdout.includes("automatic failover is paused"), {
    what: "an orchestrator to say why it waits",
    ...patiently,
  });
  await cluster.waitForLeader((id) => id !== leader, patiently.timeoutMs);
  const tookMs = performance.now() - pausedAtMs;
  t.ok(tookMs > 40_000, `no other node leads for ${Math.round(tookMs)} ms`);
  assertWithin(t, tookMs, 75_000, "until another node leads");
  await done(t, cluster, "node", "start", leader);
  t.notMatch((await run("status")).stdout, /PAUSED/);
});

t.test("during a pause failover works by hand, and the pause can be ended without a leader", async (t) => {
  t.teardown(() => run("leader", "resume-failover"));
  const [, other] = await leaderAndOther();
  await done(t, cluster, "leader", "pause-failover", "1h");
  await done(t, cluster, "failover", "--to", other);
  await leaderAndOther();
  await done(t, cluster, "node", "stop", other, "--force");
  await sleep(5_000);
  t.equal((await cluster.picture()).leader, null);
  t.match(await done(t, cluster, "leader", "resume-failover"), "is on again");
  await cluster.waitForLeader((id) => id !== other);
  await done(t, cluster, "node", "start", other);
});

t.test("a delayed observer holds nothing up, gets no reads, and gives data back", async (t) => {
  const [leader] = await leaderAndOther();
  await value(leader, "create table precious as select 42 as n");
  t.match(await run("node", "add", "--delay", "1h"), { stderr: /add --observer/ });
  await done(t, cluster, "node", "add", "--id", "late", "--observer", "--delay", "1h");
  const has = async () => (await value("late", "select to_regclass('precious')::text")) === "precious";
  await poll(async () => (await value("late", "show recovery_min_apply_delay")) === "1h", {
    what: "the delay",
    ...patiently,
  });
  t.ok(await has(), "it was copied after the table was made");
  await value(leader, "drop table precious");

  await done(t, cluster, "cluster", "restart");
  await done(t, cluster, "cluster", "set", "max_connections=150");
  await done(t, cluster, "cluster", "set", "max_connections=120");
  await done(t, cluster, "policy", "set", "any-n:n=2");
  await sleep(20_000);
  const [now] = await leaderAndOther();
  const status = await done(t, cluster, "status");
  t.match(status, /late .*streaming, delayed by 1h/);
  t.notMatch(status, /CHECK/);
  t.notMatch(await done(t, cluster, "events"), /restarted Postgres of late|data of late/);
  t.equal(await value("late", "show hot_standby_feedback"), "off");
  const end = await value(now, "select pg_current_wal_flush_lsn()");
  await poll(async () => (await value("late", `select pg_last_wal_receive_lsn() >= '${end}'`)) === true, {
    what: "it to receive the whole log",
    ...patiently,
  });
  for (let round = 0; round < 20; round++) {
    const client = { connectionString: gatewayUrl(cluster.open, "read") ?? "" };
    const { rows } = await withClient(client, (each) => each.query("select to_regclass('precious') as name"));
    t.equal(rows[0].name, null, "no read is an hour old");
  }

  await done(t, cluster, "node", "delay", "late", "24d");
  t.equal(await value("late", "select n from precious"), 42);
  t.match(await run("node", "delay", now, "1h"), { stderr: /only an observer/ });
  await done(t, cluster, "node", "delay", "late", "0");
  await poll(async () => !(await has().catch(() => true)), { what: "it to catch up", ...patiently });
  await done(t, cluster, "node", "remove", "late", "--purge");
});

t.test("shards: a preference and a pause cover all of them", async (t) => {
  const shards = await ShardedCluster.start(t, { shards: 2, nodes: 3 });
  await shards.waitUntilWhole();
  const all = shards.names.map((name) => shards.shard(name));
  const zone = all[0]?.open.file.nodes.at(-1)?.zone ?? "";
  await shards.run("leader", "prefer", "--zone", zone, "--return-after", "2s");
  for (const shard of all) {
    await shard.waitForLeader((id) => shard.node(id).zone === zone, patiently.timeoutMs);
  }
  await shards.waitUntilWhole();
  await shards.run("leader", "pause-failover", "1h");
  const paused = () =>
    Promise.all(all.map(async (each) => (await each.picture()).failoverPausedSeconds !== undefined));
  t.same(await paused(), [true, true]);
  await shards.run("leader", "resume-failover");
  t.same(await paused(), [false, false]);
});
