/** What a node tells about backups in its status (NodeStatus.backup), as JSON; and the picture that all of them make. */
import { formatBytes } from "@quorate/common";
import { isInFuture } from "@quorate/common/wrong-clocks.ts";
import type { RepositoryChoice } from "@quorate/config/backup-config.ts";
import { z } from "zod";
import type { RepositoryRole } from "./pgbackrest-conf.ts";
import type { Backup } from "./repository-info.ts";

const problemSchema = z.object({ code: z.string(), message: z.string(), todo: z.string() });
/** `at`: when it ended; `began`: unknown to older versions. */
const runSchema = z.object({
  at: z.string(),
  began: z.string().optional(),
  ok: z.boolean(),
  what: z.string(),
  message: z.string(),
});
const backupSchema = z.object({
  label: z.string(),
  type: z.enum(["full", "diff", "incr"]),
  stoppedAt: z.string(),
  databaseBytes: z.number(),
  repositoryBytes: z.number(),
});

/** The repository can restore every commit up to `lsn`, and every commit that was acknowledged before `at`. */
const restorableSchema = z.object({ lsn: z.string(), at: z.string() });

/** Of one repository. */
const repositoryReportSchema = z.object({
  /** Where other nodes' backups find this Postgres. */
  place: z.object({
    dataDirectory: z.string(),
    socketDirectory: z.string(),
    tlsPort: z.number().nullable(),
    /** Of its pgBackRest. */
    conf: z.string().nullable().default(null),
    /** False: the repository is on another node, which makes the backups. */
    backsUp: z.boolean().default(true),
  }),
  /** While backups move, nodes differ in it. Absent: the repository that the cluster was made with. */
  repositoryId: z.string().optional(),
  /** False: its Postgres was started before backups were added. */
  archives: z.boolean().optional(),
  /** A backup, restore test or verification that runs here now. */
  running: z.object({ what: z.string(), since: z.string(), percent: z.number().nullable() }).nullable(),
  /** The last attempt of this node at a backup. */
  lastRun: runSchema.extend({ problem: problemSchema.nullable() }).nullable(),
  repository: z
    .object({
      seenAt: z.string(),
      /** These three are of the sound backups. */
      count: z.number(),
      oldest: backupSchema.nullable(),
      newest: backupSchema.nullable(),
      /** How many are damaged or broken. */
      damaged: z.number().optional(),
    })
    .nullable(),
  /** Only on the leader. */
  archive: z
    .object({
      lastArchived: z.string().nullable(),
      lastArchivedAt: z.string().nullable(),
      waitingSegments: z.number(),
      waitingBytes: z.number(),
      oldestWaitingAt: z.string().nullable(),
      /** The first missing segment after the newest backup. */
      gap: z.string().nullable(),
      /** The first segment that is lost between the oldest and the newest backup. */
      oldGap: z.string().nullish(),
      restorable: restorableSchema.nullish(),
      /** The end of the oldest sound backup whose own WAL is there; null: there is none. Absent: not checked yet. */
      restorableFrom: z.string().nullish(),
    })
    .nullable(),
  restoreTest: runSchema.nullable(),
  verify: runSchema.nullable(),
  /** `repository`: "second" or "former", if it isn't about the first. */
  alarms: z.array(problemSchema.extend({ since: z.string(), repository: z.string().optional() })),
});

/** Of the first repository, except that `alarms` has those of all: no reader can overlook one. */
export const backupReportSchema = repositoryReportSchema.extend({
  second: repositoryReportSchema.optional(),
  former: repositoryReportSchema.optional(),
});

export const otherRoles = ["second", "former"] as const;

export type BackupReport = z.infer<typeof backupReportSchema>;
export type RestorableCommit = z.infer<typeof restorableSchema>;
export type Alarm = BackupReport["alarms"][number];

/** For a report. */
export function shownBackup(backup: Backup | undefined): z.infer<typeof backupSchema> | null {
  if (backup === undefined) {
    return null;
  }
  const { label, type, stoppedAtMs, databaseBytes, repositoryBytes } = backup;
  return { label, type, stoppedAt: new Date(stoppedAtMs).toISOString(), databaseBytes, repositoryBytes };
}

/** Null: none, or of another version. */
export function readReport(text: string | undefined): BackupReport | null {
  if (text === undefined || text === "") {
    return null;
  }
  try {
    const parsed = backupReportSchema.safeParse(JSON.parse(text));
    return parsed.success ? parsed.data : null;
  } catch {
    return null;
  }
}

