// needs: postgres
/** WAL that goes bad on a disk before it is archived. The cluster also has a resource manager id of its own. */
import { open } from "node:fs/promises";
import path from "node:path";
import { lsnOf } from "@quorate/backup/wal-archive.ts";
import { poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import {
  changeSidecarConfig,
  prepareBackupCluster,
  reportsOf,
  restored,
  start,
  switchWal,
  waitForBackups,
} from "@quorate/lab/clusters/backup-cluster.ts";
import { quorate, type TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { test } from "tap";

const nodes = ["n1", "n2", "n3"];

async function value(cluster: TestCluster, node: string, sql: string): Promise<string> {
  return withClient(cluster.superuser(node, "postgres"), async (client) =>
    String((await client.query({ text: sql, rowMode: "array" })).rows[0]?.[0]),
  );
}

test("damaged WAL never gets into the archive", { timeout: 600_000 }, async (t) => {
  const cluster = await prepareBackupCluster(t, {
    backup: (usual) => ({ ...usual, archive: { timeoutSeconds: 3600, async: true } }),
  });
  for (const id of nodes) {
    changeSidecarConfig(cluster, id, (config) => ({
      ...config,
      postgres: { ...config.postgres, resourceManagerId: 140 },
    }));
  }
  await start(cluster);
  await cluster.waitUntilWhole();
  await waitForBackups(cluster, "the first backup", ({ last }) => last !== null);
  const leader = await cluster.leader();
  const [follower = ""] = nodes.filter((id) => id !== leader);
  const ask = (sql: string): Promise<string> => value(cluster, leader, sql);
  const insert = async (): Promise<bigint> => {
    await ask("insert into t select generate_series(1, 1000)");
    return lsnOf(await ask("select pg_current_wal_flush_lsn()"));
  };
  const restorable = async (): Promise<bigint> =>
    lsnOf((await reportsOf(cluster)).get(leader)?.archive?.restorable?.lsn ?? "0/0");
  const untilRestorable = (lsn: bigint) =>
    poll(
      async () => {
        await switchWal(cluster, leader);
        return (await restorable()) >= lsn;
      },
      { what: "the commits to be restorable", timeoutMs: 120_000, intervalMs: 3_000 },
    );

  /** Among new rows, on these nodes, after all have replayed them. The segment is closed, and more rows follow. */
  const damage = async (victims: readonly string[]) => {
    await switchWal(cluster, leader);
    const written = await insert();
    const rows = await ask("select count(*) from t");
    for (const id of nodes) {
      const hasThem = async () => (await value(cluster, id, "select count(*) from t").catch(String)) === rows;
      await poll(hasThem, { what: `${id} to replay`, timeoutMs: 60_000 });
    }
    const segment = await ask("select pg_walfile_name(pg_current_wal_flush_lsn())");
    for (const id of victims) {
      await using file = await open(path.join(paths.node(cluster.dir, id), "data/pg_wal", segment), "r+");
      await file.write("DAMAGED!".repeat(2), 20_000);
    }
    await switchWal(cluster, leader);
    return { segment, written, later: await insert() };
  };
  await ask("create table t (a int)");

  const mended = await damage([leader, follower]);
  await untilRestorable(mended.later);
  t.match(
    await cluster.picture(),
    { backup: { count: 1, alarms: { length: 0 } } },
    "the one sound copy was found",
  );
  const copy = await restored(t, cluster, ["latest"]);
  t.equal(await value(copy, "n1", "select count(*) from t"), "2000", "a restore goes through that segment");
  t.equal(await value(copy, "n1", "show quorate.resource_manager_id"), "140");
  await quorate("down", "--dir", copy.dir);

  const lost = await damage(nodes);
  await switchWal(cluster, leader);
  const alarm = await poll(
    async () => {
      const report = (await reportsOf(cluster)).get(leader);
      const claimed = lsnOf(report?.archive?.restorable?.lsn ?? "0/0");
      if (claimed >= lost.written && (await cluster.picture()).backup?.count === 1) {
        throw new Error("commits behind the damage are called restorable");
      }
      return report?.alarms.find(({ code }) => code === "archive_gap");
    },
    { what: "the alarm", timeoutMs: 120_000 },
  );
  t.match(alarm.message, `${lost.segment}: it is damaged`);
  await waitForBackups(
    cluster,
    "a new backup",
    ({ count, alarms }) => count === 2 && alarms.length === 0,
    180_000,
  );
  await untilRestorable(await insert());
  const second = await restored(t, cluster, ["latest"]);
  t.equal(await value(second, "n1", "select count(*) from t"), "5000", "the new backup has all rows");

  const changed = await quorate("up", "--dir", cluster.dir, "--detach", "--resource-manager-id", "141");
  t.match(changed.stderr, /has the id 140 permanently/);
});
