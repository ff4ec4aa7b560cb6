// needs: postgres
/**
 * A wrong setting must not reach the nodes; one that only a start finds out goes away again; and one that got into the
 * files all the same can be removed with the same command, also when no node leads any more.
 */
import { readFileSync, writeFileSync } from "node:fs";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";

const limits = { timeoutMs: 60_000, intervalMs: 200 };

const filesOf = (cluster: TestCluster): string[] =>
  cluster.ids.map((id) => readFileSync(paths.sidecarConfig(cluster.dir, id), "utf8"));

const show = (cluster: TestCluster, id: string, name: string): Promise<string> =>
  withClient(cluster.superuser(id), async (client) => (await client.query(`show ${name}`)).rows[0][name]);

t.test("wrong settings are refused, taken back, or repaired", async (test) => {
  const cluster = await TestCluster.start(test, { asMachines: false });
  const set = (...args: string[]) => quorate("cluster", "set", ...args, "--dir", cluster.dir);
  const before = filesOf(cluster);

  await test.test("PostgreSQL reads them before anything is written", async (sub) => {
    const { term } = await cluster.picture();
    for (const [value, message] of [
      ["wrok_mem=5MB", /unrecognized configuration parameter "wrok_mem"\. Nothing was changed/],
      ["work_mem=abc", /invalid value for parameter "work_mem": "abc"/],
      ["work_mem=5mb", /Valid units for this parameter are/],
      ["shared_buffers=100TB", /invalid value for parameter "shared_buffers".*exceeds/],
      ["ssl_crl_file=/nope", /could stop all nodes/],
      ["recovery_end_command=/nope", /could stop all nodes/],
      ["archive_library=basic_archive", /could stop all nodes/],
      ["log_directory=/nope", /could stop all nodes/],
      ["min_wal_size=16", /min_wal_size must be at least 32MB/],
      ["log_min_messages=FATAL", /must be error or a lower level/],
      ["max_connections=10", /max_connections must be at least 15: 13 are reserved/],
    ] as const) {
      const run = await set("--value", "maintenance_work_mem=70MB", "--value", value);
      sub.equal(run.code, 1, value);
      sub.match(run.stderr, message);
    }
    sub.match((await set()).stderr, /--value name=value, or --unset name/);
    sub.same(filesOf(cluster), before);
    sub.equal((await cluster.picture()).term, term);
  });

  await test.test("a value with which the first node can't start is taken back", async (sub) => {
    const leader = await cluster.leader();
    const run = await set("--value", "shared_preload_libraries=nosuch", "--value", "work_mem=9MB");
    sub.equal(run.code, 1);
    sub.match(
      run.stderr,
      /Postgres of n\d can't start: .*nosuch.*The old settings are back on all nodes, and every/,
    );
    sub.same(
      filesOf(cluster).map((text) => JSON.parse(text)),
      before.map((text) => ({
        ...JSON.parse(text),
        postgres: { settings: {}, ...JSON.parse(text).postgres },
      })),
    );
    await cluster.waitUntilWhole();
    sub.equal(await cluster.leader(), leader, "the leader was not touched");
  });

  await test.test("a library that would stop users' logins is taken back", async (sub) => {
    const run = await set("session_preload_libraries=nosuch");
    sub.match(run, { code: 1, stderr: /logins fail on n\d: .*nosuch.*The old settings are back on all/s });
    for (const id of cluster.ids) {
      sub.equal(await show(cluster, id, "session_preload_libraries"), "");
    }
  });

  await test.test("a setting can be unset", async (sub) => {
    const [first = ""] = cluster.ids;
    const usual = await show(cluster, first, "work_mem");
    const pids = () => cluster.ids.map((id) => cluster.postmasterPid(id));
    const running = pids();
    await done(sub, cluster, "cluster", "set", "--value", "work_mem=9MB");
    sub.same(pids(), running, "a reload was enough");
    sub.equal(await show(cluster, first, "work_mem"), "9MB");
    await done(sub, cluster, "cluster", "set", "--unset", "work_mem");
    sub.equal(await show(cluster, first, "work_mem"), usual);
  });

  await test.test("a value that a node doesn't show is no success", async (sub) => {
    const alter = (how: string) =>
      withClient(cluster.superuser("n2"), (client) => client.query(`alter system ${how}`));
    await sub.rejects(alter("set temp_buffers = '9MB'"), { code: "0A000" }, "ALTER SYSTEM is off");
    sub.equal((await set("allow_alter_system=on")).code, 0);
    await alter("set temp_buffers = '9MB'");
    const run = await set("temp_buffers=10MB");
    sub.equal(run.code, 1);
    sub.match(run.stderr, /ALTER SYSTEM has set temp_buffers on n2/);
    await alter("reset temp_buffers");
    sub.equal((await set("--unset", "allow_alter_system")).code, 0);
  });

  await test.test(
    "no node can start any more: the status names the setting, and set removes it",
    async (sub) => {
      for (const id of cluster.ids) {
        const name = paths.sidecarConfig(cluster.dir, id);
        const config = JSON.parse(readFileSync(name, "utf8"));
        const settings = { ...config.postgres.settings, wrok_mem: "5MB" };
        writeFileSync(name, JSON.stringify({ ...config, postgres: { ...config.postgres, settings } }));
      }
      for (const id of cluster.ids) {
        cluster.killPostgres(id);
      }
      await cluster.waitForPicture(
        "three nodes that can't start",
        ({ nodes }) => nodes.every(({ postgres }) => postgres === "failed"),
        limits,
      );
      const { stdout } = await quorate("status", "--dir", cluster.dir);
      sub.match(stdout, /^NO WRITE IS POSSIBLE/);
      sub.match(
        stdout,
        /WRONG SETTING: n1 can't start because of wrok_mem\. Run "quorate cluster set --unset wrok_mem"/,
      );
      const start = await quorate("node", "start", "n1", "--dir", cluster.dir);
      sub.match(start.stderr, /Postgres of n1 can't start: .*wrok_mem/, "an honest answer, and soon");
      const half = await set("--value", "work_mem=9MB");
      sub.match(half.stderr, /refuses the settings of n1: .*wrok_mem/, "what is still wrong is said");
      await done(sub, cluster, "cluster", "set", "--unset", "wrok_mem");
      await cluster.waitUntilWhole();
    },
  );
});