/** Of that repository alone. */
export function reportOf(role: RepositoryRole, report: BackupReport | null | undefined): BackupReport | null {
  if (!report) {
    return null;
  }
  if (role !== "first") {
    return report[role] ?? null;
  }
  const { second: _second, former: _former, alarms, ...first } = report;
  return { ...first, alarms: alarms.filter(({ repository }) => repository === undefined) };
}

/** With one of these, the repository still takes WAL and can be read. */
const minorAlarms: ReadonlySet<string> = new Set([
  "backup_damaged",
  "backup_failed",
  "backup_too_old",
  "expiry_failed",
  "pgbackrest_version",
  "restore_test_failed",
  "verify_failed",
]);

/** Where a node looks when it needs one repository: in the first, unless only the second one works. */
export function servingChoice(report: BackupReport | undefined): RepositoryChoice {
  const works = (role: RepositoryChoice): boolean => {
    const own = reportOf(role, report);
    return (
      own !== null && own.repository?.count !== 0 && own.alarms.every(({ code }) => minorAlarms.has(code))
    );
  };
  return !works("first") && works("second") ? "second" : "first";
}

/** The status of a node, as if that repository were its only one. */
export function statusFor<T extends { readonly backup?: string | undefined }>(
  role: RepositoryRole,
  status: T,
): T {
  if (role === "first") {
    return status;
  }
  const report = reportOf(role, readReport(status.backup));
  return { ...status, backup: report === null ? "" : JSON.stringify(report) };
}

export type BackupPicture = {
  readonly last: NonNullable<BackupReport["repository"]>["newest"];
  readonly count: number;
  /** No node has read the repository, so it may have backups although `count` is 0. */
  readonly unread?: true;
  /** Backups that are damaged or broken, and not counted. */
  readonly damaged?: number;
  readonly running: { readonly node: string; readonly what: string; readonly percent: number | null } | null;
  readonly archive: BackupReport["archive"];
  /** From the end of the oldest backup to the newest restorable commit. Only a leader knows `to` and `lsn`. */
  readonly restorable: {
    readonly from: string;
    readonly to: string | null;
    readonly lsn: string | null;
  } | null;
  readonly restoreTest: BackupReport["restoreTest"];
  readonly verify: BackupReport["verify"];
  /** Of all repositories. */
  readonly alarms: readonly (Alarm & { readonly node: string })[];
  readonly second?: BackupPicture;
  /** While backups move, until the new repository has one. */
  readonly former?: BackupPicture;
};

type Reported = { readonly node: string; readonly report: BackupReport | null };

function newest<T>(items: readonly T[], at: (item: T) => string): T | null {
  return items.reduce<T | null>((best, item) => (best === null || at(item) > at(best) ? item : best), null);
}

/** Null: no node has anything to do with backups. */
export function backupPicture(reported: readonly Reported[]): BackupPicture | null {
  const all = reported.flatMap(({ node, report }) => (report === null ? [] : [{ node, report }]));
  if (all.length === 0) {
    return null;
  }
  // Backups in one repository and WAL in another restore nothing. The leader's repository is the one that grows.
  const model =
    all.find(({ report }) => report.archive !== null) ??
    newest(all, ({ report }) => report.repository?.seenAt ?? "");
  const heard = all.filter(({ report }) => report.repositoryId === model?.report.repositoryId);
  const repositories = heard.flatMap(({ report }) => (report.repository === null ? [] : [report.repository]));
  const repository = newest(repositories, ({ seenAt }) => seenAt);
  const archive = heard.map(({ report }) => report.archive).find((each) => each !== null) ?? null;
  const run = heard.find(({ report }) => report.running !== null);
  const oldest = repository?.oldest ?? null;
  const whole = archive?.restorableFrom;
  const from = oldest === null || whole === null ? null : [oldest.stoppedAt, whole ?? ""].sort().at(-1);
  const { at: to = null, lsn = null } = archive?.restorable ?? {};
  const tests = heard.flatMap(({ report }) => (report.restoreTest === null ? [] : [report.restoreTest]));
  const verifications = heard.flatMap(({ report }) => (report.verify === null ? [] : [report.verify]));
  const others = otherRoles.flatMap((role) => {
    const picture = backupPicture(all.map(({ node, report }) => ({ node, report: reportOf(role, report) })));
    return picture === null || model?.report[role] === undefined ? [] : [[role, picture] as const];
  });
  return {
    last: repository?.newest ?? null,
    count: repository?.count ?? 0,
    ...(repository === null && { unread: true }),
    damaged: repository?.damaged ?? 0,
    running:
      run === undefined || run.report.running === null
        ? null
        : { node: run.node, what: run.report.running.what, percent: run.report.running.percent },
    archive,
    restorable: typeof from === "string" ? { from, to, lsn } : null,
    restoreTest: newest(tests, ({ at }) => at),
    verify: newest(verifications, ({ at }) => at),
    alarms: all.flatMap(({ node, report }) => report.alarms.map((alarm) => ({ ...alarm, node }))),
    ...Object.fromEntries(others),
  };
}

