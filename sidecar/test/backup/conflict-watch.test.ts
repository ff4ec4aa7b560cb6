import { directoryOf } from "@quorate/backup/archive-listing.ts";
import { defaultSegmentBytes, parseHistory, segmentName } from "@quorate/backup/wal-archive.ts";
import t from "tap";
import { Alarms } from "../../src/backup/alarms.ts";
import { ConflictWatch } from "../../src/backup/conflict-watch.ts";

type Segment = readonly [timeline: number, number: number];

/** The era began in segment 5, and its second leader, who has got to segment 9, in segment 7. */
const history = parseHistory(500_003, "2\t0/5000100\n500001\t0/7000100\n");
const own: readonly Segment[] = [
  [2, 4],
  [2, 5], // abandoned by the recovery
  [500_001, 5],
  [500_001, 6],
  [500_003, 7],
  [500_003, 8],
];

async function alarmsWith(more: readonly Segment[], provenAtMs = Number.MAX_SAFE_INTEGER): Promise<string[]> {
  const names = [...own, ...more].map(([id, at]) => segmentName(id, BigInt(at), defaultSegmentBytes)).sort();
  const listArchive = async (_: string, choose?: (all: readonly string[]) => readonly string[]) => {
    const chosen = choose?.([...new Set(names.map(directoryOf))]) ?? [];
    const listed = names.filter((name) => chosen.includes(directoryOf(name)));
    return { histories: [], segments: listed.map((name) => ({ name, archivedAtMs: 0 })) };
  };
  const alarms = new Alarms(() => undefined);
  const watch = new ConflictWatch(alarms);
  await watch.list({ listArchive }, "18-1", history);
  watch.judge({ term: 500_003, atMs: provenAtMs, lsn: 0x900_0100n, snapshot: "" });
  return alarms.list().map(({ code }) => code);
}

t.test("the leader raises an alarm for WAL of another recovery", async (t) => {
  t.same(await alarmsWith([]), []);
  t.same(await alarmsWith([[100_001, 6]]), [], "an earlier era");
  const foreign: Record<string, Segment> = {
    "a higher era": [600_001, 5],
    "another timeline of the same era": [500_002, 6],
    "a higher timeline of the same era": [500_004, 6],
    "the same timeline, begun earlier": [500_001, 4],
    "the same timeline, continued further": [500_001, 7],
    "beyond the end of our own log": [500_003, 12],
  };
  for (const [title, segment] of Object.entries(foreign)) {
    t.same(await alarmsWith([segment]), ["archive_conflict"], title);
  }
  t.same(await alarmsWith([[500_004, 9]], 0), [], "a leader that may have been replaced says nothing");
});
