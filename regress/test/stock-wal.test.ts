// needs: postgres
/** Our WAL is stock WAL, and the ruleset records of releases up to 0.3 can still be read (docs/internals/protocol.md). */
import { cp, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { run, runAsPostgres } from "@quorate/common";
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

/** A function that writes a ruleset as releases up to 0.3 did: version 12 of term 10, with the resource manager 140. */
const oldWriter = `#include "postgres.h"
#include "access/xloginsert.h"
#include "fmgr.h"
PG_MODULE_MAGIC;
PG_FUNCTION_INFO_V1(write_old_ruleset);
Datum write_old_ruleset(PG_FUNCTION_ARGS) {
  static struct { uint64 version; uint32 term, rulelen, textlen; char rest[${majority.length + 2}]; }
    record = { 12, 10, ${majority.length}, 2, "${majority}{}" };
  XLogBeginInsert();
  XLogRegisterData((char *) &record, 20 + sizeof(record.rest));
  PG_RETURN_INT64(XLogInsert(140, 0));
}`;

/** Returns the directory of the modules quorate_old_wal and old_writer. */
async function buildModules({ dir }: Cluster): Promise<string> {
  const directory = path.join(dir, "library");
  await cp(path.join(repoRoot, "extension/stock"), directory, { recursive: true });
  await writeFile(path.join(directory, "old_writer.c"), oldWriter);
  // An installation may name compilers and their options that this machine lacks.
  const options = [`PG_CONFIG=${path.join(bin, "pg_config")}`, "CC=gcc", "CFLAGS=-fPIC", "with_llvm=no"];
  await run("make", ["-C", directory, "MODULES=quorate_old_wal old_writer", ...options], {
    timeoutMs: 120_000,
  });
  return directory;
}

test("old records are read for ever, and never written", async (t) => {
  const cluster = await makeCluster({ nodes: 3 });
  t.teardown(() => cluster.dispose());
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  for (const server of cluster.servers) {
    await writeFile(path.join(server.data, "quorate_resource_manager"), "140\n");
    await server.start();
  }
  const modules = await buildModules(cluster);
  await cluster.lead("n1", 10, majority, ["n2", "n3"]);
  await n1.sql(`create extension pg_walinspect; create table t (a int);
    create function write_old_ruleset() returns bigint language c as '${modules}/old_writer'`);
  await changeRules(n1, 10, 11);
  await untilApplied(n2, 11);
  const stock = await stockServer(t, baseBackupOf(n1));

  const since = await n1.value("select pg_current_wal_flush_lsn()");
  await untilSql(n2);
  await n2.sql("select pg_wal_replay_pause()");
  await n2.untilValue("select pg_get_wal_replay_pause_state()", "paused");
  await n1.sql("select write_old_ruleset(); insert into t values (1)");
  await untilApplied(n3, 12);
  const lsn = await n1.value("select pg_current_wal_flush_lsn()");
  await n2.untilValue(`select (pg_last_wal_receive_lsn() >= '${lsn}')::text`, "true");
  await n1.kill9();
  const { tailRulesets } = expectOk(await n2.ask({ cmd: "fence", term: 20 }));
  t.match(tailRulesets?.at(-1), { version: 12 }, "an old record that isn't replayed is reported");
  await cluster.lead("n2", 20, majority, ["n3"]);
  t.same(await recordsAfter(n2, since), ["old", "stock"], "the next leader writes a stock record");

  await stock.configure(`primary_conninfo = 'host=${n2.socketDirectory} port=5432 user=postgres'`);
  await stock.launch();
  t.equal(await stock.exited(), 1);
  t.match(await stock.log(), /resource manager with ID 140 not registered/, "stock stops at an old record");
  await stock.configure(`shared_preload_libraries = '${modules}/quorate_old_wal'`);
  await stock.launch();
  await stock.untilValue("select count(*) from t", "1");
});
