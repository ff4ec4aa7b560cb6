// needs: postgres, earlier-release, alone
/**
 * Three machines that the last release has made, with its own PostgreSQL and SQL, get this one from npm's tarball.
 * Its slow size also goes back and forward again, and upgrades every older release with a stop.
 */
import path from "node:path";
import { messageOf, poll, run } from "@quorate/common";
import { chosenMajor } from "@quorate/config/programs/postgres/release.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { AppendClient } from "@quorate/lab/load/append-client.ts";
import {
  ensureRelease,
  firstRelease,
  lastRelease,
  type Release,
  releases,
  whyNoRelease,
} from "@quorate/lab/machines/releases.ts";
import { whyNotPostgres } from "@quorate/sidecar/upgrade-window.ts";
import t, { type Test } from "tap";
import { ensurePostgres } from "../scripts/build-postgres.ts";
import { repoRoot } from "../scripts/lib/repo.ts";
import { currentSqlVersion } from "../scripts/lib/sql-releases.ts";
import { LoopbackMachines } from "./lib/loopback-machines.ts";
import { ack, nothingLost, unnoticed } from "./lib/machine-load.ts";
import { limits, OnMachines } from "./lib/on-machines.ts";
import { commandOf } from "./upgrade-programs/clusters.ts";

const everything = process.env["QUORATE_EVERY_STEP"] !== undefined;
const onContainers = process.env["QUORATE_TEST_IMAGE"] !== undefined;

type Step = (test: Test, on: OnMachines, append: AppendClient, from: Release) => Promise<void>;

/** Such as "quorate 1.0 of 1.1": the version of each extension in this database, and the one that Postgres brings. */
const extensionsSql = `select format('%s %s of %s', name, installed_version, default_version)
  from pg_available_extensions where name like 'quorate%' and installed_version is not null order by name`;
const isCurrent = (line: unknown): boolean => /^\S+ (\S+) of \1$/.test(String(line));

const lineOf = (version: string): string => `quorate ${version} of ${version}`;
const currentLine = lineOf(currentSqlVersion(repoRoot));

const inDatabase = async (on: OnMachines, database: string, sql: string): Promise<string[]> =>
  (await on.done(`quorate psql --superuser -- -qAt -c '\\c ${database}' -c "${sql}"`)).split("\n");

/** The directory of the programs that each node's Postgres runs. */
const programsOf = (on: OnMachines): Promise<string[]> =>
  Promise.all(
    on.running.map(async (machine) => {
      const pid = "$(head -n 1 /var/lib/quorate/node/data/postmaster.pid)";
      return path.dirname(await on.done(`readlink /proc/${pid}/exe`, machine));
    }),
  );

/** `cluster upgrade`, with a client on each machine's gateway. */
async function upgradeTo(test: Test, on: OnMachines, version: string): Promise<void> {
  const before = await on.whole();
  await unnoticed(test, on, on.running, async () => test.comment(await on.done("quorate cluster upgrade")));
  const after = await on.whole();
  for (const [at, { id, pid }] of after.nodes.entries()) {
    test.not(before.versions[id]?.["sidecar"], version, "control: it ran another release");
    test.has(after.versions[id], { sidecar: version, gateway: version, orchestrator: version });
    test.not(pid, before.nodes[at]?.pid, `Postgres of ${id} has restarted`);
  }
}

const forward: Step = async (test, on) => {
  const [first = "", ...others] = on.running;
  const [version = ""] = await Promise.all([first, "laptop"].map((machine) => on.site.install(machine)));
  if (everything) {
    test.match(await on.refused("quorate cluster upgrade"), /first install the same release/);
  }
  await Promise.all(others.map((machine) => on.site.install(machine)));
  await upgradeTo(test, on, version);
  if (!onContainers) {
    const { bin } = await ensurePostgres();
    test.same(await programsOf(on), [bin, bin, bin], "with this release's PostgreSQL");
    const sidecar = await on.done("ps -ww -o user=,args= -p $(cat /var/lib/quorate/node/sidecar.pid)", first);
    test.match(
      sidecar,
      /^postgres .*\/dist\/sidecar\/src\/main\.js /,
      "the package's sidecar runs, without root",
    );
  }
};

