/** Part of npm run test:suspend. */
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

t.test("backups: it wakes for one, and its archive has the last commit", async (t) => {
  const schedule = { full: "0 0 29 2 *", diff: null, incr: "*/2 * * * *" };
  const original = await prepareBackupCluster(t, { backup: (usual) => ({ ...usual, schedule }) });
  const sql = async (on: TestCluster, text: string) =>
    withClient(on.superuser(await on.leader()), (client) => client.query(text));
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
});
