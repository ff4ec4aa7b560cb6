// needs: postgres, other-majors, alone
// timeout: 60 minutes
/** An upgrade in place by address and certificate: what is refused, a client of the gateway, and backups of both versions. */
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { freePortRange, sendSignal } from "@quorate/common";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { gatewayUrl, paths } from "@quorate/control/providers/local/files.ts";
import { postgresPrograms } from "@quorate/control/upgrades/installation.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t, { type Test } from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";
import { ask, inPlace, judge, runCommand, startWriter } from "../lib/in-place.ts";
import { nextAck } from "../lib/scenario.ts";

async function refusals(test: Test, cluster: TestCluster, command: readonly string[]): Promise<void> {
  const refused = async (...patterns: RegExp[]): Promise<void> => {
    const { code, stdout, stderr } = await quorate(...command);
    test.not(code, 0, stdout + stderr);
    for (const pattern of patterns) {
      test.match(stdout, pattern);
    }
  };
  const pid = cluster.postmasterPid("n1");
  await ask(cluster, "select pg_create_logical_replication_slot('feed', 'pgoutput')");
  await ask(cluster, "create view mine as select * from quorate.followers");
  await withClient({ ...cluster.superuser("n1"), options: "-c allow_in_place_tablespaces=on" }, (client) =>
    client.query("create tablespace far location ''"),
  );
  await ask(
    cluster,
    "create type pair as (a int); create domain pairs as pair[]; create table nested (p pairs)",
  );
  const setting = "composite_type_mismatch";
  const isStamped = await ask(cluster, `select current_setting('${setting}', true) is not null`);
  const isKnown = readFileSync(path.join(await postgresPrograms(18), "postgres")).includes(setting);
  await refused(
    /logical slot feed/,
    /view public\.mine needs/,
    /tablespace far/,
    ...(isStamped && !isKnown ? [/nested\.p stores/] : []),
  );
  await ask(cluster, "drop table nested");
  await ask(cluster, "drop tablespace far");
  await ask(cluster, "select pg_drop_replication_slot('feed'); drop view mine; create table odd (f regproc)");
  await refused(/pg_upgrade says/, /public\.odd\.f/);
  await ask(cluster, "drop table odd");
  await ask(cluster, "create table source (id int primary key)");
  await ask(
    cluster,
    "create extension if not exists quorate_workflows; select quorate.materialize('app', 'copied', 'select id from source', name => 'kept')",
    "postgres",
  );
  await refused(/workflow kept is not finished/);
  await ask(cluster, "call quorate.cancel_workflow('kept')", "postgres");
  test.equal(cluster.postmasterPid("n1"), pid, "the leader was never stopped");
}

async function restored(test: Test, cluster: TestCluster, ...target: string[]): Promise<unknown> {
  const copy = await TestCluster.prepare(test);
  await done(
    test,
    cluster,
    "restore",
    ...target,
    "--into",
    copy.dir,
    "--nodes",
    "1",
    "--base-port",
    String(copy.basePort),
  );
  await done(test, copy, "up", "--detach");
  const found = await ask(
    copy,
    "select array[current_setting('server_version_num')::int / 10000, count(*)::int] from append_log",
  );
  await copy.down();
  return found;
}

