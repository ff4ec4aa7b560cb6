// needs: postgres, other-majors
// timeout: 25 minutes
/** `node restart` of a leader that can't hand over, and an election that needs the WAL of a broken server. */
import { poll } from "@quorate/common";
import { failedChecks, isChecked, needsRestart } from "@quorate/consensus";
import { isWhole } from "@quorate/control/status/cluster-status.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t, { type Test } from "tap";
import { removeSharedMemoryFiles } from "../lib/useless-server.ts";

const limits = { timeoutMs: 120_000, intervalMs: 1_000 };
const cluster = await TestCluster.start(t);

async function untilWell(): Promise<string> {
  const { leader } = await cluster.waitForPicture(
    "a whole cluster that passes its checks",
    (picture) =>
      isWhole(picture) && picture.nodes.every((node) => isChecked(node) && failedChecks(node).length === 0),
    limits,
  );
  return leader ?? "";
}

const sql = async (id: string, text: string) =>
  (await withClient(cluster.url(id), (client) => client.query(text))).rows;

async function restartsAsLeader(t: Test, leader: string, why: RegExp): Promise<void> {
  const postmaster = cluster.postmasterPid(leader);
  const said = await done(t, cluster, "node", "restart", leader);
  t.comment(said);
  t.match(said, why);
  t.not(cluster.postmasterPid(leader), postmaster);
}

t.test("automatic failover is paused", async (t) => {
  const leader = await untilWell();
  await done(t, cluster, "leader", "pause-failover", "10m");
  await restartsAsLeader(t, leader, /automatic failover is paused, so writes wait/);
  t.equal(await untilWell(), leader);
  await done(t, cluster, "leader", "resume-failover");
});

t.test("a long transaction prevents the handover", async (t) => {
  const leader = await untilWell();
  const client = new pg.Client(cluster.url(leader)).on("error", () => undefined);
  await client.connect();
  t.teardown(() => client.end());
  await client.query("begin; create table never ()");
  await restartsAsLeader(t, leader, /the handover has failed, so n\d restarts as the leader/);
});

t.test("no other node can take over", async (t) => {
  const leader = await untilWell();
  const followers = cluster.ids.filter((id) => id !== leader);
  for (const id of followers) {
    await done(t, cluster, "node", "stop", id, "--force");
  }
  await restartsAsLeader(t, leader, /no other node can take over, so writes wait/);
  for (const id of followers) {
    await done(t, cluster, "node", "start", id);
  }
});

t.test("only a server that accepts no session has the last commit", async (t) => {
  const leader = await untilWell();
  const [behind = "", broken = ""] = cluster.ids.filter((id) => id !== leader);
  await done(t, cluster, "node", "stop", behind);
  await sql(leader, "create table kept as select 1 as n");
  removeSharedMemoryFiles(cluster.postmasterPid(broken));
  await poll(async () => needsRestart(await cluster.pictureOf(broken)), {
    what: "its check to fail",
    ...limits,
  });
  await done(t, cluster, "node", "stop", leader, "--force");
  await done(t, cluster, "node", "start", behind);
  const rows = await poll(
    async () => sql(await cluster.leader(), "update kept set n = 2 returning n").catch(() => false),
    {
      what: "a write on the next leader",
      ...limits,
    },
  );
  t.same(rows, [{ n: 2 }]);
  t.match(cluster.log(broken, "sidecar"), /restarting Postgres, because it accepts no new session/);
});
