// needs: postgres
/** An archive with as many files as a year at one segment a minute. The added ones are stand-ins that no restore needs. */
import { chownSync, globSync, linkSync, mkdirSync, readdirSync, statSync, writeFileSync } from "node:fs";
import path from "node:path";
import { runRestoreTest, runScheduledVerify } from "@quorate/backup/backup-work.ts";
import { defaultSegmentBytes, segmentName } from "@quorate/backup/wal-archive.ts";
import { poll } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { withBackupSource } from "@quorate/control/providers/local/backups.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import {
  archiveNow,
  eventsOf,
  loseDisk,
  prepareBackupCluster,
  restored,
  start,
  switchWal,
  waitForBackups,
} from "@quorate/lab/clusters/backup-cluster.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { test } from "tap";

const standIns = 500_000;
/** Enough for replay to prefetch. */
const realSegments = 24;

/** On timeline 0, which comes before the cluster's own. The files of a directory share one inode. */
function fill(archive: string): void {
  const { uid, gid } = statSync(archive);
  let first = "";
  for (let number = 0; number < standIns; number++) {
    const name = segmentName(0, BigInt(number), defaultSegmentBytes);
    const file = path.join(archive, name.slice(0, 16), `${name}-${"a".repeat(40)}.zst`);
    if (number % 256 === 0) {
      mkdirSync(path.dirname(file));
      chownSync(path.dirname(file), uid, gid);
      writeFileSync(file, "");
      first = file;
    } else {
      linkSync(first, file);
    }
  }
}

test(`an archive of ${standIns} segments`, async (t) => {
  const cluster = await prepareBackupCluster(t, {
    backup: (usual) => ({ ...usual, retention: { full: 1 } }),
  });
  await start(cluster);
  await cluster.waitUntilWhole();
  await waitForBackups(cluster, "the first backup", ({ last, running }) => last !== null && running === null);
  const [archive = ""] = globSync(path.join(paths.repository(cluster.dir), "repository/archive/*/*-1"));
  fill(archive);
  const leader = await cluster.leader();
  await withClient(cluster.url(leader), async (client) => {
    await client.query("create table kept (n int)");
    for (let n = 0; n < realSegments; n++) {
      await client.query("insert into kept values ($1)", [n]);
      await switchWal(cluster, leader);
    }
  });
  await archiveNow(cluster);

  const copy = await restored(t, cluster, ["latest"]);
  const rows = await withClient(copy.url(await copy.leader()), (client) => client.query("select from kept"));
  t.equal(rows.rowCount, realSegments, "restore");
  await quorate("down", "--dir", copy.dir);

  await withBackupSource(cluster.open, async (source) => {
    const rest = {
      nodePaths: nodePaths(source.config.dir),
      signal: new AbortController().signal,
      onPercent: () => undefined,
    };
    t.match((await runRestoreTest({ ...source, ...rest })).run, { ok: true }, "restore test");
    t.match((await runScheduledVerify({ ...source, ...rest }, Date.now())).run, { ok: true }, "verification");
    const { segments } = await source.pgbackrest.listArchive(path.basename(archive));
    t.ok(segments.length > standIns + realSegments, "the whole listing");
  });

  await loseDisk(cluster, leader === "n3" ? "n2" : "n3");
  const made = await poll(
    async () => (await eventsOf(cluster, "new_node")).find(({ outcome }) => /from backup/.test(outcome)),
    {
      what: "a node from the backup",
      timeoutMs: 180_000,
      intervalMs: 1_000,
    },
  );
  t.ok(made, "new node");
  await cluster.waitUntilWhole();

  t.match(await quorate("backup", "now", "--dir", cluster.dir, "--type", "full"), { code: 0 });
  const sinceMs = Date.now();
  const picture = await waitForBackups(
    cluster,
    "a restorable commit",
    (seen) => Date.parse(seen.restorable?.to ?? "") > sinceMs && seen,
    180_000,
  );
  t.match(picture, { count: 1 });
  t.same(picture.alarms, [], "status");
  t.same(
    readdirSync(archive).filter((name) => name.startsWith("00000000")),
    [],
    "expiry",
  );
});
