/** The pure parts: what the archive holds, which backup a restore uses, and what a failure means. */

import { testBackup as backup } from "@quorate/lab/samples/backups.ts";
import * as fc from "fast-check";
import { test } from "tap";
import { reasonIn, targetSettings } from "../src/archive-replay.ts";
import { explainFailure } from "../src/backup-failures.ts";
import { archiveWaitSeconds, judgeVerify } from "../src/backup-work.ts";
import {
  crc32c,
  newSystemIdentifier,
  systemIdentifierOf,
  withSystemIdentifier,
} from "../src/control-file.ts";
import { type Backup, parseInfo, parseListing } from "../src/repository-info.ts";
import { parsePercent } from "../src/restore-data.ts";
import { parseTime, planRestore, type RunningCluster } from "../src/restore-plan.ts";
import {
  checkRange,
  newestTimeline,
  parseHistory,
  segmentInHistory,
  segmentName,
  segmentNumber,
} from "../src/wal-archive.ts";

const mb16 = 16 * 1024 ** 2;
const at = (text: string): number => Date.parse(`${text}Z`);

test("the archive's history over sparse terms", async (t) => {
  const history = parseHistory(33, "1\t0/1C51D50\tbegin of a term\n\n17\t0/78F3A68\tbegin of a term\n");
  t.same(history, [
    { id: 1, endLsn: 0x1c51d50n },
    { id: 17, endLsn: 0x78f3a68n },
    { id: 33, endLsn: null },
  ]);
  t.equal(segmentInHistory(history, 0n, mb16), "000000010000000000000000");
  t.equal(
    segmentInHistory(history, 1n, mb16),
    "000000110000000000000001",
    "where it forks: of the newer timeline",
  );
  t.equal(segmentInHistory(history, 7n, mb16), "000000210000000000000007");
  const names = [...Array(9).keys()].map((i) => segmentInHistory(history, BigInt(i + 1), mb16));
  const listing = (segments: string[], histories: string[] = []) => ({
    segments: segments.map((name) => ({ name, archivedAtMs: at("2026-11-15T02:00:00") })),
    histories,
  });
  t.equal(
    newestTimeline(listing(names, ["00000040.history"])),
    33,
    "a history without a segment names no timeline to follow",
  );
  t.equal(newestTimeline(listing([])), undefined);
  const first = names[0] ?? "";
  t.same(checkRange(listing(names), history, first, mb16), { missing: [], lastWhole: names.at(-1) });
  const dead = segmentName(17, 7n, mb16);
  t.same(
    checkRange(listing([...names, dead]), history, first, mb16).missing,
    [],
    "a dead tail's segment is ignored",
  );
  t.same(checkRange(listing(names.filter((_, i) => i !== 4)), history, first, mb16), {
    missing: [names[4]],
    lastWhole: names[3],
  });
  await fc.assert(
    fc.property(
      fc.integer({ min: 1, max: 0xffffffff }),
      fc.bigInt(0n, 1n << 33n),
      fc.constantFrom(mb16, 1 << 20, 1 << 30),
      (timeline, number, bytes) => segmentNumber(segmentName(timeline, number, bytes), bytes) === number,
    ),
  );
});

