import t from "tap";
import {
  acrossLeaderChanges,
  endingWithDoubts,
  mayLackCommits,
  onlyFromArchive,
} from "../src/backups/newest-commits.ts";
import { endsBefore } from "../src/backups/restore.ts";
import { linesTo, note, reportingTo } from "../src/report.ts";

t.test("an archive that ends before the segment that the restore has closed", async (t) => {
  const closed = "000000020000000100000000";
  t.ok(endsBefore("0000000200000000000000FF", closed));
  t.notOk(endsBefore(closed, closed));
  t.notOk(endsBefore("000000030000000100000001", closed));
  t.notOk(endsBefore(closed, undefined), "none was closed");
});

t.test("a new leader is asked, and the same one is not asked again", async (t) => {
  const ask = (...leaders: string[]) =>
    acrossLeaderChanges(
      async () => leaders.shift(),
      async (leader) => (leader === "n2" ? leader : Promise.reject(new Error(`${leader} fails`))),
      0,
    );
  t.equal(await ask("n1", "n2"), "n2");
  await t.rejects(ask("n1", "n1", "n2"), /n1 fails/);
  await t.rejects(ask("n1"), /n1 fails/);
});

t.test("a copy that may lack commits says so last, and in its result", async (t) => {
  const lines: string[] = [];
  const log = (line: string): void => void lines.push(line);
  const copy = (isWanted: boolean) =>
    reportingTo(linesTo({ log, error: log }), () =>
      endingWithDoubts(async () => {
        mayLackCommits("No leader", isWanted);
        note("ready");
        return {};
      }),
    );
  t.same(await copy(true), { mayLackCommits: "No leader" });
  t.match(lines.at(-1), /^THE COPY MAY LACK THE NEWEST COMMITS. No leader/);
  t.same(await copy(false), {});
  t.equal(lines.at(-1), "ready");
});

t.test("a finished copy from the archive alone warns once", async (t) => {
  const lines: string[] = [];
  const log = (line: string): void => void lines.push(line);
  await reportingTo(linesTo({ log, error: log }), () =>
    endingWithDoubts(async () => onlyFromArchive({ kind: "latest" }, { isReady: true })),
  );
  t.equal(lines.length, 1);
  t.match(lines[0], /^THE COPY MAY LACK THE NEWEST COMMITS. --from-backup/);
});
