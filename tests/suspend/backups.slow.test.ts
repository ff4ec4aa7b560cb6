// needs: postgres, other-majors
// timeout: 120 minutes
/** The backups of a suspended cluster. */
import { withClient } from "@quorate/lab/checkers/contents.ts";
import {
  prepareBackupCluster,
  restored,
  start,
  waitForBackups,
} from "@quorate/lab/clusters/backup-cluster.ts";
import { done, type TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { suspendWhole, untilSuspended } from "@quorate/lab/clusters/sleeper.ts";
import t from "tap";

const sql = async (on: TestCluster, text: string) =>
  withClient(on.superuser(await on.leader()), (client) => client.query(text));

t.test("a restore to a moment of an earlier sleep, or of the present one", async (t) => {
  const original = await prepareBackupCluster(t, { backup: (usual) => usual });
  await start(original);
  await waitForBackups(original, "the first backup", ({ count }) => count > 0, 240_000);
  await sql(original, "create table kept ()");
  const moments: string[] = [];
  while (moments.length < 4) {
    await done(t, original, "cluster", "resume");
    await sql(original, "insert into kept default values");
    await suspendWhole(original);
    moments.push(new Date().toISOString());
  }
  for (const rows of [4, 3, 1]) {
    await t.test(`sleep ${rows}`, async (t) => {
      // The restore wakes the cluster, whose own work may or may not commit before the last WAL is archived.
      const note = rows === 4 ? /^$|^The archive has no commit after the requested time/ : undefined;
      const copy = await restored(t, original, ["--to-time", moments[rows - 1] ?? ""], note);
      t.equal((await sql(copy, "table kept")).rowCount, rows);
    });
  }
});

t.test("backups: it wakes for one, and its archive has the last commit", async (t) => {
  const schedule = { full: "0 0 29 2 *", diff: null, incr: "*/2 * * * *" };
  const original = await prepareBackupCluster(t, { backup: (usual) => ({ ...usual, schedule }) });
  await start(original);
  await waitForBackups(original, "the first backup", ({ count }) => count > 0, 240_000);
  await done(t, original, "cluster", "suspend", "--after", "3s");
  await untilSuspended(original);
  const before = await waitForBackups(original, "their number", ({ count }) => count);
  await waitForBackups(original, "the next backup", ({ count }) => count > before, 300_000);
  await untilSuspended(original);
  t.same((await original.picture()).backup?.alarms, []);
  await done(t, original, "cluster", "suspend", "--after", "never");
  await sql(original, "create table last as select 7 as n");
  await suspendWhole(original);
  await original.down();
  const copy = await restored(t, original, ["latest"], /has no leader/);
  t.same((await sql(copy, "table last")).rows, [{ n: 7 }]);
  await copy.down();
  const { archivedUntil } = JSON.parse(await done(t, original, "restore", "latest", "--dry-run", "--json"));
  // That time is cut to whole seconds.
  const end = new Date(Date.parse(archivedUntil) + 999).toISOString();
  const whole = await restored(t, original, ["--to-time", end], /has no commit after the requested time/);
  t.same((await sql(whole, "table last")).rows, [{ n: 7 }]);
});
