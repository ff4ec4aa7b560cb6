/** Which backup and which WAL a restore uses. Pure. */
import { parseMoment } from "@quorate/common";
import type { ReplayTarget } from "./archive-replay.ts";
import { describeDamage } from "./bad-pages.ts";
import { backupErrors } from "./error-codes.ts";
import { isInHistory } from "./histories.ts";
import type { ArchiveListing, Backup, Generation } from "./repository-info.ts";
import {
  type ArchiveRange,
  checkRange,
  lsnOf,
  newestTimeline,
  segmentName,
  segmentNumber,
  type Timeline,
  timelineOf,
} from "./wal-archive.ts";

export type RestorePlan = {
  readonly backup: Backup;
  readonly timeline: number;
  /** In order; the first is the one in which the backup began. */
  readonly firstSegment: string;
  readonly lastSegment: string;
  readonly segments: number;
  readonly target: ReplayTarget;
  /** Until when the archive reaches. */
  readonly archivedUntilMs: number;
  /** Missing beyond what is used: later moments can't be reached. */
  readonly missing: readonly string[];
};

export type PlanInput = {
  readonly backups: readonly Backup[];
  readonly listing: ArchiveListing;
  /** The one that the restore follows. */
  readonly history: readonly Timeline[];
  readonly target: ReplayTarget;
  readonly segmentBytes: number;
  /** Only this one may be used, even if it is damaged. */
  readonly label?: string;
  readonly running?: RunningCluster | undefined;
  /** When the history was abandoned. Nothing more will be archived for a moment before that. */
  readonly endedAtMs?: number | undefined;
};

/** It archives the WAL up to here before a restore begins. */
export type RunningCluster = { readonly nowMs: number; readonly lsn: string };

/** pgBackRest cuts its times to whole seconds, so an event may have been this much later than it says. */
export const timeResolutionMs = 1000;

/** In milliseconds, with a fraction; undefined: no time. */
export function parseTime(text: string): number | undefined {
  const micros = parseMoment(text);
  return micros === undefined ? undefined : Number(micros) / 1000;
}

function reaches(backup: Backup, target: ReplayTarget): boolean {
  switch (target.kind) {
    case "standby":
    case "latest":
    case "name":
      return true;
    case "time":
      return backup.stoppedAtMs <= (parseTime(target.time) ?? Number.NEGATIVE_INFINITY);
    case "lsn":
      return lsnOf(backup.lsnStop) <= lsnOf(target.lsn);
  }
}

/** No WAL leads across an upgrade in place. An earlier generation is used only if the label or the target lies in it. */
export function generationFor(
  present: Generation,
  former: readonly Generation[],
  target: ReplayTarget,
  label: string | undefined,
): Generation {
  const isDated = target.kind === "time" || target.kind === "lsn";
  const fits = (backup: Backup): boolean =>
    label === undefined ? isDated && !backup.damaged && reaches(backup, target) : backup.label === label;
  return [...former, present].findLast(({ backups }) => backups.some(fits)) ?? present;
}

const when = (ms: number): string => `${new Date(ms).toISOString().slice(0, 19).replace("T", " ")} UTC`;

type BackupCriteria = Pick<PlanInput, "backups" | "history" | "target" | "label">;

function nothingUsable({ backups, history, label }: BackupCriteria): Error {
  const named = backups.find((each) => each.label === label);
  if (named !== undefined) {
    return backupErrors.error(
      "nothing_to_restore",
      `backup ${label} ends at ${named.lsnStop} on timeline ${timelineOf(named.walStop)}, which is not in the history of timeline ${history.at(-1)?.id}: choose another backup from "quorate backup list"`,
    );
  }
  const damaged = backups.findLast((each) => each.damaged && isInHistory(each, history));
  const otherwise =
    damaged === undefined
      ? '"quorate status" shows when the next one is made'
      : `${damaged.label} ${describeDamage(damaged)}; --backup-set ${damaged.label} restores it all the same`;
  return backupErrors.error(
    "nothing_to_restore",
    label === undefined
      ? `the repository has no backup that can be restored: ${otherwise}`
      : `there is no backup ${label} that can be restored: "quorate backup list" shows all backups`,
  );
}

/** A damaged one only if it is asked for by its label. */
function chooseBackup(criteria: BackupCriteria): Backup {
  const { history, target, label } = criteria;
  const usable = criteria.backups.filter(
    (each) => (label === undefined ? !each.damaged : each.label === label) && isInHistory(each, history),
  );
  const oldest = usable[0];
  const backup =
    usable.findLast((each) =>
      reaches({ ...each, stoppedAtMs: each.stoppedAtMs + timeResolutionMs }, target),
    ) ?? usable.find((each) => reaches(each, target));
  if (oldest === undefined) {
    throw nothingUsable(criteria);
  }
  if (backup === undefined) {
    throw backupErrors.error(
      "nothing_to_restore",
      `the oldest backup ends at ${when(oldest.stoppedAtMs)} (${oldest.lsnStop}), which is after the target: choose a later target. If the backups have moved since, "quorate secret backup --former" prints the file for --from-backup`,
    );
  }
  return backup;
}