export { formatBytes };

export function ago(at: string, nowMs: number): string {
  if (isInFuture(Date.parse(at), nowMs)) {
    return "dated in the future, so a clock is or was wrong";
  }
  const seconds = Math.max(0, Math.round((nowMs - Date.parse(at)) / 1000));
  if (seconds < 120) {
    return `${seconds} s ago`;
  }
  if (seconds < 7200) {
    return `${Math.round(seconds / 60)} min ago`;
  }
  if (seconds < 172_800) {
    return `${Math.round(seconds / 3600)} h ago`;
  }
  return `${Math.round(seconds / 86_400)} days ago`;
}

const shortTime = (at: string): string => at.slice(0, 19).replace("T", " ");

/** Lines for people. */
export function formatBackupPicture(picture: BackupPicture, nowMs: number): string[] {
  const { last, running, archive, restorable, restoreTest, verify, alarms, damaged = 0 } = picture;
  const uncounted = damaged === 0 ? "" : `; ${damaged} damaged (see "quorate backup list")`;
  const now =
    running === null
      ? ""
      : `; ${running.node}: ${running.what}${running.percent === null ? "" : ` ${Math.round(running.percent)} %`}`;
  const none = picture.unread ? "unknown until a node has read the repository" : "none yet";
  const lines = [
    last === null
      ? `backup: ${damaged === 0 ? none : "no sound one"}${uncounted}${now}`
      : `backup: ${last.type} ${last.label}, ${ago(last.stoppedAt, nowMs)}, ` +
        `${formatBytes(last.databaseBytes)} (${formatBytes(last.repositoryBytes)} in the repository)${uncounted}${now}`,
  ];
  if (archive !== null) {
    lines.push(
      `archive: ${archive.lastArchived ?? "nothing from this leader yet"}` +
        (archive.lastArchivedAt === null ? "" : `, ${ago(archive.lastArchivedAt, nowMs)}`) +
        `, ${archive.waitingSegments} ${archive.waitingSegments === 1 ? "segment" : "segments"} (${formatBytes(archive.waitingBytes)}) waiting` +
        (archive.gap === null ? "" : `; GAP at ${archive.gap}`),
    );
  }
  if (restorable !== null) {
    const { from, to, lsn } = restorable;
    const oldGap = archive?.oldGap ?? null;
    lines.push(
      `restorable: from ${shortTime(from)} UTC` +
        (oldGap === null ? "" : `, but not from a gap to the next backup (first gap: ${oldGap})`),
      to === null
        ? "newest restorable commit: unknown until a leader has checked the archive"
        : `newest restorable commit: LSN ${lsn}, all commits until ${shortTime(to)} UTC (${ago(to, nowMs)})`,
    );
  } else if (last !== null || damaged > 0) {
    lines.push(
      `NOTHING CAN BE RESTORED: ${last === null ? "every backup is damaged" : "the archive lacks WAL of every backup"}`,
    );
  }
  for (const [name, run] of [
    ["restore test", restoreTest],
    ["verify", verify],
  ] as const) {
    if (run !== null) {
      lines.push(`${name}: ${run.ok ? "ok" : "FAILED"}, ${ago(run.at, nowMs)}: ${run.message}`);
    }
  }
  for (const role of otherRoles) {
    const other = picture[role];
    const own = other === undefined ? [] : formatBackupPicture({ ...other, alarms: [] }, nowMs);
    lines.push(...own.map((line) => `${role} repository, ${line}`));
  }
  for (const alarm of alarms) {
    lines.push(
      `ALARM ${alarm.code} (${alarm.node}, since ${shortTime(alarm.since)}): ${alarm.message}; ${alarm.todo}`,
    );
  }
  return lines;
}
