// needs: postgres
/** Our WAL is stock WAL, and nodes of release 0.3 miss no ruleset because of that (docs/internals/protocol.md). */
import { cp, readFile, rm, writeFile } from "node:fs/promises";
import { endianness } from "node:os";
import path from "node:path";
import { poll, run, runAsPostgres } from "@quorate/common";
import { type Cluster, expectOk, makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import { repoint, stockBin, untilSql } from "@quorate/lab/servers/stock.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { type Test, test } from "tap";
import { repoRoot } from "../../scripts/lib/repo.ts";

const bin = await stockBin("patched");

/** A stopped server without our library, whose data directory `fill` makes. */
async function stockServer(t: Test, fill: (data: string) => Promise<unknown>): Promise<Server> {
  const cluster = await makeCluster({ nodes: 1, bin });
  t.teardown(() => cluster.dispose());
  const server = cluster.node("n1");
  await rm(server.data, { recursive: true });
  await fill(server.data);
  await server.configure(`shared_preload_libraries = ''\ncluster_name = 'stock'`);
  await server.configure(`unix_socket_directories = '${server.socketDirectory}'`);
  return server;
}

const baseBackupOf = (source: Server) => (data: string) =>
  runAsPostgres(
    path.join(bin, "pg_basebackup"),
    ["-h", source.socketDirectory, "-p", "5432", "-U", "postgres", "-D", data, "-c", "fast", "--no-sync"],
    { timeoutMs: 120_000 },
  );

const changeRules = async (leader: Server, term: number, version: number) =>
  expectOk(await leader.ask({ cmd: "ruleset", term, version, rule: majority, text: `{"v":${version}}` }));

const untilApplied = (server: Server, version: number) =>
  server.untilStatus(`ruleset ${version}`, ({ ruleset }) => ruleset?.version === version);

const untilLogged = (server: Server, text: string) =>
  poll(async () => (await server.log()).includes(text), { what: `"${text}"`, timeoutMs: 60_000 });

/** The ruleset records after a position, each as "stock" or "old". */
async function recordsAfter(server: Server, lsn: string | null | undefined): Promise<string[]> {
  const rows = await server.sql(`select case resource_manager when 'XLOG' then 'stock' else 'old' end
    from pg_get_wal_records_info('${lsn}', 'FF/0') where record_type in ('NOOP', 'RULESET') order by start_lsn`);
  return rows.flat();
}

test("a stock standby follows leader changes, also over terms that nobody has led", async (t) => {
  const cluster = await threeNodes(t);
  let leader = cluster.node("n1");
  const standby = await stockServer(t, baseBackupOf(leader));
  await standby.launch();
  await untilSql(standby);
  const failOver = async (to: string, term: number): Promise<void> => {
    await leader.kill9();
    await leader.start();
    const others = ["n1", "n2", "n3"].filter((id) => id !== to);
    await cluster.lead(to, term, majority, others);
    leader = cluster.node(to);
    await changeRules(leader, term, term + 1);
    await leader.sql(`insert into t values (${term})`);
    for (const id of others) {
      await cluster.node(id).untilValue("select max(a) from t", String(term));
    }
  };
  const rows = "select string_agg(a::text, ' ' order by a) from t";

  await failOver("n2", 3);
  await repoint(standby, leader);
  await standby.untilValue(rows, "3");
  await failOver("n3", 7);
  await repoint(standby, leader);
  await standby.untilValue(rows, "3 7");

  // It misses a whole term, of whose history the next leader has no file, as after a base backup.
  await repoint(standby, undefined);
  await failOver("n1", 10);
  await failOver("n2", 14);
  await rm(path.join(leader.data, "pg_wal/0000000A.history"));
  await repoint(standby, leader);
  await standby.untilValue(rows, "3 7 10 14");

  await standby.stop("immediate");
  await standby.launch();
  await untilSql(standby);
  await standby.sql("select pg_promote()");
  await standby.sql("insert into t values (15)");
  t.equal(await standby.value(rows), "3 7 10 14 15", "it restarts and takes over");
});

test("stock PostgreSQL recovers the directory of a killed leader, and decodes its WAL", async (t) => {
  const cluster = await makeCluster({ nodes: 1, settings: ["wal_level = logical"] });
  t.teardown(() => cluster.dispose());
  const n1 = cluster.node("n1");
  await n1.start();
  await cluster.lead("n1", 2, "n1");
  await n1.sql("create table t (a int)");
  await n1.sql("select pg_create_logical_replication_slot('s', 'test_decoding')");
  await n1.kill9();
  await n1.start();
  await cluster.lead("n1", 5, "n1");
  expectOk(await n1.ask({ cmd: "ruleset", term: 5, version: 6, rule: "n1", text: "{}" }));
  await n1.sql("insert into t values (1)");
  await n1.kill9();

  const stock = await stockServer(t, (data) => run("cp", ["-a", n1.data, data]));
  await rm(path.join(stock.data, "standby.signal"));
  await stock.launch({ standby: false });
  await stock.untilValue("select pg_is_in_recovery()::text", "false");
  t.same(await stock.sql("select a from t"), [["1"]]);
  t.same(
    await stock.sql(
      "select data from pg_logical_slot_get_changes('s', null, null, 'include-xids', '0', 'skip-empty-xacts', '1')",
    ),
    [["BEGIN"], ["table public.t: INSERT: a[integer]:1"], ["COMMIT"]],
  );
});

/** Restarts a follower. As "earlier" it doesn't say that it reads stock records, as release 0.3 doesn't. */
async function comeBack(server: Server, leader: Server, term: number, as: "earlier" | "current") {
  if (server.isRunning()) {
    await server.stop();
  }
  await server.start();
  const conninfo = leader.conninfoFor(server.id) + (as === "earlier" ? "\\ -cquorate_peer.notes=off" : "");
  expectOk(await server.ask({ cmd: "follow", term, leader: leader.id, conninfo }));
}

async function buildOldWalLibrary({ dir }: Cluster): Promise<string> {
  const directory = path.join(dir, "library");
  await cp(path.join(repoRoot, "extension/stock"), directory, { recursive: true });
  // An installation may name compilers and their options that this machine lacks.
  const options = [`PG_CONFIG=${path.join(bin, "pg_config")}`, "CC=gcc", "CFLAGS=-fPIC", "with_llvm=no"];
  await run("make", ["-C", directory, ...options], { timeoutMs: 120_000 });
  return path.join(directory, "quorate_old_wal");
}

test("old records are written only while a node of 0.3 may need them, and are read for ever", async (t) => {
  const cluster = await makeCluster({ nodes: 3 });
  t.teardown(() => cluster.dispose());
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  for (const server of cluster.servers) {
    await writeFile(path.join(server.data, "quorate_resource_manager"), "140\n");
    await server.start();
  }
  await untilSql(n1);
  const start = await n1.value("select pg_last_wal_replay_lsn()");
  await cluster.lead("n1", 10, majority, ["n2", "n3"]);
  await n1.sql("create extension pg_walinspect; create table t (a int)");
  await changeRules(n1, 10, 11);
  await untilApplied(n3, 11);
  t.same(await recordsAfter(n1, start), ["stock", "stock"], "a new cluster");
  const stock = await stockServer(t, baseBackupOf(n1));

  const since = await n1.value("select pg_current_wal_flush_lsn()");
  await comeBack(n3, n1, 10, "earlier");
  await untilLogged(n1, "a node runs an earlier release");
  await n2.sql("select pg_wal_replay_pause()");
  await n2.untilValue("select pg_get_wal_replay_pause_state()", "paused");
  const { lsn } = await changeRules(n1, 10, 12);
  await untilApplied(n3, 12);
  t.same(
    await recordsAfter(n1, since),
    ["old", "old"],
    "when a node has gone back: a repetition, and the change",
  );

  await n2.untilValue(`select (pg_last_wal_receive_lsn() >= '${lsn}')::text`, "true");
  await n3.stop();
  const { tailRulesets } = expectOk(await n2.ask({ cmd: "fence", term: 20 }));
  t.match(tailRulesets?.at(-1), { version: 12 }, "an old record that isn't replayed is reported");
  await n1.kill9();
  await n1.start();
  await cluster.lead("n2", 20, majority, ["n1"]);
  t.same(await recordsAfter(n2, lsn), ["old"], "the next leader goes on with them while that node is down");

  await comeBack(n3, n2, 20, "current");
  await untilApplied(n3, 20);
  // A request wakes the control worker, as a sidecar's would.
  await poll(async () => (await n2.status()) && (await n2.log()).includes("stock PostgreSQL can replay"), {
    what: "the turn to stock records",
    timeoutMs: 60_000,
    intervalMs: 250,
  });
  await changeRules(n2, 20, 21);
  t.same(await recordsAfter(n2, lsn), ["old", "stock", "stock"], "they end when the node is upgraded");

  await n2.sql("insert into t values (1)");
  await stock.configure(`primary_conninfo = 'host=${n2.socketDirectory} port=5432 user=postgres'`);
  await stock.launch();
  t.equal(await stock.exited(), 1);
  t.match(await stock.log(), /resource manager with ID 140 not registered/, "stock stops at an old record");
  await stock.configure(`shared_preload_libraries = '${await buildOldWalLibrary(cluster)}'`);
  await stock.launch();
  await stock.untilValue("select count(*) from t", "1");
});

test("release 0.3 gets no log in which it would skip a change of the rules", async (t) => {
  const cluster = await threeNodes(t);
  const [n1, n3] = [cluster.node("n1"), cluster.node("n3")];
  const format = async (): Promise<number> =>
    (await readFile(path.join(n3.data, "quorate/ruleset")))[`readUInt32${endianness()}`](4);
  const received = (lsn: string | null | undefined) => `select (pg_last_wal_receive_lsn() >= '${lsn}')::text`;

  await n3.stop();
  const missed = await changeRules(n1, 2, 3);
  await comeBack(n3, n1, 2, "earlier");
  await untilLogged(n3, 'node "n3" runs an earlier release of Quorate');
  await untilSql(n3);
  t.not(await n3.value(received(missed.lsn)), "true", "a node that was down is refused");
  await comeBack(n3, n1, 2, "current");
  await untilApplied(n3, 3);
  t.equal(await format(), 1, "0.3 can open its data when it has applied the change");

  await untilSql(n3);
  await n3.sql("select pg_wal_replay_pause()");
  await n3.untilValue("select pg_get_wal_replay_pause_state()", "paused");
  const { lsn } = await changeRules(n1, 2, 4);
  await n3.untilValue(received(lsn), "true");
  t.equal(await format(), 2, "but not while the change is only in its log");
  await n3.kill9();
  await n3.start();
  t.match(expectOk(await n3.ask({ cmd: "fence", term: 2 })), {
    ruleset: { version: 3 },
    tailRulesets: [{ version: 4 }],
  });
  t.equal(await format(), 2, "nor after a crash");
  await cluster.follow("n3", "n1", 2);
  await untilApplied(n3, 4);
  t.equal(await format(), 1);

  await n3.stop();
  await changeRules(n1, 2, 5);
  await untilApplied(cluster.node("n2"), 5);
  await n1.kill9();
  await n1.start();
  const { position } = expectOk(await n1.ask({ cmd: "fence", term: 9 }));
  await writeFile(n3.logFile, "");
  await n3.start();
  const conninfo = `${n1.conninfoFor("n3")}\\ -cquorate_peer.notes=off`;
  n3.ask({ cmd: "fetch", term: 9, from: "n1", conninfo, target: position }).catch(() => undefined);
  await untilLogged(n3, 'node "n3" runs an earlier release of Quorate');
  t.pass("a candidate can't fetch such a log either, not even from a server that has restarted");
});
