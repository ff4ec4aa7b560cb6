// needs: postgres
/** The servers' clock is days ahead, and is then set back. No timer may wait until the wrong time has come again. */
import { rm, symlink } from "node:fs/promises";
import path from "node:path";
import { makePostgresTempDirectory, poll } from "@quorate/common";
import { expectOk, makeCluster } from "@quorate/lab/servers/cluster.ts";
import { majority } from "@quorate/lab/servers/three-nodes.ts";
import { setClock, wrongClocksEnvironment } from "@quorate/lab/servers/wrong-clocks.ts";
import t from "tap";

const library = await makePostgresTempDirectory("quorate-clock-");
t.teardown(() => rm(library, { recursive: true, force: true }));
Object.assign(process.env, await wrongClocksEnvironment(library));

const cluster = await makeCluster({ nodes: 3, settings: ["autovacuum = off"] });
t.teardown(() => cluster.dispose());
const [n1, n2, n3] = [cluster.node("n1"), cluster.node("n2"), cluster.node("n3")];
const setAhead = () => setClock(cluster.dir, 3 * 86_400_000);
const setBack = () => setClock(cluster.dir, 0);

setAhead();
await Promise.all(cluster.servers.map((server) => server.start()));
await cluster.lead("n1", 2, majority, ["n2"]);
await n1.sql("create table t as select 1 as a");
t.beforeEach(setAhead);

t.test("the WAL writer goes on flushing, as the archiver may need it to", async (t) => {
  const client = await n1.connect();
  const rollBackAndWait = async () => {
    await client.query("begin; insert into t values (2); rollback");
    const end = await n1.value("select pg_current_wal_insert_lsn()");
    await n1.untilValue(`select pg_current_wal_flush_lsn() >= '${end}'`, "t");
  };
  await rollBackAndWait();
  setBack();
  await t.resolves(rollBackAndWait());
});

t.test("a follower tries again to reach its leader", async (t) => {
  const detour = path.join(cluster.dir, "detour");
  const conninfo = n1.conninfoFor("n3").replace(n1.socketDirectory, detour);
  expectOk(await n3.ask({ cmd: "follow", term: 2, leader: "n1", conninfo }));
  const hasFailed = async () => (await n3.log()).includes("could not connect to the primary server");
  await poll(hasFailed, { what: "a failed attempt", timeoutMs: 30_000 });
  setBack();
  await symlink(n1.socketDirectory, detour);
  await t.resolves(n3.untilValue("select count(*) from t", "1"));
});

t.test("the control socket goes on with its events while nothing changes", async (t) => {
  const watcher = await n1.control();
  expectOk(await watcher.request({ cmd: "watch", intervalMs: 100 }));
  await watcher.nextEvent();
  setBack();
  const twentyEvents = async () => {
    for (let i = 0; i < 20; i++) {
      await watcher.nextEvent();
    }
  };
  await t.resolves(twentyEvents());
});

t.test("a command times out", async (t) => {
  const control = await n2.control();
  expectOk(await control.request({ cmd: "fence", term: 3 }));
  const source = { from: "n1", conninfo: `host=${path.join(cluster.dir, "nobody")}` };
  const target = { term: 2, lsn: "1/0" };
  const fetched = control.request({ cmd: "fetch", term: 3, ...source, target, timeoutMs: 1_000 });
  // Requests are executed in their order, so the fetch has begun when this one is answered.
  expectOk(await control.request({ cmd: "status" }));
  setBack();
  await t.resolveMatch(fetched, { code: "timeout" });
});