test("which backup a restore uses", async (t) => {
  const history = parseHistory(5, "2\t0/6C944C0\tx\n");
  const numbers = [5n, 6n, 7n, 8n, 9n];
  const names = numbers.map((number) => segmentInHistory(history, number, mb16));
  const times = new Map(names.map((name, i) => [name, at(`2026-11-15T01:0${i + 1}:30`)]));
  const plan = (
    target: Parameters<typeof planRestore>[0]["target"],
    change: { segments?: string[]; backups?: Backup[]; label?: string; running?: RunningCluster } = {},
  ) =>
    planRestore({
      backups: change.backups ?? [
        backup(),
        backup({
          label: "second",
          type: "incr",
          startedAtMs: at("2026-11-15T01:03:00"),
          walStart: names[2] ?? "",
          walStop: names[2] ?? "",
          lsnStart: "0/7000028",
          lsnStop: "0/7000120",
        }),
      ],
      listing: {
        segments: (change.segments ?? names).map((name) => ({ name, archivedAtMs: times.get(name) ?? 0 })),
        histories: [],
      },
      history,
      target,
      segmentBytes: mb16,
      running: change.running,
      ...(change.label === undefined ? {} : { label: change.label }),
    });
  t.match(plan({ kind: "latest" }), {
    backup: { label: "second" },
    timeline: 5,
    firstSegment: names[2],
    lastSegment: names[4],
    segments: 3,
  });
  t.match(
    plan({ kind: "time", time: "2026-11-15 01:02:00" }),
    { backup: { label: "20261115-010005F" } },
    "the newest that had ended by then",
  );
  t.match(plan({ kind: "lsn", lsn: "0/6000100" }), {
    backup: { label: "20261115-010005F" },
    lastSegment: names[1],
    segments: 2,
  });
  t.match(plan({ kind: "latest" }, { label: "20261115-010005F" }), { segments: 5 });
  const refusal = (run: () => unknown, code: string, message: RegExp) => t.throws(run, { code, message });
  refusal(
    () => plan({ kind: "time", time: "2026-11-14 00:00" }),
    "nothing_to_restore",
    /oldest backup ends at/,
  );
  refusal(
    () => plan({ kind: "time", time: "2026-11-16 00:00" }),
    "nothing_to_restore",
    /ends at 2026-11-15 01:05:30/,
  );
  const until = (time: string, change = {}) => plan({ kind: "time", time: `2026-11-15 ${time}` }, change);
  t.match(until("01:05:30.451867"), { lastSegment: names[4] }, "the listing has whole seconds");
  refusal(() => until("01:05:31"), "nothing_to_restore", /ends at/);
  const backups = [
    backup({ label: "first", stoppedAtMs: at("2026-11-15T01:01:00") }),
    backup({ label: "second", stoppedAtMs: at("2026-11-15T01:04:00") }),
  ];
  t.same(
    ["01:01:00.2", "01:04:00.2", "01:04:01"].map((time) => until(time, { backups }).backup.label),
    ["first", "first", "second"],
    "a backup that ended in the target's second is used only if there is no other",
  );
  refusal(() => plan({ kind: "lsn", lsn: "0/F000000" }), "nothing_to_restore", /archive ends with/);
  const running = { nowMs: at("2026-11-16T00:30:00"), lsn: "0/F000100" };
  const later = { kind: "time", time: "2026-11-16 00:00" } as const;
  t.match(plan(later, { running }), { lastSegment: names[4] }, "a running cluster archives the rest");
  t.match(plan({ kind: "lsn", lsn: "0/F000000" }, { running }), { lastSegment: names[4] });
  refusal(() => plan({ ...later, time: "2026-11-16 01:00" }, { running }), "nothing_to_restore", /ends at/);
  refusal(() => plan({ kind: "lsn", lsn: "0/F000200" }, { running }), "nothing_to_restore", /ends with/);
  refusal(() => plan({ kind: "latest" }, { label: "what" }), "nothing_to_restore", /no backup what/);
  refusal(() => plan({ kind: "latest" }, { backups: [] }), "nothing_to_restore", /has no backup/);
  const gap = names.filter((_, i) => i !== 3);
  refusal(() => plan({ kind: "latest" }, { segments: gap }), "archive_gap", new RegExp(`lacks ${names[3]}`));
  refusal(
    () => plan({ kind: "time", time: "2026-11-15 01:05:00" }, { segments: gap }),
    "archive_gap",
    /lacks/,
  );
  t.match(
    plan({ kind: "time", time: "2026-11-15 01:03:20" }, { segments: gap }),
    { lastSegment: names[1] === undefined ? "" : names[2] },
    "before the gap it works",
  );
  t.match(
    plan({ kind: "name", name: "monday" }, { segments: gap }),
    { lastSegment: names[2] },
    "a restore point may lie before it, too",
  );
  const onDead = backup({
    label: "dead",
    walStart: segmentName(2, 7n, mb16),
    walStop: segmentName(2, 7n, mb16),
    lsnStop: "0/7000120",
  });
  t.match(
    plan({ kind: "latest" }, { backups: [backup(), onDead] }),
    { backup: { label: "20261115-010005F" } },
    "a backup beyond the fork of its timeline is none",
  );
  t.equal(parseTime("2026-11-21 13:05:31"), at("2026-11-21T13:05:31"));
  t.equal(parseTime("2026-11-21T13:05+02"), at("2026-11-21T11:05:00"));
  t.equal(parseTime("2026-11-21 13:05:31.5 -0330"), at("2026-11-21T16:35:31.5"));
  t.equal(parseTime("yesterday"), undefined);
});

