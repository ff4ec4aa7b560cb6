// needs: postgres, other-majors
// timeout: 120 minutes
/** A suspended cluster and the other features. */
import { execFileSync } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { freePortRange, sendSignal } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import {
  askOnce,
  askToSuspend,
  suspendWhole,
  throughGateway,
  untilSuspended,
} from "@quorate/lab/clusters/sleeper.ts";
import t from "tap";

t.test("three nodes", async (t) => {
  const cluster = await TestCluster.start(t, { asMachines: false, gateway: true, zones: "a" });
  await askOnce(cluster, "create table kept as select 7 as n");

  await t.test("all processes end; then each of three workers lets it sleep, and wakes it", async (t) => {
    await suspendWhole(cluster);
    await cluster.down();
    const file = paths.gatewayConfig(cluster.dir, cluster.open.file.gateways[0]?.id ?? "");
    writeFileSync(file, JSON.stringify({ ...JSON.parse(readFileSync(file, "utf8")), workers: 3 }));
    await cluster.up();
    const clients = await Promise.all(Array.from({ length: 8 }, () => throughGateway(cluster)));
    t.teardown(() => Promise.all(clients.map((client) => client.end())));
    const prepared = { name: "p", text: "table kept" };
    for (const client of clients) {
      await Promise.all(clients.map((each) => each.query(prepared)));
      await suspendWhole(cluster);
      t.same((await client.query(prepared)).rows, [{ n: 7 }]);
    }
  });

  await t.test("logins don't make it refuse", async (t) => {
    const over = new AbortController();
    // Each session of this kind uses up its server connection, so the gateway is always opening one.
    const logins = [1, 2, 3].map(async () => {
      while (!over.signal.aborted) {
        await askOnce(cluster, "create temp table mine ()");
      }
    });
    for (let round = 0; round < 10; round++) {
      await cluster.waitUntilWhole();
      await t.resolves(askToSuspend(cluster));
      await askOnce(cluster, "select 1");
    }
    over.abort();
    await Promise.all(logins);
  });

  await t.test("LISTEN keeps it awake", async (t) => {
    const client = await throughGateway(cluster);
    t.teardown(() => client.end());
    await client.query("listen news");
    await cluster.waitUntilWhole();
    await t.rejects(askToSuspend(cluster), /app has a session/);
    const heard = new Promise((resolve) => client.once("notification", resolve));
    await askOnce(cluster, "notify news");
    t.match(await heard, { channel: "news" });
  });

  await t.test("a disk is set back while it sleeps", async (t) => {
    const id = await cluster.leader();
    const dir = paths.node(cluster.dir, id);
    const snapshot = `${cluster.dir}/snapshot`;
    await suspendWhole(cluster);
    execFileSync("cp", ["-a", dir, snapshot]);
    await askOnce(cluster, "update kept set n = 8");
    await suspendWhole(cluster);
    sendSignal(cluster.sidecarPid(id), "SIGSTOP");
    for (const part of ["data", "state"]) {
      rmSync(`${dir}/${part}`, { recursive: true });
      execFileSync("mv", [`${snapshot}/${part}`, dir]);
    }
    cluster.killSidecar(id);
    await cluster.waitUntilWhole(180_000);
    t.equal(await askOnce(cluster, "table kept"), 8, "it has woken and repaired that without a client");
  });

  await t.test("a session on an observer keeps it awake", async (t) => {
    await done(t, cluster, "node", "add", "--observer", "--id", "reports");
    await t.rejects(askToSuspend(cluster), /reports streams from the leader/);
    await withClient(cluster.superuser("reports"), async () => {
      t.match(await quorate("cluster", "suspend", "--dir", cluster.dir), {
        code: 1,
        stderr: /has a session .* on reports/,
      });
    });
    await done(t, cluster, "cluster", "suspend");
    await untilSuspended(cluster);
    await askOnce(cluster, "select 1");
    await cluster.waitForPicture(
      "the observer",
      ({ nodes }) => nodes.some(({ id, streaming }) => id === "reports" && streaming),
      { timeoutMs: 60_000 },
    );
  });
});

t.test("a major upgrade wakes it", async (t) => {
  const cluster = await TestCluster.start(t, {
    asMachines: false,
    gateway: true,
    nodes: 1,
    zones: "a",
    major: 17,
  });
  await askOnce(cluster, "create table kept (n int primary key)");
  await askOnce(cluster, "insert into kept values (7)");
  const upgrade = (...more: string[]) => done(t, cluster, "cluster", "upgrade", "--major", "18", ...more);
  await done(t, cluster, "cluster", "suspend", "--after", "15s");
  await untilSuspended(cluster);
  await upgrade(`--port-offset=${(await freePortRange()) - cluster.basePort}`);
  await t.rejects(askToSuspend(cluster, true), /a major upgrade is under way/);
  await upgrade("--cancel");
  await untilSuspended(cluster);
  await upgrade("--in-place", "--without-backup");
  await untilSuspended(cluster);
  t.match(await askOnce(cluster, "select n || version() from kept"), /^7PostgreSQL 18/);
});

t.test("a node in a pod is suspended and woken like any other", async (t) => {
  process.env["QUORATE_POD"] = "{}";
  const cluster = await TestCluster.start(t, { asMachines: false, gateway: true, nodes: 1, zones: "a" });
  delete process.env["QUORATE_POD"];
  await done(t, cluster, "cluster", "suspend", "--force");
  await untilSuspended(cluster);
  t.match(await askOnce(cluster, "select version()"), /^PostgreSQL/);
});
