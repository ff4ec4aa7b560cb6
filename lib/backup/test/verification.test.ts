/** pgBackRest calls a backup valid whose WAL is missing. The repository is faked. */
import { testBackup, testBackupConfig } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import { readNotes } from "../src/backup-notes.ts";
import { type BackupWork, runVerify } from "../src/backup-work.ts";
import type { Backup, RepositoryInfo } from "../src/repository-info.ts";
import { verifyBackups } from "../src/verification.ts";
import { defaultSegmentBytes, segmentName } from "../src/wal-archive.ts";

const segment = (number: number): string => segmentName(2, BigInt(number), defaultSegmentBytes);
const full = testBackup({ label: "F", walStart: segment(255), walStop: segment(257) });
const diff = testBackup({
  label: "D",
  type: "diff",
  prior: "F",
  walStart: segment(999),
  walStop: segment(999),
});

/** `noted`: by label, the mark that was set, or undefined if it was taken back. */
function repository(backups: readonly Backup[], archived: readonly number[]) {
  const info: RepositoryInfo = { kind: "ok", locked: false, archiveId: "18-1", backups };
  const names = archived.map(segment);
  const noted: Record<string, string | undefined> = {};
  const pgbackrest = {
    info: async () => info,
    listArchive: async (_: string, choose: (directories: string[]) => string[]) => {
      const chosen = choose([...new Set(names.map((name) => name.slice(0, 16)))]);
      const listed = names.filter((name) => chosen.includes(name.slice(0, 16)));
      return { segments: listed.map((name) => ({ name, archivedAtMs: 0 })), histories: [] };
    },
    command: async (_: string, [set = "", note = ""]: string[]) => {
      const [, key = "", value] = note.split("=");
      if (key === "quorate-broken") {
        noted[set.replace("--set=", "")] = readNotes({ [key]: value }).broken;
      }
      const lines = backups.map(({ label }) => `  backup: ${label}, status: valid, total files checked: 1\n`);
      return { stdout: `status: ok\n${lines.join("")}` };
    },
  };
  const work = { pgbackrest, config: { backup: testBackupConfig() } } as unknown as BackupWork;
  return { work, info, noted };
}

test("a whole verification finds a backup that lacks its WAL", async (t) => {
  const { work, noted } = repository([full, diff], [255, 257, 999]);
  t.match((await runVerify(work)).problem, { code: "verify_failed", message: /backup F: the archive lacks/ });
  t.same(Object.keys(noted), ["F"]);
});

test("it takes the mark back only when the WAL is there", async (t) => {
  const broken = { ...full, damaged: true, broken: "the archive lacks some of its WAL" };
  const lacking = repository([broken], [255, 257]);
  await runVerify(lacking.work);
  t.match(lacking.noted["F"], /lacks/);
  const whole = repository([broken], [255, 256, 257]);
  t.equal((await runVerify(whole.work)).problem, null);
  t.strictSame(whole.noted, { F: undefined });
});

test("before an expiry, also the WAL of the full backup that the new one builds on", async (t) => {
  const { work, info } = repository([full, diff], [255, 257, 999]);
  t.equal(await verifyBackups(work, info, [diff, full]), false);
  const whole = repository([full, diff], [255, 256, 257, 999]);
  t.equal(await verifyBackups(whole.work, whole.info, [diff, full]), true);
});
