/** Decides which backup is due when. It is pure: the time and the existing backups come as data. */
import type { BackupFailure } from "@quorate/backup/backup-failures.ts";
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { Backup } from "@quorate/backup/repository-info.ts";
import { timelineOf } from "@quorate/backup/wal-archive.ts";
import { isInFuture } from "@quorate/common/wrong-clocks.ts";
import type { BackupConfig, BackupType } from "@quorate/config/backup-config.ts";
import { eraOf } from "@quorate/consensus";
import { Cron } from "croner";
import { closesGap, type Gap } from "./archive-gap.ts";

export type Due = { readonly type: BackupType; readonly sinceMs: number; readonly reason: string };

const parsed = new Map<string, Cron>();
/** The answers are cached, because the same few questions are asked every two seconds until the next backup is made. */
const answers = new Map<string, number | null>();
const maxAnswers = 1_000;

/** The first run of a schedule after a moment. */
export function nextRunMs(cron: string, afterMs: number): number | null {
  const question = `${afterMs} ${cron}`;
  const known = answers.get(question);
  if (known !== undefined) {
    return known;
  }
  const schedule = parsed.get(cron) ?? new Cron(cron, { paused: true, utcOffset: 0 });
  parsed.set(cron, schedule);
  const next = schedule.nextRun(new Date(afterMs))?.getTime() ?? null;
  if (answers.size >= maxAnswers) {
    answers.clear();
  }
  answers.set(question, next);
  return next;
}

/** A full backup is as good as a differential one, and either as good as an incremental one. */
const satisfiedBy: Readonly<Record<BackupType, readonly BackupType[]>> = {
  full: ["full"],
  diff: ["full", "diff"],
  incr: ["full", "diff", "incr"],
};

/**
 * Leaves out the backups that a wrong clock has dated in the future. They would stop the schedule and its alarm until
 * that date.
 */
export const datedBackups = (backups: readonly Backup[], nowMs: number): Backup[] =>
  backups.filter(({ startedAtMs }) => !isInFuture(startedAtMs, nowMs));

const newestStartMs = (backups: readonly Backup[], nowMs: number): number =>
  datedBackups(backups, nowMs).reduce(
    (newest, { startedAtMs }) => Math.max(newest, startedAtMs),
    Number.NEGATIVE_INFINITY,
  );

export type ScheduleInput = {
  readonly schedule: BackupConfig["schedule"];
  readonly backups: readonly Backup[];
  readonly nowMs: number;
  /** The archive has a hole after the newest backup: one can't restore to a later moment until there is a new one. */
  readonly gap: Gap | null;
  /** Backups from before a recovery may lie beyond the log from which the cluster went on. */
  readonly term?: number;
};

/**
 * Returns the most complete type of backup that is due, or null. After downtime, one backup is made to catch up,
 * however many were missed.
 */
export function dueBackup({ schedule, backups, nowMs, gap, term = 0 }: ScheduleInput): Due | null {
  const good = backups.filter(({ damaged }) => !damaged);
  if (!good.some(({ type }) => type === "full")) {
    const reason = backups.length === 0 ? "there is no backup yet" : "there is no sound full backup";
    return { type: "full", sinceMs: 0, reason };
  }
  if (
    eraOf(term) > 0 &&
    !good.some(({ type, walStart }) => type === "full" && eraOf(timelineOf(walStart)) >= eraOf(term))
  ) {
    return { type: "full", sinceMs: 0, reason: "there is no full backup since the recovery" };
  }
  if (gap !== null && !good.some((each) => closesGap(each, gap))) {
    return { type: "diff", sinceMs: gap.sinceMs, reason: "the archive has a gap after the last backup" };
  }
  for (const type of ["full", "diff", "incr"] as const) {
    const cron = schedule[type];
    if (cron === null) {
      continue;
    }
    const last = newestStartMs(
      good.filter((each) => satisfiedBy[type].includes(each.type)),
      nowMs,
    );
    const due = nextRunMs(cron, Math.max(last, 0));
    if (due !== null && due <= nowMs) {
      return { type, sinceMs: due, reason: `scheduled (${cron})` };
    }
  }
  const newest = backups.at(-1);
  if (newest !== undefined && isInFuture(newest.startedAtMs, nowMs)) {
    return {
      type: "diff",
      sinceMs: 0,
      reason: `${newest.label} is dated in the future, so a clock was wrong`,
    };
  }
  return newest?.damaged === true
    ? {
        type: newest.type,
        sinceMs: newest.startedAtMs,
        reason: `it replaces ${newest.label}, which is damaged`,
      }
    : null;
}

/** A task that isn't a backup, such as a restore test, is due once for each run of its schedule. */
export function isTaskDue(
  cron: string | null,
  lastMs: number | null,
  startMs: number,
  nowMs: number,
): boolean {
  if (cron === null) {
    return false;
  }
  const next = nextRunMs(cron, lastMs ?? startMs);
  return next !== null && next <= nowMs;
}

/** The newest backup is too old when the schedule should have made two since. */
export function isTooOld(
  schedule: BackupConfig["schedule"],
  backups: readonly Backup[],
  nowMs: number,
): boolean {
  const newest = newestStartMs(backups, nowMs);
  if (!Number.isFinite(newest)) {
    return false;
  }
  const after = (atMs: number): number | null => {
    const runs = [schedule.full, schedule.diff, schedule.incr].flatMap((cron) => {
      const next = cron === null ? null : nextRunMs(cron, atMs);
      return next === null ? [] : [next];
    });
    return runs.length === 0 ? null : Math.min(...runs);
  };
  const first = after(newest);
  const second = first === null ? null : after(first);
  return second !== null && second <= nowMs;
}

/**
 * A failed attempt no longer matters when a later one succeeded, on any node. Later means that it began no earlier,
 * even if the failed one took longer to fail. pgBackRest's times are whole seconds.
 */
export function isMadeGood(failed: BackupReport["lastRun"], newest: Pick<Backup, "startedAtMs">): boolean {
  if (failed === null || failed.ok) {
    return false;
  }
  // The backup after which expiry failed is itself in the repository.
  const beganMs = Date.parse(
    failed.problem?.code === "expiry_failed" ? failed.at : (failed.began ?? failed.at),
  );
  return newest.startedAtMs >= Math.floor(beganMs / 1000) * 1000;
}

export function ageAlarm(
  schedule: BackupConfig["schedule"],
  backups: readonly Backup[],
  nowMs: number,
): BackupFailure | null {
  const newest = datedBackups(backups, nowMs).at(-1);
  return newest !== undefined && isTooOld(schedule, backups, nowMs)
    ? {
        code: "backup_too_old",
        message: `the newest backup was made at ${new Date(newest.startedAtMs).toISOString()}`,
        todo: "check the last failed backup, and the schedule in sidecar.json",
      }
    : null;
}

/** Returns the first run of any schedule after a moment, or Infinity if there is none. */
export function nextWorkMs({ schedule, restoreTest, verify }: BackupConfig, afterMs: number): number {
  const all = [schedule.full, schedule.diff, schedule.incr, restoreTest, verify];
  return Math.min(...all.flatMap((cron) => (cron === null ? [] : (nextRunMs(cron, afterMs) ?? []))));
}
