/** Decides when the leader checks the archive, and what a gap in it means. It is pure. */
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { Backup } from "@quorate/backup/repository-info.ts";
import { defaultSegmentBytes, segmentNumber } from "@quorate/backup/wal-archive.ts";

/** The first segment that is lost to the archive and that restores from the newest backup would need. */
export type Gap = { readonly segment: string; readonly sinceMs: number };

/**
 * Tells whether a backup begins after the gap, so that restores from it don't need what is lost. It compares WAL
 * positions, and not clocks.
 */
export function closesGap(
  { walStart }: Pick<Backup, "walStart">,
  { segment }: Pick<Gap, "segment">,
): boolean {
  return (
    walStart !== "" &&
    segmentNumber(walStart, defaultSegmentBytes) > segmentNumber(segment, defaultSegmentBytes)
  );
}

/**
 * `first` is the first lost segment that the check has found. If it differs from the previous one, this is a new gap,
 * which needs a new backup.
 */
export function gapNow(before: Gap | null, first: string | undefined, nowMs: number): Gap | null {
  if (first === undefined) {
    return null;
  }
  return before?.segment === first ? before : { segment: first, sinceMs: nowMs };
}

/** Returns the gap that a leader reports, or null if it reports none. */
export function reportedGap(report: BackupReport | null): Gap | null {
  const segment = report?.archive?.gap ?? null;
  const alarm = report?.alarms.find(({ code }) => code === "archive_gap");
  return segment === null || alarm === undefined ? null : { segment, sinceMs: Date.parse(alarm.since) };
}

const gapCheckIntervalMs = 600_000;

/** What the last check left to be done. */
export type CheckPlan = {
  readonly atMs: number;
  /** Segments are being archived that were missing; more may follow. */
  readonly repairing: boolean;
  readonly gap: Gap | null;
};

export const noPlan: CheckPlan = { atMs: 0, repairing: false, gap: null };

export type CheckInput = {
  readonly plan: CheckPlan;
  readonly waitingSegments: number;
  /** This is the newest backup as far as it is known without asking the repository again. */
  readonly newest: Pick<Backup, "walStart"> | undefined;
  readonly nowMs: number;
};

/**
 * A check is due at its planned time, as soon as all waiting segments are archived, and as soon as a backup closes
 * the gap.
 */
export function isCheckDue({ plan, waitingSegments, newest, nowMs }: CheckInput): boolean {
  if (nowMs >= plan.atMs) {
    return true;
  }
  if (plan.repairing && waitingSegments === 0) {
    return true;
  }
  return plan.gap !== null && newest !== undefined && closesGap(newest, plan.gap);
}

export type CheckResult = {
  readonly before: CheckPlan;
  readonly missing: readonly string[];
  readonly lost: readonly string[];
  readonly nowMs: number;
  /** The segments that were marked should be archived within this time. */
  readonly settleMs: number;
};

export function planAfterCheck({ before, missing, lost, nowMs, settleMs }: CheckResult): CheckPlan {
  const repairing = missing.length > lost.length;
  return {
    atMs: nowMs + (repairing ? settleMs : gapCheckIntervalMs),
    repairing,
    gap: gapNow(before.gap, lost[0], nowMs),
  };
}

/** Plans the next check after one that could find out nothing, and keeps what was known. */
export function planAgain(before: CheckPlan, nowMs: number): CheckPlan {
  return { atMs: nowMs + gapCheckIntervalMs, repairing: false, gap: before.gap };
}
