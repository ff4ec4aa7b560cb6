// needs: postgres
/**
 * Two of three nodes come up without a volume. Nothing is lost, and nobody makes it so: what is there stays until the
 * volumes are back, and then the cluster goes on by itself with the data that it had. Where it can't, an operator can.
 */
import { existsSync, renameSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { poll, run } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import type { ClusterPicture, NodePicture } from "@quorate/control/status/cluster-status.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t, { type Test } from "tap";

const aside = ["data.lost", "data.outdated", "data.new"];

/** What the orchestrators have decided about the nodes, and why. */
async function decided(cluster: TestCluster, row: string, ids: readonly string[]): Promise<void> {
  await poll(
    async () => {
      const { stdout } = await quorate("explain", "--dir", cluster.dir);
      return ids.every((id) => new RegExp(`${id} [^\\n]*no data is put aside or copied again`).test(stdout));
    },
    { what: `${row} to leave ${ids.join(" and ")} alone`, timeoutMs: 60_000, intervalMs: 1000 },
  );
}

async function without(
  test: Test,
  cluster: TestCluster,
  volume: string,
  shows: (node: NodePicture) => boolean,
): Promise<void> {
  const leader = await cluster.leader();
  const others = cluster.ids.filter((id) => id !== leader);
  const lives = async () => (await cluster.picture()).nodes.map(({ incarnation }) => incarnation);
  const before = await lives();
  const data = others.map((id) => cluster.dataIdentity(id));
  const place = (id: string): string => path.join(paths.node(cluster.dir, id), volume);
  const away = (id: string): string => path.join(cluster.dir, `${id}.volume`);
  const pids = others.map((id) => cluster.postmasterPid(id));
  for (const id of others) {
    renameSync(place(id), away(id));
  }
  for (const pid of pids) {
    process.kill(pid, "SIGKILL");
  }
  await cluster.waitForPicture(
    `${others.join(" and ")} without ${volume}`,
    ({ nodes }) => nodes.filter(({ id }) => others.includes(id)).every(shows),
    { timeoutMs: 60_000, intervalMs: 100 },
  );
  if (volume === "data") {
    await decided(cluster, "node_lost_data", others);
  }
  for (const id of others) {
    for (const name of aside) {
      test.notOk(existsSync(path.join(paths.node(cluster.dir, id), name)), `${id} has no ${name}`);
    }
  }
  for (const id of others) {
    renameSync(away(id), place(id));
  }
  await cluster.waitUntilWhole(120_000);
  test.same(await lives(), before, "the lives that counted");
  test.same(
    others.map((id) => cluster.dataIdentity(id)),
    data,
    "the data that was there",
  );
  await withClient(cluster.url(await cluster.leader()), (client) =>
    client.query("insert into written values ($1)", [volume]),
  );
}

t.test("two of three nodes miss a volume for a while", async (test) => {
  const cluster = await TestCluster.start(test, { asMachines: false });
  await cluster.waitUntilWhole();
  await withClient(cluster.url(await cluster.leader()), (client) =>
    client.query("create table written (what text)"),
  );
  await without(test, cluster, "data", ({ postgres }) => postgres === "absent");
  await without(
    test,
    cluster,
    "data/pg_wal",
    ({ postgres, lastExit }) =>
      postgres === "failed" && /required WAL directory "pg_wal" does not exist/.test(lastExit ?? ""),
  );
  await deadEnd(test, cluster);
  await goneForGood(test, cluster);
});

/** Their lives can't be read: both are new ones, and the ruleset that would name them needs their acknowledgement. */
async function deadEnd(test: Test, cluster: TestCluster): Promise<void> {
  const leader = await cluster.leader();
  const others = cluster.ids.filter((id) => id !== leader);
  const [first = ""] = others;
  for (const id of others) {
    writeFileSync(path.join(paths.node(cluster.dir, id), "data/quorate.life"), "{}");
    const pids = [cluster.sidecarPid(id), cluster.postmasterPid(id)];
    for (const pid of pids) {
      process.kill(pid, "SIGKILL");
    }
  }
  const streams = ({ nodes }: ClusterPicture): boolean =>
    nodes.every(({ id, streaming, counts }) => id === leader || (streaming && !counts));
  const limits = { timeoutMs: 60_000, intervalMs: 100 };
  await cluster.waitForPicture("two that stream and don't count", streams, limits);
  const write = withClient(cluster.url(leader), (client) =>
    client.query("insert into written values ('accepted')"),
  );
  const { stdout } = await quorate("status", "--dir", cluster.dir);
  test.match(stdout, /NO WRITE IS POSSIBLE: .*\n.*"quorate node lives".*"quorate node accept/);
  test.match(await done(test, cluster, "node", "lives"), /which does not count: ruleset \d+ names/);
  const plan = await done(test, cluster, "node", "accept", first, "--dry-run");
  test.match(plan, new RegExp(`streams from ${leader}, which has everything.*${first} would count`, "s"));
  test.notOk((await cluster.pictureOf(first)).counts, "--dry-run changes nothing");
  await done(test, cluster, "node", "accept", first);
  await write;
  await cluster.waitForPicture(
    "everybody to count",
    ({ nodes }) => nodes.every(({ counts }) => counts),
    limits,
  );
  await cluster.waitUntilWhole();
}

/** Nobody can be copied from a leader that has no quorum. By hand its data can (docs/recover.md). */
async function goneForGood(test: Test, cluster: TestCluster): Promise<void> {
  const leader = await cluster.leader();
  const others = cluster.ids.filter((id) => id !== leader);
  const [first = ""] = others;
  const place = (id: string, name: string): string => path.join(paths.node(cluster.dir, id), name);
  for (const id of others) {
    const pids = [cluster.sidecarPid(id), cluster.postmasterPid(id)];
    // Away before the next sidecar looks, which is started at once.
    for (const name of ["data", "state"]) {
      renameSync(place(id, name), place(id, `${name}.gone`));
    }
    for (const pid of pids) {
      process.kill(pid, "SIGKILL");
    }
  }
  const limits = { timeoutMs: 120_000, intervalMs: 100 };
  const empty = ({ nodes }: ClusterPicture): boolean =>
    nodes.every(({ id, postgres }) => id === leader || postgres === "absent");
  await cluster.waitForPicture("two that have lost everything", empty, limits);
  const { stdout } = await quorate("status", "--dir", cluster.dir);
  test.match(stdout, /NO WRITE IS POSSIBLE: n\d, n\d have no data, and n\d can't continue without/);

  await done(test, cluster, "node", "stop", leader);
  await run("cp", ["-a", place(leader, "data"), place(first, "data.copied")]);
  rmSync(path.join(place(first, "data.copied"), "postmaster.pid"), { force: true });
  renameSync(place(first, "data.copied"), place(first, "data"));
  await done(test, cluster, "node", "start", leader);
  await cluster.waitForPicture(
    "the copy to run",
    ({ nodes }) => nodes.some(({ id, state, counts }) => id === first && state !== null && !counts),
    limits,
  );
  await done(test, cluster, "node", "accept", first);
  await cluster.waitUntilWhole(120_000);
  await withClient(cluster.url(await cluster.leader()), async (client) => {
    await client.query("insert into written values ('after the loss')");
    test.equal((await client.query("select 1 from written")).rowCount, 4, "with all that was there");
  });
}
