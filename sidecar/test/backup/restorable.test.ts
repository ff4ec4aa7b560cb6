/** The newest restorable commit never claims too much, and follows the clock when nobody writes. */
import { defaultSegmentBytes, parseHistory, segmentInHistory } from "@quorate/backup/wal-archive.ts";
import { testBackup } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import { Restorable } from "../../src/backup/restorable.ts";

const history = parseHistory(3, "2\t0/7000100\tbegin of a term\n");
const backup = testBackup({ startedAtMs: 1000 });
const claim = (lsn: string, atMs: number) => ({ lsn, at: new Date(atMs).toISOString() });
const listing = (numbers: number[], directory = "") => ({
  segments: numbers
    .map((each) => ({
      name: segmentInHistory(history, BigInt(each), defaultSegmentBytes),
      archivedAtMs: 9e9,
    }))
    .filter(({ name }) => name.startsWith(directory)),
  histories: ["00000003.history"],
});
const archive =
  (...numbers: number[]) =>
  async (directory: string) =>
    listing(numbers, directory);

/** Commits in the segments 7, 8 and 9. The archive has only the backup's own segment, 5. */
function leader(): Restorable {
  const restorable = new Restorable(60_000);
  restorable.sampled({ atMs: 7000, lsn: 0x7000200n, snapshot: "a" });
  restorable.sampled({ atMs: 8000, lsn: 0x8000200n, snapshot: "b" });
  restorable.sampled({ atMs: 9000, lsn: 0x9000200n, snapshot: "c" });
  restorable.checked([backup], listing([5]), history);
  return restorable;
}

test("a backup that is dated in the future claims no time", async (t) => {
  const restorable = leader();
  restorable.checked([testBackup({ startedAtMs: 72_000_000 })], listing([5]), history);
  t.equal(restorable.newest, null);
  await restorable.follow(1, archive(5, 6, 7, 8));
  t.same(restorable.newest, claim("0/8000200", 8000));
});

test("only an unbroken row of segments counts, with the time of its commits", async (t) => {
  const restorable = leader();
  await restorable.follow(1, archive(5, 7, 8));
  t.same(restorable.newest, claim(backup.lsnStop, 1000), "the old leader left a segment out");
  await restorable.follow(2, archive(5, 6, 7, 8));
  t.same(restorable.newest, claim("0/8000200", 8000), "across timelines");
  restorable.checked([backup], listing([5, 6, 7]), history);
  t.same(restorable.newest, claim("0/7000200", 7000), "a segment was removed");
});

test("nothing is claimed without a backup that can be restored", async (t) => {
  for (const [what, backups, files] of [
    ["no backup", [], listing([5, 6])],
    ["a damaged one", [{ ...backup, damaged: true }], listing([5, 6])],
    ["its own WAL is missing", [backup], listing([6])],
    ["no history file", [backup], { ...listing([5, 6, 7]), histories: [] }],
  ] as const) {
    const restorable = leader();
    restorable.checked(backups, files, history);
    t.equal(restorable.newest, null, what);
  }
});

test("an idle database follows the clock, and costs neither segments nor listings", async (t) => {
  const restorable = leader();
  const unasked = () => Promise.reject(new Error("the repository was listed"));
  restorable.sampled({ atMs: 70_000, lsn: 0xa000000n, snapshot: "c" });
  await restorable.follow(1, archive(5, 6, 7, 8, 9));
  restorable.sampled({ atMs: 500_000, lsn: 0xa000060n, snapshot: "c" });
  await restorable.follow(1, unasked);
  t.same(restorable.newest, claim("0/9000200", 500_000));
  t.equal(restorable.closeAtMs, null);
  restorable.sampled({ atMs: 600_000, lsn: 0xa000100n, snapshot: "d" });
  restorable.sampled({ atMs: 630_000, lsn: 0xa000200n, snapshot: "e" });
  await restorable.follow(1, unasked);
  t.same(restorable.newest, claim("0/9000200", 500_000), "control: a commit stops it");
  t.equal(restorable.closeAtMs, 654_000, "the first commit of a segment sets the time");
});

test("a new leader closes its segment at once", async (t) => {
  const restorable = new Restorable(60_000);
  restorable.sampled({ atMs: 7000, lsn: 0x7000200n, snapshot: "a" });
  t.equal(restorable.closeAtMs, 7000);
});
