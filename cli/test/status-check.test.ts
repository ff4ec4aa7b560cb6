import t from "tap";
import { passesCheck } from "../src/commands/status.ts";

const passes = (status: object): Promise<boolean> => passesCheck(status as Parameters<typeof passesCheck>[0]);
const well = { leader: "n1", suspended: false, alarms: [], backup: { alarms: [] } };

t.test("status --check fails for each line that status prints as an alarm", async (t) => {
  const withoutArchive = { ...well, backup: { alarms: [{ code: "archive_failing" }] } };
  t.ok(await passes(well));
  t.ok(await passes({ ...well, backup: null }));
  t.ok(await passes({ shards: [well, well], restorePoint: { ageSeconds: 30 } }));
  t.notOk(await passes(withoutArchive));
  t.notOk(await passes({ shards: [well, withoutArchive], restorePoint: null }));
  t.notOk(await passes({ shards: [well, well], restorePoint: { ageSeconds: 3_600 } }));
});
