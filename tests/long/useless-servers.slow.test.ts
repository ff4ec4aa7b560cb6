// needs: postgres, other-majors
// timeout: 25 minutes
/** Servers that accept no new session are replaced and restarted. A server that is only full is left alone. */
import { renameSync, rmSync } from "node:fs";
import path from "node:path";
import { poll, sendSignal, sleep } from "@quorate/common";
import { failedChecks, isChecked } from "@quorate/consensus";
import { paths } from "@quorate/control/providers/local/files.ts";
import { isWhole } from "@quorate/control/status/cluster-status.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t from "tap";
import { removeSharedMemoryFiles } from "../lib/useless-server.ts";

const limits = { timeoutMs: 240_000, intervalMs: 1_000 };
const cluster = await TestCluster.start(t);

/** Whole, all checks pass, and none of these postmasters runs any more. */
const untilWell = (gone: readonly number[] = []) =>
  cluster.waitForPicture(
    "a whole cluster that passes its checks",
    (picture) =>
      isWhole(picture) &&
      picture.nodes.every(
        (node) => isChecked(node) && failedChecks(node).length === 0 && !gone.includes(node.pid ?? 0),
      ),
    limits,
  );
const sql = async (text: string) =>
  (await withClient(cluster.gatewayUrls[0] ?? "", (client) => client.query(text))).rows;

await sql("create table kept as select 1 as n");

t.test("a leader whose connections are all taken isn't broken", async (t) => {
  const leader = (await untilWell()).leader ?? "";
  const fill = async (): Promise<void> => {
    for (let isFull = false; !isFull;) {
      const client = new pg.Client(cluster.url(leader));
      client.on("error", () => undefined);
      isFull = await client.connect().then(
        () => false,
        (error: pg.DatabaseError) => error.code === "53300" || Promise.reject(error),
      );
      t.teardown(() => client.end());
    }
  };
  // A check's own login may hold the last place for a moment. That place is then free, and the next login works.
  const checks = await poll(
    async () => {
      await fill();
      const { checks = [] } = await cluster.pictureOf(leader);
      const hasMet = (check: string) => checks.some(({ name, state }) => name === check && state !== "ok");
      return hasMet("new_sessions") && hasMet("gateway_login") && checks;
    },
    { what: "the checks to meet the full server", ...limits },
  );
  t.match(checks[0], { name: "new_sessions", state: "unknown" });
  t.notOk(checks.some(({ state, stops }) => state === "failed" && stops.includes("serve")));
});

t.test("the leader's postmaster is stopped", async (t) => {
  const leader = (await untilWell()).leader ?? "";
  const postmaster = cluster.postmasterPid(leader);
  sendSignal(postmaster, "SIGSTOP");
  t.not((await untilWell([postmaster])).leader, leader);
  t.match(cluster.log(leader, "sidecar"), /was stopped by a signal/);
  t.same(await sql("select n from kept"), [{ n: 1 }]);
});

t.test("the files in /dev/shm of all nodes are removed", async (t) => {
  const postmasters = cluster.ids.map((id) => cluster.postmasterPid(id));
  for (const postmaster of postmasters) {
    removeSharedMemoryFiles(postmaster);
  }
  await untilWell(postmasters);
  t.same(await sql("update kept set n = 2 returning n"), [{ n: 2 }]);
});

t.test("the leader's data directory is deleted", async (t) => {
  const leader = (await untilWell()).leader ?? "";
  const data = path.dirname(paths.postmasterPid(cluster.dir, leader));
  const postmaster = cluster.postmasterPid(leader);
  // A directory that has only been moved still works.
  renameSync(data, `${data}.moved`);
  await sleep(3_000);
  renameSync(`${data}.moved`, data);
  t.equal((await untilWell()).nodes.find(({ id }) => id === leader)?.pid, postmaster);

  // PostgreSQL ends by itself if it happens to miss a file first, so the postmaster waits until the sidecar has looked.
  const logged = cluster.log(leader, "postgres").length;
  sendSignal(postmaster, "SIGSTOP");
  rmSync(data, { recursive: true, maxRetries: 20 });
  await poll(() => cluster.log(leader, "sidecar").includes("postmaster.pid was deleted"), {
    what: "the sidecar to notice the deletion",
    timeoutMs: limits.timeoutMs,
  });
  sendSignal(postmaster, "SIGCONT");
  t.not((await untilWell([postmaster])).leader, leader);
  t.match(cluster.log(leader, "postgres").slice(logged), /received immediate shutdown request/);
  t.same(await sql("select n from kept"), [{ n: 2 }]);
});
