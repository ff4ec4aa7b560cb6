import { lsn } from "@quorate/consensus/types.ts";
import { testReport } from "@quorate/lab/samples/backups.ts";
import { followerStatus, leaderStatus } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import t from "tap";
import { loadedMs, PollPacer, restMs } from "../../src/backup/poll-pacer.ts";

const status = leaderStatus("n1");
const report = testReport({ repository: { seenAt: "", count: 1, oldest: null, newest: null } });
const restsAtMs = restMs + 1;
const nothing = { duty: false, commits: false };

function resting(): PollPacer {
  const rest = new PollPacer();
  rest.wakes(status, report, nothing, 0);
  rest.wakes(status, report, nothing, restMs);
  return rest;
}

t.test("an idle node looks rarely", async (t) => {
  const rest = resting();
  const times = [restsAtMs, 2 * restMs - 1, 2 * restMs, 2 * restMs + 1];
  t.same(
    times.map((nowMs) => rest.wakes(status, report, nothing, nowMs)),
    ["nothing", "nothing", "all", "nothing"],
  );
});

t.test("what ends the rest at once", async (t) => {
  const look = (change: Partial<NodeStatus>, waiting = nothing, of = report, nowMs = restsAtMs) =>
    resting().wakes({ ...status, ...change }, of, waiting, nowMs);
  t.equal(look({ flushedLsn: lsn(1n << 40n) }), "archive", "new WAL");
  t.equal(look({}, { duty: false, commits: true }), "archive", "commits that aren't archived");
  t.equal(look({ state: "fenced" }), "all", "another role");
  t.equal(look({}, { duty: true, commits: false }), "all", "a backup that is due");
  t.equal(look({}, nothing, { ...report, repository: null }), "all", "an unread repository");
  t.equal(look({}, nothing, report, 1), "all", "a clock that was set back");
});

t.test(
  "under load the leader looks at its archive each time, and no node asks its peers often",
  async (t) => {
    for (const [own, between] of [
      [status, "archive"],
      [followerStatus("n2", "n1"), "nothing"],
    ] as const) {
      const rest = new PollPacer();
      const look = (nowMs: number) =>
        rest.wakes({ ...own, flushedLsn: lsn(BigInt(nowMs)) }, report, nothing, nowMs);
      const times = [0, restMs, restsAtMs, restMs + loadedMs - 1, restMs + loadedMs];
      t.same(times.map(look), ["all", "all", between, between, "all"]);
    }
  },
);
