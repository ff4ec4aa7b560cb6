// needs: postgres
/** Second copies on disks that are too small for them. None fills its disk, each says so, and works once there is room. */
import { chmodSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { diskRoom, freePortRange, poll, run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { makeDisk } from "@quorate/lab/servers/disk.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { test } from "tap";

const mb = 2 ** 20;
const limits = { timeoutMs: 150_000, intervalMs: 1_000 };

test("second copies without room", async (t) => {
  const parent = mkdtempSync(path.join(tmpdir(), "quorate-room-"));
  chmodSync(parent, 0o777);
  const disk = await makeDisk(parent, "all", 900 * mb);
  const cluster = TestCluster.at(path.join(disk.directory, "cluster"), await freePortRange(), {
    asMachines: false,
    nodes: 1,
    zones: "a",
    backup: true,
    // Or the node would give up WAL, and there would be more room than each step leaves.
    settings: { "quorate_disk.min_free": "0" },
    gateway: true,
  });
  const old = await startPostgres();
  let leastFree = Number.POSITIVE_INFINITY;
  const watch = setInterval(async () => {
    const { freeBytes } = await diskRoom(disk.directory);
    if (freeBytes < Math.min(leastFree - mb, 64 * mb)) {
      t.comment(`${Math.round(freeBytes / mb)} MB are free after ${t.count} assertions`);
    }
    leastFree = Math.min(leastFree, freeBytes);
  }, 50);
  t.teardown(async () => {
    clearInterval(watch);
    await old.stop();
    await cluster.clean();
    await disk.dispose();
    rmSync(parent, { recursive: true, force: true });
  });
  const here = (...words: string[]) => quorate(...words, "--dir", cluster.dir);
  const until = (pattern: RegExp, ...words: string[]): Promise<string> => {
    let last = "";
    const shows = async () => {
      last = (await here(...words)).stdout;
      return pattern.test(last) && last;
    };
    return poll(shows, { what: String(pattern), seen: () => last, ...limits });
  };
  const ballast = path.join(disk.directory, "ballast");
  const leaveFree = async (bytes: number): Promise<void> => {
    rmSync(ballast, { force: true });
    await run("fallocate", ["-l", String((await diskRoom(disk.directory)).freeBytes - bytes), ballast]);
  };
  const section = path.join(parent, "backup.json");
  const repository = { type: "posix", path: path.join(parent, "repository") };
  writeFileSync(section, JSON.stringify({ repository, restoreTest: "* * * * *" }));
  t.match(await quorate(...cluster.upArguments(), "--backup", section), { code: 0 });
  const sql = (text: string, database = "app") =>
    withClient(cluster.superuser("n1", database), (client) => client.query(text));
  await sql("create database shop");
  await sql(
    "create table big with (fillfactor = 10) as select n, repeat('x', 400) from generate_series(1, 12000) n",
    "shop",
  );
  await until(/backup: full/, "status");
  await poll(async () => (await here("backup", "now")).code === 0, { what: "a backup", ...limits });
  const [{ now }] = (await sql("select clock_timestamp()::text as now")).rows;
  await sql("drop database shop");

  // A restore test that is under way gives its room back when it ends.
  const alarm = async () => {
    await leaveFree(100 * mb);
    const { stdout } = await here("status");
    return /ALARM restore_test_failed/.test(stdout) && stdout;
  };
  t.match(
    await poll(alarm, { what: "an alarm", ...limits, intervalMs: 10_000 }),
    /no room for the restore test.*restoreTestDirectory/,
  );
  await leaveFree(100 * mb);
  const into = ["--into", path.join(disk.directory, "copy")];
  t.match(await here("restore", "latest", ...into), { code: 1, stderr: /no room for the restore: it needs/ });
  t.notOk(readdirSync(disk.directory).includes("copy"));

  await leaveFree(55 * mb);
  t.match(await here("node", "add"), { code: 1, stderr: /n2 has no room for the node's data/ });
  t.match((await here("status")).stdout, /n2: no room/);
  // With less than the reserve, each copy fails before it has begun.
  const follows = async () => (await here("events", "--json")).stdout.split("tell n2 to follow").length;
  const followsBefore = await follows();
  await leaveFree(28 * mb);
  t.match(await here("node", "add"), {
    code: 1,
    stderr: /n2 has no room for the node's data: it needs space/,
  });
  const more = (await follows()) - followsBefore;
  t.ok(more > 0 && more < 20, `the node was told to copy only ${more} times`);
  rmSync(ballast);
  await done(t, cluster, "node", "add");
  await done(t, cluster, "node", "remove", "n2", "--purge");

  await old.sql("create database depot");
  await old.sql(
    "create table big (n int primary key, t text); insert into big select n, repeat('x', 1000) from generate_series(1, 60000) n",
    "depot",
  );
  await leaveFree(130 * mb);
  t.match(await here("import", `postgresql://postgres@127.0.0.1:${old.port}/depot`, "--no-wait"), {
    code: 0,
  });
  await t.resolves(until(/no room for the workflow's copy.*directory of n1/s, "workflow", "show"));
  rmSync(ballast);
  await t.resolves(until(/no differences|following/, "workflow", "show"), "the import continues by itself");
  await done(t, cluster, "workflow", "cancel");
  t.ok(leastFree > 16 * mb, `at least ${Math.round(leastFree / mb)} MB were always free`);

  const scratch = path.join(parent, "scratch");
  mkdirSync(scratch);
  chmodSync(scratch, 0o777);
  await cluster.down();
  const file = path.join(cluster.dir, "nodes/n1/sidecar.json");
  const config = JSON.parse(readFileSync(file, "utf8"));
  writeFileSync(
    file,
    JSON.stringify({ ...config, backup: { ...config.backup, restoreTestDirectory: scratch } }),
  );
  await leaveFree(150 * mb);
  await done(t, cluster, "up", "--detach");
  await t.resolves(until(/restore test: ok/, "status"), "with a place of its own the test runs");
  t.same(readdirSync(scratch), []);

  const copy = await TestCluster.prepare(t, { nodes: 1 });
  await done(
    t,
    cluster,
    "restore",
    "--to-time",
    now,
    "--into",
    copy.dir,
    "--base-port",
    String(copy.basePort),
  );
  await done(t, copy, "up", "--detach");
  const { rows } = await withClient(copy.superuser("n1", "shop"), (client) =>
    client.query("select count(*)::int from big"),
  );
  t.same(rows, [{ count: 12_000 }], "a restore to just before DROP DATABASE has that database");
});