const updated: Step = async (test, on) => {
  for (const database of ["app", "postgres"]) {
    let lines: string[] = [];
    const look = async (): Promise<boolean> => {
      lines = await inDatabase(on, database, extensionsSql);
      return lines.every(isCurrent);
    };
    await poll(look, { what: `the extensions of ${database}`, ...limits, seen: () => lines.join() });
    test.equal(lines[0], currentLine, `${database}: ${lines.join(", ")}`);
  }
};

const leaderLost: Step = async (test, on, append) => {
  const before = await on.whole();
  const machine = on.machineOf(before, before.leader);
  await on.site.cutDisk(machine);
  await on.end(machine, "SIGKILL");
  await ack(append);
  test.not((await on.whole()).leader, before.leader);
  await nothingLost(test, on, append.acks);
  on.boot(machine);
  await on.whole();
};

const backUp: Step = async (test, on) => {
  test.match(await on.done("quorate backup now"), /backup made/);
  test.match(await on.done("quorate backup verify"), /all checksums are right/);
};

const back: Step = async (test, on, _append, from) => {
  await Promise.all([...on.running, "laptop"].map((machine) => on.site.uninstall?.(machine)));
  await upgradeTo(test, on, await on.done("quorate --version"));
  const { bin } = await ensureRelease(from);
  await unnoticed(test, on, on.running, () => on.done(`quorate cluster upgrade --bin-dir ${bin}`));
  test.same(await programsOf(on), [bin, bin, bin]);
};

const mayGoBack = everything && !onContainers;
const steps: readonly (readonly [string, Step, boolean])[] = [
  ["an upgrade under load", forward, true],
  ["the extensions are updated", updated, true],
  ["the earlier release's backups go on", backUp, everything],
  ["back to the earlier release", back, mayGoBack],
  ["that loses its leader, too", leaderLost, mayGoBack],
  ["forward again", forward, mayGoBack],
  // Last: the machine boots from the package, and no longer follows its clone back.
  ["the leader's machine loses its power", leaderLost, true],
];

async function upgradeMachines(test: Test, from: Release): Promise<void> {
  const earlier = onContainers ? undefined : await ensureRelease(from);
  const on = await OnMachines.make(test, earlier);
  if (earlier !== undefined) {
    test.same(await programsOf(on), [earlier.bin, earlier.bin, earlier.bin], "control: its own PostgreSQL");
    test.same(await on.query("m1", extensionsSql), [lineOf(from.sqlVersion)], "control: its own SQL");
  }
  await on.query("m2", "create table append_log (id int primary key)");
  const append = new AppendClient(() => on.running.map((machine) => on.url(machine)), { pauseMs: 20 });
  test.teardown(() => append.stop());
  append.start();
  await ack(append);
  for (const [title, step, wanted] of steps) {
    if (wanted && test.passing()) {
      await test.test(title, async (sub) => {
        await step(sub, on, append, from);
        await nothingLost(sub, on, append.acks);
      });
    }
  }
}

const whyNotLast = (await whyNoLab()) ?? (onContainers ? undefined : await whyNoRelease(lastRelease));
t.test(`machines of release ${lastRelease.version}`, { skip: whyNotLast ?? false }, (test) =>
  upgradeMachines(test, lastRelease),
);

const bothWays = /runs on n1.*Nothing was changed.*the release in between.*with a stop/;

