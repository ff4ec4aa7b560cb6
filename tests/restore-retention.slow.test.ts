// needs: postgres
import { backupConfigOf } from "@quorate/control/providers/local/backups.ts";
import {
  prepareBackupCluster,
  restoreCluster,
  start,
  waitForBackups,
} from "@quorate/lab/clusters/backup-cluster.ts";
import { test } from "tap";

test("a local copy keeps its backups as long as its original does", async (t) => {
  const cluster = await prepareBackupCluster(t, {
    backup: (usual) => ({ ...usual, retention: { days: 30 } }),
  });
  await start(cluster);
  await waitForBackups(cluster, "the first backup", ({ count, running }) => count > 0 && running === null);
  const copy = await restoreCluster(t, cluster, ["latest"]);
  t.equal(backupConfigOf(copy.open).backup.retention.days, 30);
});