t.test("three machines", async (test) => {
  const cluster = await TestCluster.prepare(test);
  const run = (line: string) => done(test, cluster, ...line.split(" "));
  process.env["XDG_CONFIG_HOME"] = path.join(cluster.dir, "config");
  // Sidecars find it as they find that of a package.
  const binDir = await postgresPrograms(18);
  process.env["QUORATE_BIN_DIR"] = binDir;
  await run(
    `up --as-machines --major 17 --set shared_preload_libraries=pg_stat_statements --set max_connections=150 --base-port ${cluster.basePort} --detach`,
  );
  const { host, ports } = cluster.node("n2");
  const certificate = path.join(paths.node(cluster.dir, "n2"), machineFiles.operator);
  const command = [...inPlace, "--at", `${host}:${ports.pooler}`, "--cert", certificate];
  await refusals(test, cluster, command);
  await ask(
    cluster,
    "create extension pg_stat_statements; create table bulk as select i, md5(i::text) from generate_series(1, 100000) i",
  );
  const secret = path.join(cluster.dir, "backup.json");
  writeFileSync(secret, (await quorate("secret", "backup", "--dir", cluster.dir)).stdout);
  const append = await startWriter(test, cluster, [gatewayUrl(cluster.open) ?? ""]);

  const dry = await quorate(...command, "--dry-run");
  test.match(dry.stdout, /pg_upgrade --check has passed/, dry.stdout + dry.stderr);
  const { code, stdout, stderr } = await quorate(...command);
  test.equal(code, 0, stdout + stderr);
  await nextAck(append);
  const gap = append.longestGapSince(0);
  test.comment(`no write for ${Math.round(gap.gapMs)} ms; errors: ${JSON.stringify([...append.errors])}`);
  test.notMatch(await run("status"), /ALARM|being upgraded/);
  test.match(await run("backup list"), /PostgreSQL 17\n.* full .*PostgreSQL 18/);
  await run("backup verify");
  await run("node clear n2");
  await run("node add");
  test.match(cluster.log("n4", "sidecar"), /restoring from the backup/);
  await judge(test, cluster, append, 18);

  const [, label = ""] = /before the upgrade is (\S+)\./.exec(stdout) ?? [];
  const old = await ask(
    cluster,
    "select count(*)::int from append_log where at < pg_postmaster_start_time()",
  );
  test.same(
    await restored(test, cluster, "latest", "--backup-set", label),
    [17, old],
    "all rows up to the stop",
  );
  test.same(await restored(test, cluster, "latest"), [
    18,
    await ask(cluster, "select count(*)::int from append_log"),
  ]);
  const spare = path.join(cluster.dir, "spare");
  const init = await quorate(
    ..."node init --single --no-backup --no-start --address 127.0.0.1".split(" "),
    "--port",
    String(await freePortRange()),
    "--dir",
    spare,
    "--from-backup",
    secret,
  );
  test.equal(majorOfNode(spare), 18, `a backup.json from before restores the newest data\n${init.stderr}`);
  test.equal(loadSidecarConfig(path.join(spare, machineFiles.config)).postgres.binDir, binDir);
});

t.test("a single node, after an attempt in which pg_upgrade fails", async (test) => {
  const cluster = await TestCluster.start(test, {
    asMachines: false,
    major: 17,
    nodes: 1,
    zones: "a",
    backup: true,
  });
  const append = await startWriter(test, cluster);
  // 18 lacks this column, and pg_upgrade --check doesn't see that.
  await ask(cluster, "create view outdated as select wal_write from pg_stat_wal");
  const { stderr } = await quorate(...inPlace, "--dir", cluster.dir);
  test.match(stderr, /"wal_write" does not exist[\s\S]*upgrade is aborted/, stderr);
  await judge(test, cluster, append, 17);
  append.start();
  await ask(cluster, "drop view outdated");
  await done(test, cluster, ...inPlace);
  await cluster.down();
  await done(test, cluster, "up", "--detach");
  await judge(test, cluster, append, 18);
  const back = await quorate("cluster", "upgrade", "--major", "17", "--in-place", "--dir", cluster.dir);
  test.match(back.stderr, /can't go back/);
});

t.test("the archiver hangs at the stop", async (test) => {
  const cluster = await TestCluster.start(test, {
    asMachines: false,
    major: 17,
    nodes: 1,
    zones: "a",
    backup: true,
  });
  const append = await startWriter(test, cluster);
  const attempt = async (line: RegExp, ...more: string[]): Promise<string> => {
    const pid = Number(
      await ask(cluster, "select pid from pg_stat_activity where backend_type = 'archiver'"),
    );
    const hang = (text: string) => line.test(text) && sendSignal(pid, "SIGSTOP");
    return runCommand(cluster, undefined, hang, [...inPlace, ...more]);
  };
  const said = await attempt(/The backup from before/);
  test.match(said, /couldn't archive its WAL[\s\S]*upgrade is aborted/, said);
  await judge(test, cluster, append, 17);
  const { gapMs } = append.longestGapSince(0);
  assertWithin(test, gapMs, 30_000, "the longest time without a write");
  append.start();
  test.match(await attempt(/--check has passed/, "--without-backup"), /runs PostgreSQL 18/, "control");
  await judge(test, cluster, append, 18);
});