async function withStop(test: Test, from: Release): Promise<void> {
  const on = await LoopbackMachines.start(test, 2, false, await ensureRelease(from));
  await on.sql(1, "create table kept as select 'before' as what");
  on.release = undefined;
  for (const line of ["cluster upgrade", "cluster upgrade --dry-run", "extension add pgvector"]) {
    test.match(await on.run(1, line), { code: 1, stderr: bothWays }, line);
  }
  test.match(
    (await on.run(1, "status")).stdout,
    `n1 runs Quorate ${from.version}, which must not run beside`,
  );
  test.match(await whyNotPostgres(loadSidecarConfig(on.file(1, "sidecar.json"))), bothWays);

  await on.powerOff(2);
  const config = on.text(2, "sidecar.json");
  test.match(await on.run(2, "node run"), { code: 1, stderr: bothWays }, "a node doesn't start beside it");
  test.equal(on.text(2, "sidecar.json"), config);
  test.match(await on.run(1, "cluster recover --accept-loss"), { code: 1, stderr: bothWays });

  await on.powerOff(1);
  on.boot(1);
  on.boot(2);
  await on.until("the update", async () => (await on.sql(1, extensionsSql))[0] === currentLine);
  test.same(await on.sql(1, "select what from kept"), ["before"]);
}

async function recoverAlone(test: Test, from: Release): Promise<void> {
  const on = await LoopbackMachines.start(test, 2, false, await ensureRelease(from));
  await on.sql(1, "create table kept as select 'before' as what");
  await Promise.all([on.powerOff(1), on.powerOff(2)]);
  on.release = undefined;
  on.boot(1);
  await on.until("a plan", async () => (await on.run(1, "cluster recover --dry-run")).code === 0);
  test.match(await on.done(1, "cluster recover --accept-loss"), /commits again, with n1/);
  await on.sql(1, "insert into kept values ('after')");
  test.same(await on.sql(1, "select what from kept"), ["before", "after"]);
}

for (const from of releases.filter((each) => each !== firstRelease && each !== lastRelease)) {
  const skip =
    ((!everything && "only in upgrade-every-step.slow.test.ts") || (await whyNoRelease(from))) ?? false;
  t.test(`machines of release ${from.version} need a stop`, { skip }, (test) => withStop(test, from));
  t.test(`the last machine of release ${from.version} goes on alone`, { skip }, (test) =>
    recoverAlone(test, from),
  );
}

/** This release's commands, while the sidecars still run an earlier one. */
async function backsUp(test: Test, there: readonly string[]): Promise<void> {
  test.match(await quorate("backup", "now", ...there), { code: 0, stdout: /backup made/ });
  test.match(await quorate("backup", "verify", ...there), { code: 0, stdout: /all checksums are right/ });
}

/** That release writes rows and backs them up, and this one restores them. */
async function restores(test: Test, from: Release, shards: number): Promise<void> {
  const prepare = () => (shards > 1 ? ShardedCluster.prepare(test) : TestCluster.prepare(test));
  const [cluster, copy] = [await prepare(), await prepare()];
  const earlier = commandOf(cluster, await ensureRelease(from));
  const size = shards > 1 ? ["--shards", String(shards), "--nodes", "1"] : ["--nodes", "2"];
  await earlier("up", ...size, "--base-port", String(cluster.basePort), "--detach");
  await withClient({ connectionString: await earlier("url") }, async (client) => {
    await client.query("create table kept (key int primary key, what text)");
    if (shards > 1) {
      await client.query("select quorate.shard_table('kept', 'key')");
    }
    await client.query("insert into kept values (1, 'one'), (2, 'zwei'), (3, 'três'), (4, null)");
  });
  // Release 0.1 doesn't wait for the cluster's first backup.
  const backUp = () =>
    earlier("backup", "now").then(
      () => true,
      (error: unknown) => (/holds the lock/.test(messageOf(error)) ? false : Promise.reject(error)),
    );
  await poll(backUp, { what: "a backup", timeoutMs: 600_000, intervalMs: 2_000 });
  if (cluster instanceof TestCluster) {
    cluster.reopen();
    await backsUp(test, ["--dir", cluster.dir]);
  }
  // Without shards the original goes on running, because the copy's data names its nodes.
  if (shards > 1) {
    await earlier("down");
  }
  const into = ["--into", copy.dir, "--nodes", "1", "--base-port", String(copy.basePort)];
  const restored = await quorate("restore", "latest", ...into, "--dir", cluster.dir);
  if (!test.equal(restored.code, 0, `the restore\n${restored.stdout}${restored.stderr}`)) {
    return;
  }
  test.match(await quorate("up", "--dir", copy.dir, "--detach"), { code: 0 });
  const connectionString = (await quorate("url", "--dir", copy.dir)).stdout.trim();
  const { rows } = await withClient({ connectionString }, (client) =>
    client.query("select what from kept order by key"),
  );
  test.same(
    rows.map(({ what }) => what),
    ["one", "zwei", "três", null],
  );
}