test("the target of a replay is the last that is said about targets", async (t) => {
  for (const target of [
    { kind: "time", time: "2026-11-15 01:00:00+00" },
    { kind: "lsn", lsn: "0/5000000" },
    { kind: "name", name: "x" },
  ] as const) {
    const settings = Object.entries(targetSettings(target, 7));
    t.equal(settings.at(-1)?.[0], `recovery_target_${target.kind}`);
    t.ok(settings.at(-1)?.[1]);
    t.equal(
      settings.filter(([name, value]) => /target(_xid|_time|_lsn|_name)?$/.test(name) && value === "").length,
      4,
    );
  }
  t.match(targetSettings({ kind: "latest" }, 7), { recovery_target_timeline: "7", recovery_target: "" });
});

test("what pgBackRest's failures mean", async (t) => {
  const code = (exit: number, output: string, free: number | null = null) =>
    explainFailure(exit, output, free).code;
  t.equal(
    code(
      103,
      "ERROR: [103]: unable to find a valid repository:\n repo1: [FileMissingError] unable to load info file",
    ),
    "repository_unreachable",
  );
  t.equal(code(49, "unable to connect to 'backup:8432': [111] Connection refused"), "repository_unreachable");
  t.equal(
    code(29, "FormatError: key/value found outside of section at line 1: \ufffdn"),
    "wrong_repository_key",
  );
  t.equal(
    code(104, "repo1: [FileWriteError] unable to write 'x': [28] No space left on device"),
    "repository_full",
  );
  t.equal(
    code(104, "repo1: [FileWriteError] unable to write 'x': [2] No such file or directory", 4096),
    "repository_full",
    "as pgBackRest 2.60 words it",
  );
  t.equal(code(104, "unable to write 'x': [2] No such file or directory", 10 ** 12), "backup_failed");
  t.equal(code(28, "backup and archive info files exist but do not match the database"), "version_mismatch");
  t.equal(
    code(
      38,
      "unexpected control version = 1900 and catalog version = 1\nHINT: is this version of PostgreSQL supported?",
    ),
    "version_mismatch",
  );
  t.equal(
    code(82, "WAL segment 000000010000000000000003 was not archived before the 60000ms timeout"),
    "archive_gap",
  );
  t.equal(
    code(50, "unable to acquire lock on file '/x/main-backup-1.lock': Resource temporarily unavailable"),
    "backup_running",
  );
  for (const why of ["Permission denied", "Read-only file system", "Operation not permitted"]) {
    const output = `unable to acquire lock on file '/x/main-backup-1.lock': ${why}`;
    t.equal(code(50, output), "repository_unreachable", why);
  }
  t.equal(
    code(95, "unable to find hostname 's3.test' in certificate common name or subject alternative names"),
    "certificate_refused",
  );
  t.equal(code(101, "[ServiceError] TLS error [1:167772427] wrong version number"), "repository_unreachable");
  for (const why of ["[5] Input/output error", "[28] No space left on device"]) {
    t.match(explainFailure(42, `unable to read '/n/data/base/5/1259': ${why}`), {
      code: "backup_failed",
      todo: /node's disk/,
    });
  }
  t.equal(
    code(42, "unable to read '/data/backup/main/1F/pg_data/base/5/1259': [5] Input/output error"),
    "repository_unreachable",
  );
  t.equal(code(75, "no backup set found to restore"), "nothing_to_restore");
  t.match(explainFailure(1, "P00  ERROR: [001]: what is this"), {
    code: "backup_failed",
    message: /what is this/,
    todo: /log/,
  });
  t.notMatch(
    explainFailure(
      58,
      "2026-11-21 14:53:00.088 P00   INFO: execute backup\n2026-11-21 14:53:00.542 P00  ERROR: [058]: WAL timeline 5 does not match pg_control timeline 2",
    ).message,
    /execute backup/,
    "only what went wrong",
  );
  const wrongKey = explainFailure(
    29,
    "P00  ERROR: [029]: unable to load info file 'x':\n FormatError: key/value found outside of section at line 1: \u0001\u0002\ufffdsecret\nHINT: y",
  );
  t.notMatch(wrongKey.message, /secret|HINT/, "no bytes of the file, no hints of theirs");
});

