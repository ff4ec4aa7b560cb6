// needs: postgres
import { readdirSync } from "node:fs";
import { coordinatorId, term } from "@quorate/consensus";
import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import {
  askOnce,
  askToSuspend,
  suspendWhole,
  throughGateway,
  untilSuspended,
} from "@quorate/lab/clusters/sleeper.ts";
import { connectSidecar } from "@quorate/proto";
import t from "tap";

const cluster = await TestCluster.prepare(t, { asMachines: false, gateway: true, zones: "a" });
t.before(async () => {
  await cluster.up();
  await askOnce(cluster, "create table kept as select 7 as n");
});

t.test("an idle connection keeps its settings and statements, and wakes the cluster", async (t) => {
  const client = await throughGateway(cluster);
  t.teardown(() => client.end());
  const prepared = { name: "p", text: "select n, current_setting('work_mem') as memory from kept" };
  await client.query("set work_mem = '7MB'");
  await client.query(prepared);
  t.match(await done(t, cluster, "cluster", "suspend"), "is suspended");
  for (const id of cluster.ids) {
    t.throws(() => cluster.postmasterPid(id));
  }
  t.match(await done(t, cluster, "status"), /^cluster main: suspended/, "no alarm comes before it");
  t.same((await client.query(prepared)).rows, [{ n: 7, memory: "7MB" }]);
});

t.test("what would be lost keeps it awake", async (t) => {
  await cluster.waitUntilWhole();
  const client = await throughGateway(cluster);
  t.teardown(() => client.end());
  await client.query("create temp table mine as select 1 as n");
  await t.rejects(askToSuspend(cluster), /app has a session in database app/);
  t.same((await client.query("table mine")).rows, [{ n: 1 }]);
  await client.query("drop table mine; create unlogged table cache as select 1 as n");
  const refused = await quorate("cluster", "suspend", "--dir", cluster.dir);
  t.match(refused, { code: 1, stderr: /unlogged table public.cache in database app would be emptied/ });
  await askToSuspend(cluster, true);
  t.equal(await askOnce(cluster, "select count(*) from cache"), "0", "control: by force it is lost");
});

t.test("it stays suspended when all sidecars start again, and a reader wakes it", async (t) => {
  await suspendWhole(cluster);
  const promises = async () => (await cluster.picture()).nodes.map(({ promisedTerm }) => promisedTerm);
  const before = await promises();
  for (const id of cluster.ids) {
    cluster.killSidecar(id);
  }
  await untilSuspended(cluster);
  t.same(await promises(), before);
  const sidecar = connectSidecar(grpcAddress(cluster.node(cluster.ids[0] ?? "")));
  t.teardown(() => sidecar.close());
  const late = { term: term(1), coordinator: coordinatorId("late"), reason: "a test" };
  t.notOk((await sidecar.recruit(late)).ok);
  t.match((await sidecar.getStatus()).postgres, /^stop/, "a late request leaves no Postgres running");
  t.equal(await askOnce(cluster, "table kept", "read"), 7);
});

t.test("it suspends itself after the idle time", async (t) => {
  await done(t, cluster, "cluster", "suspend", "--after", "2s");
  await untilSuspended(cluster);
  for (const id of cluster.ids) {
    const segments = readdirSync(`${paths.node(cluster.dir, id)}/data/pg_wal`).filter((name) =>
      /^[0-9A-F]{24}$/.test(name),
    );
    t.ok(segments.length <= 3, `wakes have piled up no WAL on ${id}: ${segments}`);
  }
  t.match(await done(t, cluster, "cluster", "resume"), "is awake");
  t.equal(await askOnce(cluster, "show wal_keep_size"), "1GB");
});
