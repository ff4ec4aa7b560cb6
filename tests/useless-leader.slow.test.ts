// needs: postgres
/** A leader that runs but accepts no new session is replaced, and `node restart` of a leader hands over first. */
import { guardedGet, poll } from "@quorate/common";
import { failedChecks, isChecked } from "@quorate/consensus";
import { accessOf } from "@quorate/control/deployment/deployment.ts";
import { formatPicture, isWhole } from "@quorate/control/status/cluster-status.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { removeSharedMemoryFiles } from "./lib/useless-server.ts";

const limits = { timeoutMs: 180_000, intervalMs: 1_000 };
const cluster = await TestCluster.start(t);

const untilWell = () =>
  cluster.waitForPicture(
    "a whole cluster that passes its checks",
    (picture) =>
      isWhole(picture) && picture.nodes.every((node) => isChecked(node) && failedChecks(node).length === 0),
    limits,
  );
const sql = async (text: string) =>
  (await withClient(cluster.gatewayUrls[0] ?? "", (client) => client.query(text))).rows;

async function route(id: string, path: string): Promise<number> {
  const { host, ports } = cluster.node(id);
  const { tls } = accessOf(cluster.open);
  return (await guardedGet({ host, port: ports.http, path, tls, timeoutMs: 30_000 })).code;
}

t.test("the leader's files in /dev/shm are removed", async (t) => {
  await sql("create table kept as select 1 as n");
  const leader = (await untilWell()).leader ?? "";
  const followers = cluster.ids.filter((id) => id !== leader);
  const postmaster = cluster.postmasterPid(leader);
  removeSharedMemoryFiles(postmaster);
  const picture = await cluster.waitForPicture(
    "the leader's check to fail",
    ({ nodes }) => nodes.some((node) => failedChecks(node).length > 0),
    limits,
  );
  const status = formatPicture(picture);
  t.comment(status);
  t.match(status, new RegExp(`CHECK FAILED on ${leader}: new_sessions .*shared memory`));
  t.notMatch(status, /ALTER ROLE/);
  t.same(
    picture.nodes.filter((node) => failedChecks(node).length > 0).map(({ id }) => id),
    [leader],
    "no follower is blamed",
  );
  t.equal(await route(leader, "/leader"), 503);
  for (const id of followers) {
    t.equal(await route(id, "/gateway"), 200, `${id} stays in the load balancer`);
  }

  await poll(async () => followers.includes((await cluster.picture()).leader ?? ""), {
    what: "another leader",
    ...limits,
  });
  await untilWell();
  t.not(cluster.postmasterPid(leader), postmaster, "the broken server has restarted");
  t.same(await sql("select n from kept"), [{ n: 1 }]);
  t.match(await done(t, cluster, "events"), /accepts no new session/);
});

t.test("node restart of the leader", async (t) => {
  const leader = await cluster.leader();
  const postmaster = cluster.postmasterPid(leader);
  const said = await done(t, cluster, "node", "restart", leader);
  t.match(said, new RegExp(`handing the leadership over from ${leader}[^]*${leader}: restarted`));
  t.notMatch(said, /has failed/);
  t.not((await cluster.waitUntilWhole()).leader, leader);
  t.match(said, `process ${cluster.postmasterPid(leader)}`, "it has restarted only once");
  t.not(cluster.postmasterPid(leader), postmaster);
});
