/** How damage is read from pgBackRest's words, noted, shown, and restored on request. */
import { pgbackrestVersionProblem } from "@quorate/common";
import { testBackup, testReport } from "@quorate/lab/samples/backups.ts";
import { test } from "tap";
import { noteOptions, readNotes } from "../src/backup-notes.ts";
import { type BackupReport, backupPicture, formatBackupPicture, shownBackup } from "../src/backup-report.ts";
import { judgeVerify } from "../src/backup-work.ts";
import { PageWarnings } from "../src/bad-pages.ts";
import { processesFor } from "../src/processes.ts";
import { planRestore } from "../src/restore-plan.ts";
import { planVerification } from "../src/verification.ts";
import { parseVerify } from "../src/verify-report.ts";
import { defaultSegmentBytes } from "../src/wal-archive.ts";

const dayMs = 86_400_000;

test("files and pages in the log of a backup, however it is cut", async (t) => {
  const log = [
    "P00   WARN: invalid page checksums found in file /srv/my base/5/data/base/5/16384.1 at pages 131074, 131080-131082",
    "P01 DETAIL: backup file /d/base/5/1 (8KB, 1.00%)",
    "P00   WARN: invalid page checksum found in file 10.0.0.2:/d/pg_tblspc/16400/PG_18_202506291/5/16401_vm at page 0",
    "P00   WARN: page misalignment in file /d/global/1262: file size 100 is not divisible by page size 8192",
    "",
  ].join("\n");
  const warnings = new PageWarnings();
  for (const piece of log.match(/.{1,7}/gs) ?? []) {
    warnings.read(piece);
  }
  t.same(Object.fromEntries(warnings.pages), {
    "base/5/16384.1": [131074, 131080, 131081, 131082],
    "pg_tblspc/16400/PG_18_202506291/5/16401_vm": [0],
    "global/1262": [],
  });
});

test("notes keep any name, and a bad one counts as absent", async (t) => {
  const notes = { node: "n2", badFiles: [{ path: "base/5/1", pages: [1], database: 'a="b\n', table: "ü" }] };
  const annotations = Object.fromEntries(noteOptions(notes).map((option) => option.split("=").slice(1)));
  t.same(readNotes({ ...annotations, "quorate-broken": "?", other: "x" }), notes);
});

test("a backup that is being made is no failed verification", async (t) => {
  const running =
    "status: ok\n  backup: 20261115-010005F, status: in-progress, total files checked: 0, total valid files: 0\n";
  t.match(judgeVerify(running), /all checksums are right/);
  t.equal(parseVerify(running).backups.size, 0);
  t.throws(() => judgeVerify(running.replace("in-progress", "manifest missing")), {
    message: /manifest missing/,
  });
});

test("a scheduled verification reads what is new, and everything once a month", async (t) => {
  const backups = Array.from({ length: 365 }, (_, day) =>
    testBackup({ label: String(day), type: day % 7 === 0 ? "full" : "diff", startedAtMs: day * dayMs }),
  );
  const verified = { atMs: 356.5 * dayMs, wholeAtMs: 340 * dayMs, segment: "S", badSegments: [] };
  const info = { kind: "ok", locked: false, archiveId: "18-1", backups } as const;
  const plan = planVerification({ ...info, verified }, 365 * dayMs);
  t.same(plan.kind === "new" && [plan.backups.map(({ label }) => label), plan.segment], [
    ["364", "357"],
    "S",
  ]);
  t.equal(planVerification({ ...info, verified }, 370 * dayMs).kind, "whole");
  t.equal(planVerification(info, 365 * dayMs).kind, "whole", "it was never verified");
});

test("a damaged backup is restored only by its label", async (t) => {
  const backup = testBackup({ damaged: true, node: "n2" });
  const input = {
    backups: [backup],
    listing: { segments: [{ name: backup.walStart, archivedAtMs: 0 }], histories: [] },
    history: [{ id: 2, endLsn: null }],
    target: { kind: "latest" },
    segmentBytes: defaultSegmentBytes,
  } as const;
  t.throws(() => planRestore(input), {
    message: /damaged pages from n2; --backup-set 20261115-010005F restores it/,
  });
  t.equal(planRestore({ ...input, label: backup.label }).backup, backup);
});

test("status says restorable only of a sound backup with its WAL", async (t) => {
  const lines = (change: Partial<BackupReport>): string => {
    const picture = backupPicture([{ node: "n1", report: testReport(change) }]);
    return picture === null ? "" : formatBackupPicture(picture, 0).join("\n");
  };
  const shown = shownBackup(testBackup());
  const repository = { seenAt: "", count: 1, oldest: shown, newest: shown };
  const archive = {
    lastArchived: null,
    lastArchivedAt: null,
    waitingSegments: 0,
    waitingBytes: 0,
    oldestWaitingAt: null,
    gap: null,
  };
  t.match(lines({ repository, archive }), /restorable: from 2026-11-15/, "control");
  t.match(
    lines({ repository, archive: { ...archive, restorableFrom: "2026-11-20T00:00:00Z" } }),
    /from 2026-11-20/,
  );
  for (const text of [
    lines({ repository: { seenAt: "", count: 0, oldest: null, newest: null, damaged: 2 } }),
    lines({ repository, archive: { ...archive, restorableFrom: null } }),
  ]) {
    t.notMatch(text, /restorable/);
    t.match(text, /NOTHING CAN BE RESTORED/);
  }
});

test("versions of pgBackRest", async (t) => {
  for (const version of ["2.57", "2.57.0", "2.60.3"]) {
    t.equal(pgbackrestVersionProblem(version, ""), null, version);
  }
  t.match(pgbackrestVersionProblem("2.56.9", "2.56"), { message: /too old/, todo: /2\.57 to 2\.60/ });
  for (const version of ["2.61.0", "2.100", "3.0.0"]) {
    t.match(pgbackrestVersionProblem(version, "2.62"), {
      message: /is newer/,
      todo: /QUORATE_ACCEPT_PGBACKREST/,
    });
  }
  t.equal(pgbackrestVersionProblem("2.61.1", "2.61"), null);
});

test("processes follow the machine", async (t) => {
  const on = (cores: number, gigabytes: number, processes?: number) =>
    Object.values(processesFor({ processes }, { cores, memoryBytes: gigabytes * 1024 ** 3 }));
  t.same(on(2, 8), [2, 2, 2]);
  t.same(on(64, 256), [8, 16, 8]);
  t.same(on(64, 0.5), [1, 1, 1], "a small pod on a large host");
  t.same(on(64, 256, 1), [1, 1, 1]);
});
