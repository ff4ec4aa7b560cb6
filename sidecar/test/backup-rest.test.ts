import { lsn } from "@quorate/consensus/types.ts";
import { testReport } from "@quorate/lab/samples/backups.ts";
import { leaderStatus } from "@quorate/lab/samples/statuses.ts";
import t from "tap";
import { Rest, restMs } from "../src/backup/rest.ts";

const status = leaderStatus("n1");
const report = testReport({ repository: { seenAt: "", count: 1, oldest: null, newest: null } });
const restsAtMs = restMs + 1;

function resting(): Rest {
  const rest = new Rest();
  rest.wakes(status, report, false, 0);
  rest.wakes(status, report, false, restMs);
  return rest;
}

t.test("an idle node looks rarely", async (t) => {
  const rest = resting();
  const times = [restsAtMs, 2 * restMs - 1, 2 * restMs, 2 * restMs + 1];
  t.same(
    times.map((nowMs) => rest.wakes(status, report, false, nowMs)),
    [false, false, true, false],
  );
});

t.test("what ends the rest at once", async (t) => {
  t.ok(resting().wakes({ ...status, flushedLsn: lsn(1n << 40n) }, report, false, restsAtMs), "new WAL");
  t.ok(resting().wakes({ ...status, state: "fenced" }, report, false, restsAtMs), "another role");
  t.ok(resting().wakes(status, report, true, restsAtMs), "a backup that is due");
  t.ok(resting().wakes(status, { ...report, repository: null }, false, restsAtMs), "an unread repository");
  t.ok(resting().wakes(status, report, false, 1), "a clock that was set back");
});
