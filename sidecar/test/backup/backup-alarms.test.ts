/** What a node tells about its backups, and whom it asks. */
import { test } from "tap";
import { Alarms } from "../../src/backup/alarms.ts";
import { roomForRepair } from "../../src/backup/archive-manager.ts";
import { alarmEvent, eventLine } from "../../src/backup/backup-events.ts";
import { peerAddresses } from "../../src/backup/peers.ts";

const mb16 = 16 * 1024 ** 2;

test("alarms: each source its own, told when they begin and end", async (t) => {
  const told: string[] = [];
  const alarms = new Alarms(({ kind, alarm }) => told.push(`${kind} ${alarm.code}`));
  const problem = (code: "repository_full" | "archive_lagging", message = "m") => ({
    code,
    message,
    todo: "t",
  });
  alarms.set("archiver", problem("repository_full"));
  alarms.set("archiver", problem("repository_full", "others words"));
  alarms.set("backup", problem("repository_full"));
  t.match(alarms.list(), [{ code: "repository_full", message: "others words" }], "one of each code");
  alarms.clear("archiver", "archiver", "age");
  t.equal(alarms.list().length, 1, "the backup's own is still there");
  alarms.set("backup", problem("archive_lagging"));
  t.same(told, [
    "raised repository_full",
    "raised repository_full",
    "cleared repository_full",
    "raised archive_lagging",
  ]);
  const event = alarmEvent(
    { kind: "raised", alarm: { ...problem("archive_lagging"), since: "2026-11-15T01:00:00Z" } },
    0,
  );
  const line = eventLine(event, { id: "n1-1", node: "n1", term: 3, atMs: 0 });
  t.match(JSON.parse(line), {
    id: "n1-1",
    by: "n1",
    kind: "backup",
    row: "backup_alarm",
    ok: false,
    term: 3,
  });
});

test("as many segments are marked again as may wait", async (t) => {
  t.equal(roomForRepair(4 * mb16, 0), 2);
  t.equal(roomForRepair(4 * mb16, 1), 1);
  t.equal(roomForRepair(4 * mb16, 9), 0);
});

test("where the others of the rules are", async (t) => {
  t.same(peerAddresses('{"cohort":[{"id":"n1","properties":{"grpc":"h:1"}},{"id":"n2"}]}'), [
    { id: "n1", grpc: "h:1" },
  ]);
  t.same(peerAddresses("what"), []);
});