test("what pgBackRest says about its repository", async (t) => {
  const info = parseInfo(
    JSON.stringify([
      {
        name: "main",
        status: { code: 0, message: "ok", lock: { backup: { held: true } } },
        repo: [{ status: { code: 0, message: "ok" } }],
        archive: [{ id: "18-1", database: { id: 1 } }],
        db: [{ id: 1, "system-id": "@" }],
        backup: [
          {
            label: "L",
            type: "full",
            error: false,
            archive: { start: "000000020000000000000005", stop: "000000020000000000000005" },
            lsn: { start: "0/5000028", stop: "0/5000120" },
            timestamp: { start: 10, stop: 20 },
            database: { id: 1 },
            info: { size: 9, repository: { delta: 3 } },
          },
        ],
      },
    ]).replace('"@"', "7710610011082142295"),
    "main",
  );
  t.match(info, {
    kind: "ok",
    locked: true,
    archiveId: "18-1",
    backups: [{ label: "L", systemIdentifier: "7710610011082142295", stoppedAtMs: 20_000 }],
  });
  t.same(parseInfo("[]", "main"), { kind: "absent" });
  t.same(parseInfo('[{"name":"main","status":{"code":1,"message":"missing stanza path"}}]', "main"), {
    kind: "absent",
  });
  t.match(
    parseInfo(
      '[{"name":"main","status":{"code":99,"message":"other"},"repo":[{"status":{"code":99,"message":"[FormatError] x"}}]}]',
      "main",
    ),
    { kind: "unusable", message: /FormatError/ },
  );
  const sum = "a".repeat(40);
  t.same(
    parseListing(
      JSON.stringify({
        ".": { type: "path" },
        "0000000200000000": { type: "path" },
        [`0000000200000000/000000020000000000000001-${sum}.zst`]: { type: "file", size: 1, time: 5 },
        "00000002.history": { type: "file", size: 1, time: 1 },
        "0000000200000000/000000020000000000000002.00000028.backup": { type: "file" },
      }),
    ),
    {
      segments: [{ name: "000000020000000000000001", archivedAtMs: 5000 }],
      histories: ["00000002.history"],
    },
  );
  t.equal(
    parsePercent(
      "P01 DETAIL: restore file /x/1 (16KB, 12.34%)\nP01 DETAIL: restore file /x/2 (bundle 1/20, 0B, 99.00%)",
    ),
    99,
  );
  t.equal(parsePercent("P00   INFO: restore command begin"), null);
  t.match(
    judgeVerify(
      "stanza: main\nstatus: ok\n  archiveId: 18-1, total WAL checked: 18, total valid WAL: 18\n    missing: 0, checksum invalid: 0, size invalid: 0, other: 0\n  backup: B, status: valid, total files checked: 12, total valid files: 12\n    missing: 0, checksum invalid: 0, size invalid: 0, other: 0\n",
    ),
    /18 WAL segments, 12 files/,
  );
  t.throws(
    () =>
      judgeVerify(
        "status: error\n  backup: B, status: invalid, total files checked: 12, total valid files: 11\n    missing: 0, checksum invalid: 1, size invalid: 0, other: 0\n",
      ),
    { code: "verify_failed", message: /checksum invalid: 1/ },
  );
});

test("another system identifier in pg_control", async (t) => {
  t.equal(crc32c(Buffer.from("123456789")), 0xe3069283, "the known check value of CRC-32C");
  const control = Buffer.alloc(8192);
  for (let i = 0; i < 296; i++) {
    control[i] = (i * 7 + 13) & 0xff;
  }
  control.writeUInt32LE(crc32c(control.subarray(0, 296)), 296);
  const changed = withSystemIdentifier(control, 77n);
  t.equal(systemIdentifierOf(changed), 77n);
  t.equal(changed.readUInt32LE(296), crc32c(changed.subarray(0, 296)));
  t.same(changed.subarray(300), control.subarray(300));
  control[20] = 0xff;
  t.throws(() => withSystemIdentifier(control, 77n), /damaged/);
  t.not(newSystemIdentifier(1_795_000_000_123, 1), newSystemIdentifier(1_795_000_000_123, 2));
});

test("why a replay ended, not that it was asked too early", async (t) => {
  const early = [
    "2026 [7] FATAL:  the database system is starting up",
    "2026 [8] FATAL:  the database system is not yet accepting connections",
    "2026 [8] DETAIL:  Consistent recovery state has not been yet reached.",
  ];
  const end = "2026 [5] FATAL:  recovery ended before configured recovery target was reached";
  const log = [...early, ...early, end, "2026 [1] LOG:  shutting down", ""].join("\n");
  t.equal(reasonIn(log), "recovery ended before configured recovery target was reached");
});

test("the backup of a large database outwaits a backlog of the archive", async (t) => {
  const waits = [[], [1], [1, 10], [1000]].map((sizes) =>
    archiveWaitSeconds(sizes.map((gigabytes) => ({ databaseBytes: gigabytes * 2 ** 30 }))),
  );
  t.same(waits, [60, 60, 320, 3600]);
});