for (const from of releases) {
  const skip =
    (!everything && "only in upgrade-every-step.slow.test.ts") ||
    (from === firstRelease && chosenMajor() !== 18 && "it has only PostgreSQL 18") ||
    ((await whyNoRelease(from)) ?? false);
  t.test(`a backup of release ${from.commit}`, { skip }, (test) => restores(test, from, 1));
  if (from !== firstRelease) {
    t.test(`a backup of shards of release ${from.commit}`, { skip }, (test) => restores(test, from, 2));
  }
}

// It has only local clusters, and only PostgreSQL 18.
const whyNotFirst =
  (!everything && "only in upgrade-every-step.slow.test.ts") ||
  (chosenMajor() !== 18 && "it has only PostgreSQL 18") ||
  (await whyNoRelease(firstRelease));
t.test("from the first release", { skip: whyNotFirst ?? false }, async (test) => {
  const { node, root, launcher, bin } = await ensureRelease(firstRelease);
  const cluster = await TestCluster.prepare(test);
  const there = ["--dir", cluster.dir];
  const up = ["up", ...there, "--base-port", String(cluster.basePort), "--detach"];
  await run(node, [path.join(root, launcher), ...up], {
    env: { QUORATE_BIN_DIR: bin },
    timeoutMs: 600_000,
  });
  cluster.reopen();
  const query = async (text: string): Promise<unknown[]> => {
    const connectionString = (await quorate("url", ...there)).stdout.trim();
    return withClient({ connectionString }, async (client) =>
      (await client.query({ text, rowMode: "array" })).rows.map(([first]) => first),
    );
  };
  await query("create table append_log (id int primary key)");
  const append = new AppendClient(() => cluster.urls, { pauseMs: 20 });
  test.teardown(() => append.stop());
  append.start();
  await ack(append);

  for (const verb of [["upgrade"], ["upgrade", "--dry-run"], ["set", "work_mem=9MB"]]) {
    const advice = /runs the first release.*Nothing was changed.*"quorate down" and then "quorate up"/;
    test.match(await quorate("cluster", ...verb, ...there), { code: 1, stderr: advice }, verb.join(" "));
  }
  await backsUp(test, there);
  test.has(await quorate("down", ...there), { code: 0 });
  test.has(await quorate("up", ...there, "--detach"), { code: 0 });
  await ack(append);
  await poll(async () => (await query(extensionsSql)).every(isCurrent), {
    what: "the extensions",
    ...limits,
  });
  test.equal((await query(extensionsSql))[0], currentLine);

  const { leader } = JSON.parse((await quorate("status", ...there, "--json")).stdout);
  test.has(await quorate("node", "kill", leader, ...there), { code: 0 });
  await ack(append);
  await append.stop();
  const found = new Set(await query("select id from append_log"));
  test.same(
    append.acks.filter(({ id }) => !found.has(id)),
    [],
    `all ${append.acks.length} acknowledged rows are there`,
  );
});
