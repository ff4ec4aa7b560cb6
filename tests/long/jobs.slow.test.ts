// needs: postgres
// timeout: 40 minutes
/**
 * Jobs on real clusters: nobody repeats a command that was killed or frozen. This has one case of each.
 * lib/control/test/interrupted-jobs.slow.test.ts kills them at every step, on simulated nodes.
 */
import { existsSync, readdirSync } from "node:fs";
import path from "node:path";
import { sendSignal } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import t, { type Test } from "tap";
import { beginAt, endOfJob, jobsAt } from "../lib/jobs.ts";
import { plainScenario } from "../lib/scenario.ts";

const startsOf = (cluster: TestCluster): number[] =>
  cluster.ids.map((id) => cluster.log(id, "postgres").split("starting PostgreSQL").length - 1);

/**
 * Each node restarts exactly once, and no two are down at a time. In an upgrade the leader does so twice: when it hands
 * over, and when it has the new programs.
 */
async function restartsOnce(
  test: Test,
  cluster: TestCluster,
  title: string,
  work: () => Promise<void>,
  { isUpgrade = false } = {},
): Promise<void> {
  const { leader } = await cluster.waitUntilWhole();
  const before = startsOf(cluster);
  let maxDown = 0;
  const watch = setInterval(() => {
    const down = cluster.ids.filter((id) => !existsSync(paths.postmasterPid(cluster.dir, id)));
    maxDown = Math.max(maxDown, down.length);
  }, 20);
  await work().finally(() => clearInterval(watch));
  await cluster.waitUntilWhole();
  test.same(
    startsOf(cluster),
    before.map((count, at) => count + (isUpgrade && cluster.ids[at] === leader ? 2 : 1)),
    `${title}: each node has restarted once`,
  );
  test.ok(maxDown <= 1, `${title}: at most ${maxDown} down`);
}

async function killed(test: Test, step: number, words: string, where: readonly string[]): Promise<void> {
  const title = `${words}, killed at step ${step}`;
  test.match(
    await beginAt(test, step, "kill", [...words.split(" "), ...where]).ended,
    { code: "SIGKILL" },
    title,
  );
  const job = await endOfJob(where);
  test.ok(job.state === "done" && job.attempts > 0, `${title}: a controller ends it: ${JSON.stringify(job)}`);
}

async function frozen(test: Test, step: number, words: string, where: readonly string[]): Promise<void> {
  const title = `${words}, frozen at step ${step}`;
  const command = beginAt(test, step, "freeze", [...words.split(" "), ...where]);
  const pid = await command.frozen();
  test.match(await endOfJob(where), { state: "done" }, title);
  sendSignal(pid ?? 0, "SIGCONT");
  const { code, output } = await command.ended;
  test.equal(code, 0, `${title}: the command wakes, and has the outcome: ${output}`);
}

const shown = (cluster: TestCluster, name: string): Promise<string[]> =>
  Promise.all(
    cluster.ids.map((id) =>
      withClient(cluster.superuser(id), async (client) => (await client.query(`show ${name}`)).rows[0][name]),
    ),
  );

await t.test("in a directory, the supervisor continues", async (test) => {
  await plainScenario(test, async ({ cluster }) => {
    const where = ["--dir", cluster.dir];
    await restartsOnce(test, cluster, "killed", () => killed(test, 3, "cluster restart", where));
    await restartsOnce(test, cluster, "frozen", () => frozen(test, 1, "cluster restart", where));
    await restartsOnce(test, cluster, "set", () => killed(test, 3, "cluster set shared_buffers=23MB", where));
    test.same(await shown(cluster, "shared_buffers"), ["23MB", "23MB", "23MB"]);
    await killed(test, 1, "node add", where);
    cluster.reopen();
    test.same([...((await cluster.picture()).ruleset?.cohort ?? [])].sort(), cluster.ids.toSorted());
    test.equal(cluster.ids.length, 4, "exactly one node has come");
    await killed(test, 2, `node remove ${cluster.ids.at(-1)} --purge`, where);
    cluster.reopen();
    test.same(cluster.ids, ["n1", "n2", "n3"]);
    await killed(test, 1, "policy set any-n:n=2", where);
    test.equal((await cluster.picture()).ruleset?.policy, "any-n");
    await done(test, cluster, "policy", "set", "majority");
    test.same(readdirSync(path.join(cluster.dir, "jobs")), [], "no request is left");
  });
});