/** The segments that a plan must know of. A backup that began after the target bounds them. */
export function neededWal(criteria: BackupCriteria): {
  readonly first: string;
  readonly last: string | undefined;
} {
  const { backups, history, target } = criteria;
  const chosen = chooseBackup(criteria);
  const later = backups
    .slice(backups.indexOf(chosen) + 1)
    .find(
      (each) =>
        !reaches({ ...each, stoppedAtMs: each.startedAtMs, lsnStop: each.lsnStart }, target) &&
        isInHistory(each, history),
    );
  return { first: chosen.walStart, last: later?.walStop };
}

export function planRestore(input: PlanInput): RestorePlan {
  const { listing, history, target, segmentBytes } = input;
  const timeline = history.at(-1)?.id;
  if (timeline === undefined || newestTimeline(listing) === undefined) {
    throw nothingUsable({ ...input, backups: [] });
  }
  const backup = chooseBackup(input);
  const range = checkRange(listing, history, backup.walStart, segmentBytes);
  const lastSegment = lastNeeded(range, backup, input);
  const archivedUntilMs = Math.max(
    backup.stoppedAtMs,
    listing.segments.find(({ name }) => name === lastSegment)?.archivedAtMs ?? 0,
  );
  return {
    backup,
    timeline,
    firstSegment: backup.walStart,
    lastSegment,
    segments: Number(
      segmentNumber(lastSegment, segmentBytes) - segmentNumber(backup.walStart, segmentBytes) + 1n,
    ),
    target,
    archivedUntilMs,
    missing: range.missing,
  };
}

function lastNeeded(range: ArchiveRange, backup: Backup, input: PlanInput): string {
  const { history, listing, segmentBytes, target, running, endedAtMs } = input;
  const gap = (what: string): Error =>
    backupErrors.error(
      "archive_gap",
      `the archive lacks ${range.missing[0]}, but replaying backup ${backup.label} ${what} needs it: ` +
        "choose a target before the gap, or after a newer backup",
    );
  const number = (name: string): bigint => segmentNumber(name, segmentBytes);
  if (range.lastWhole === null || number(range.lastWhole) < number(backup.walStop)) {
    throw gap("to its own end");
  }
  const lastWhole = number(range.lastWhole);
  const inRange = (name: string): boolean => number(name) <= lastWhole;
  if (target.kind === "lsn") {
    const needed = lsnOf(target.lsn) / BigInt(segmentBytes);
    if (needed > number(range.lastWhole)) {
      if (range.missing.length > 0) {
        throw gap(`to ${target.lsn}`);
      }
      if (running !== undefined && lsnOf(target.lsn) <= lsnOf(running.lsn)) {
        return range.lastWhole;
      }
      throw backupErrors.error(
        "nothing_to_restore",
        `the archive ends with segment ${range.lastWhole}, before ${target.lsn}: choose an earlier target, or wait until more WAL is archived`,
      );
    }
    const id = history.find(
      ({ endLsn }) => endLsn === null || endLsn >= (needed + 1n) * BigInt(segmentBytes),
    )?.id;
    return segmentName(id ?? timelineOf(range.lastWhole), needed, segmentBytes);
  }
  if (target.kind === "time") {
    const untilMs = listing.segments.reduce(
      (latest, { name, archivedAtMs }) => (archivedAtMs > latest && inRange(name) ? archivedAtMs : latest),
      backup.stoppedAtMs,
    );
    const askedMs = parseTime(target.time) ?? 0;
    if (askedMs <= untilMs) {
      return range.lastWhole;
    }
    if (range.missing.length > 0) {
      throw gap(`to ${target.time}`);
    }
    if (askedMs < untilMs + timeResolutionMs || askedMs <= (running?.nowMs ?? endedAtMs ?? 0)) {
      return range.lastWhole;
    }
    throw backupErrors.error(
      "nothing_to_restore",
      `the archive ends at ${when(untilMs)}, before ${target.time}: choose an earlier target, or wait until more WAL is archived`,
    );
  }
  // "latest" must not silently mean "until the gap": a newer backup would have been chosen if there were one.
  // Where a restore point lies, only the replay finds out.
  if (range.missing.length > 0 && target.kind !== "name") {
    throw gap("to the end of the archive");
  }
  return range.lastWhole;
}
