// needs: postgres
/** A repository on a mount that hangs holds up nothing but archiving. */
import { readdirSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import {
  archiveNow,
  prepareBackupCluster,
  start,
  switchWal,
  waitForBackups,
} from "@quorate/lab/clusters/backup-cluster.ts";
import { done } from "@quorate/lab/clusters/cluster.ts";
import { hangDirectory, whyNoHangingDirectory } from "@quorate/lab/clusters/spoil.ts";
import { test } from "tap";

const limitSegments = 4;

test("a repository that hangs", { skip: whyNoHangingDirectory ?? false }, async (t) => {
  const cluster = await prepareBackupCluster(t, {
    backup: (usual) => ({ ...usual, archive: { limitBytes: limitSegments * 16 * 1024 ** 2 } }),
  });
  await start(cluster);
  await waitForBackups(cluster, "the first backup", ({ last }) => last !== null);
  const write = async (): Promise<void> =>
    void (await withClient(cluster.url(await cluster.leader()), (client) =>
      client.query("create table if not exists t (n int); insert into t values (1)"),
    ));
  const thaw = await hangDirectory(paths.repository(cluster.dir));
  try {
    await switchWal(cluster, await cluster.leader());
    t.notMatch(await done(t, cluster, "down"), /kill/i, "the cluster stops");
    t.notMatch(cluster.ids.map((id) => cluster.log(id, "postgres")).join(), "immediate shutdown");
    await start(cluster);
    await cluster.waitUntilWhole();
    const first = await cluster.leader();
    await switchWal(cluster, first);
    cluster.killPostgres(first);
    const { term } = await cluster.pictureOf(first);
    await cluster.waitForPicture("a failover", (now) => now.leader !== null && now.term > (term ?? 0), {
      timeoutMs: 60_000,
    });
    await t.resolves(write(), "it starts, and fails over");
    await cluster.waitUntilWhole();
    await done(t, cluster, "switchover");

    const leader = await cluster.leader();
    for (let i = 0; i < 2 * limitSegments; i++) {
      await switchWal(cluster, leader);
    }
    const status = path.join(paths.node(cluster.dir, leader), "data/pg_wal/archive_status");
    const waiting = (): number => readdirSync(status).filter((name) => name.endsWith(".ready")).length;
    await poll(() => waiting() <= limitSegments, { what: "the limit to hold", timeoutMs: 60_000 });
    await waitForBackups(cluster, "the alarm", ({ alarms }) =>
      alarms.some(({ code }) => code === "repository_unreachable"),
    );
    t.match(await done(t, cluster, "status"), /ALARM repository_unreachable/);
  } finally {
    await thaw();
  }
  await write();
  await t.resolves(archiveNow(cluster), "archiving continues by itself");
});