await t.test("a job has its shard to itself, until it is cancelled or has failed", async (test) => {
  const cluster = await TestCluster.start(test, { asMachines: false });
  const where = ["--dir", cluster.dir];
  await cluster.waitUntilWhole();
  const command = beginAt(test, 1, "freeze", ["cluster", "restart", ...where], 600_000);
  const pid = (await command.frozen()) ?? 0;
  test.match(await done(test, cluster, "status"), /job: "quorate cluster restart" runs, .*a restart of n\d/);
  const other = await quorate("cluster", "set", "work_mem=5MB", ...where);
  test.match(other, { code: 1, stderr: /"quorate cluster restart" of .* is unfinished/ });
  const leader = await cluster.leader();
  await done(test, cluster, "failover");
  test.not(await cluster.leader(), leader, "a failover doesn't wait for it");
  await cluster.waitUntilWhole();
  test.match(await jobsAt(where), [{ state: "running" }], "the next leader has it");
  sendSignal(pid, "SIGKILL");
  await command.ended;
  test.match(await done(test, cluster, "job", "cancel"), /has stopped/);
  test.match(await jobsAt(where), [{ state: "cancelled" }]);

  const interrupted = beginAt(test, 1, "freeze", ["cluster", "restart", ...where], 600_000);
  const second = (await interrupted.frozen()) ?? 0;
  sendSignal(second, "SIGINT");
  sendSignal(second, "SIGCONT");
  test.match(await interrupted.ended, { code: 1, output: /was cancelled/ }, "Ctrl-C");
  test.match(await jobsAt(where), [{ state: "cancelled" }]);

  await cluster.waitUntilWhole();
  await beginAt(test, 1, "kill", ["cluster", "set", "shared_preload_libraries=nosuch", ...where]).ended;
  test.match(await endOfJob(where), { state: "failed", attempts: 1, error: /old settings are back/ });
  test.match(
    await done(test, cluster, "status"),
    /JOB FAILED: "quorate cluster set shared_preload_libraries=…"/,
  );
  await done(test, cluster, "job", "cancel");
  test.notMatch(await done(test, cluster, "status"), /JOB FAILED/);
});

await t.test(
  "on machines, the leader's controller outlives its node's handover and its sidecar",
  async (test) => {
    const cluster = await TestCluster.prepare(test);
    await done(
      test,
      cluster,
      "up",
      "--as-machines",
      "--no-backup",
      "--base-port",
      String(cluster.basePort),
      "--detach",
    );
    const where = ["--dir", paths.node(cluster.dir, "n1")];
    await restartsOnce(test, cluster, "killed", () => killed(test, 1, "cluster restart", where));
    await restartsOnce(test, cluster, "upgrade", () => killed(test, 1, "cluster upgrade", where), {
      isUpgrade: true,
    });
    test.notOk(existsSync(path.join(cluster.dir, "jobs")), "the supervisor had no part in it");
  },
);

await t.test("without --shard, a job covers all shards", async (test) => {
  const cluster = await ShardedCluster.start(test);
  const where = ["--dir", cluster.dir];
  const postmasters = () => cluster.names.map((name) => cluster.shard(name).postmasterPid(`${name}n1`));
  const plan = JSON.parse(await cluster.run("cluster", "restart", "--dry-run", "--json"));
  test.match(plan.steps.join("\n"), /^s1: restart Postgres of s1n1.*^s2: restart Postgres of s2n1/ms);

  const before = postmasters();
  await cluster.run("cluster", "restart", "s2n1");
  test.same(
    postmasters().map((pid, at) => pid === before[at]),
    [true, false],
    "a node's name finds its shard",
  );

  const command = beginAt(test, 1, "freeze", ["cluster", "restart", ...where], 600_000);
  const pid = (await command.frozen()) ?? 0;
  test.match(await cluster.try("cluster", "restart", "--shard", "s2"), { code: 1, stderr: /is unfinished/ });
  sendSignal(pid, "SIGCONT");
  test.match(await command.ended, { code: 0 });

  const earlier = postmasters();
  await killed(test, 2, "cluster restart", where);
  test.same(
    postmasters().filter((each) => earlier.includes(each)),
    [],
  );
  await cluster.run("policy", "set", "majority");
  test.match(await cluster.run("cluster", "upgrade"), /s1n1 runs Quorate.*s2n1 runs Quorate/s);
});
