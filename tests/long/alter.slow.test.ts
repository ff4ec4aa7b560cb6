// needs: postgres
// timeout: 40 minutes
/** What runs in a cluster without shards while its terminal is gone and its leader dies: an alter, and a job. */
import { spawn } from "node:child_process";
import { fileURLToPath } from "node:url";
import { poll, sendSignal } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { beginAt, endOfJob } from "../lib/jobs.ts";
import { nextAck, plainScenario } from "../lib/scenario.ts";

const main = fileURLToPath(import.meta.resolve("@quorate/cli/main.ts"));

const until = <T>(what: string, probe: () => T | Promise<T>) =>
  poll(probe, { what, timeoutMs: 240_000, intervalMs: 1_000 });

async function valueIn(cluster: TestCluster, sql: string): Promise<unknown> {
  const leader = cluster.superuser(await cluster.waitForLeader(() => true));
  return withClient(
    leader,
    async (client) => (await client.query({ text: sql, rowMode: "array" })).rows[0]?.[0],
  );
}

async function killLeader(cluster: TestCluster): Promise<void> {
  await cluster.waitUntilWhole(240_000);
  const leader = await cluster.leader();
  const sidecar = cluster.sidecarPid(leader);
  sendSignal(sidecar, "SIGSTOP");
  cluster.killPostgres(leader);
  await cluster.waitForLeader((id) => id !== leader, 240_000).finally(() => sendSignal(sidecar, "SIGCONT"));
}

const typeSql = "select pg_typeof(abalance)::text from pgbench_accounts limit 1";
const extensionsSql = "select array(select extname::text from pg_extension where extname ~ 'quorate')";

await t.test("under load", async (test) => {
  await plainScenario(test, async ({ cluster, append }) => {
    const where = ["--dir", cluster.dir];
    const watch = spawn(process.execPath, [main, "status", "--watch", ...where]);
    test.teardown(() => void watch.kill());
    let watched = "";
    watch.stdout.on("data", (text) => {
      watched += text;
    });

    const change = ["alter", "pgbench_accounts", "ALTER abalance TYPE bigint", "--name", "wider"];
    test.match(await done(test, cluster, ...change, "--dry-run"), /abalance integer +abalance bigint/);
    test.same(await valueIn(cluster, extensionsSql), ["quorate"], "a dry run leaves nothing");
    const terminal = spawn(process.execPath, [main, ...change, ...where]);
    await until("the watch to show the workflow", () => /workflow: wider is/.test(watched));
    terminal.kill("SIGKILL");
    await killLeader(cluster);
    const isEqual = async () =>
      JSON.parse(await done(test, cluster, "workflow", "show", "--json")).compared === "equal";
    await until("the next leader to have compared", isEqual);
    test.match(await done(test, cluster, "status"), /workflow: wider is following/);
    test.comment(await done(test, cluster, "workflow", "switch", "--max-pause", "9s"));
    test.equal(await valueIn(cluster, typeSql), "bigint");

    await test.test("a branch has the side that served, and no workflow", async (test) => {
      const copy = await TestCluster.prepare(test);
      await done(test, cluster, "branch", "--into", copy.dir, "--base-port", String(copy.basePort));
      test.equal(await valueIn(copy, typeSql), "bigint");
      test.same(await valueIn(copy, extensionsSql), ["quorate"]);
    });

    await done(test, cluster, "workflow", "compare");
    await done(test, cluster, "workflow", "complete");
    test.same(await valueIn(cluster, extensionsSql), ["quorate"], "the database is as it was");
    test.equal(
      await valueIn(
        cluster,
        "select (select sum(abalance) from pgbench_accounts) = (select sum(tbalance) from pgbench_tellers)",
      ),
      true,
    );

    await cluster.waitUntilWhole(240_000);
    const restart = beginAt(test, 1, "freeze", ["cluster", "restart", ...where], 45_000);
    const pid = await restart.frozen();
    await killLeader(cluster);
    await nextAck(append);
    const { token, links } = JSON.parse(await done(test, cluster, "web", "login", "alice", "--json"));
    const running = /job: "quorate cluster restart" runs/;
    test.match(await done(test, cluster, "status"), running, "the failover hasn't waited for the job");
    sendSignal(pid ?? Number.NaN, "SIGKILL");
    const headers = { authorization: `Bearer ${token}` };
    const onPage = async () => (await fetch(new URL("/api/v1/jobs", links[0]), { headers })).text();
    test.comment(
      await until("the page to show it", async () => /.*cluster restart.*/.exec(await onPage())?.[0]),
    );
    test.match(await endOfJob(where), { state: "done", attempts: 1 }, "a controller has finished it");
    test.match(watched, running);
  });
});
