/** Which backups a new one may build on, and which ones are removed. Lists are oldest first. Pure. */
import { isInFuture } from "@quorate/common/wrong-clocks.ts";
import type { BackupConfig, BackupType } from "@quorate/config/backup-config.ts";
import { areInOneEra } from "./histories.ts";
import type { Backup } from "./repository-info.ts";
import { timelineOf } from "./wal-archive.ts";

const dayMs = 86_400_000;
/** A retention by number keeps at least these days, because people make extra backups just when they need the past. */
const minDays = 7;
/** So one can be restored on request while the next attempt replaces the other. */
const keptDamaged = 2;
const maxAttempts = 32;

export const isSound = ({ damaged }: Backup): boolean => !damaged;
const isFull = ({ type }: Backup): boolean => type === "full";

/** pgBackRest builds on the newest backup of the fitting type, even on a damaged one, and would pass its damage on. */
export function typeToMake(wanted: BackupType, backups: readonly Backup[]): BackupType {
  if (backups.findLast(isFull)?.damaged === true) {
    return "full";
  }
  return wanted === "incr" && backups.at(-1)?.damaged === true ? "diff" : wanted;
}

/** The nodes whose backups were damaged since the last sound one, once for each attempt. */
export function damagedAttempts(backups: readonly Backup[]): string[] {
  const newest = backups.at(-1);
  if (newest?.damaged !== true) {
    return [];
  }
  const own = newest.node === undefined ? [] : [newest.node];
  return [...(newest.damagedBefore ?? []), ...own].slice(-maxAttempts);
}

export type ExpiryInput = {
  /** Of all generations. */
  readonly backups: readonly Backup[];
  readonly retention: BackupConfig["retention"];
  readonly nowMs: number;
  /** The newest backup has just been accepted. Otherwise only surplus damaged ones go. */
  readonly accepted: boolean;
  /** Labels that stay, with what they build on and all WAL since. */
  readonly keep?: readonly string[];
};

export type ExpiryPlan = {
  /** Newest first: a backup goes before the one that it builds on. */
  readonly expired: readonly Backup[];
  /** The oldest sound full backup that stays. Undefined: retention doesn't remove a full one yet. */
  readonly oldestFull: Backup | undefined;
};

/**
 * Whether a backup is older than `days`, judged so that a wrong clock removes nothing early. A backup is not older than
 * one that was made before it. And since the clock may have jumped ahead, the longest pause between two backups counts
 * only as much as the second longest.
 */
function olderThan(days: number, { backups, nowMs }: ExpiryInput): (backup: Backup) => boolean {
  const dated = backups.filter(({ stoppedAtMs }) => !isInFuture(stoppedAtMs, nowMs));
  const times = new Map<Backup, number>();
  const pauses: { readonly ms: number; readonly endMs: number }[] = [];
  let latestMs = dated[0]?.stoppedAtMs ?? 0;
  for (const backup of dated) {
    const atMs = Math.max(latestMs, backup.stoppedAtMs);
    pauses.push({ ms: atMs - latestMs, endMs: atMs });
    times.set(backup, atMs);
    latestMs = atMs;
  }
  const limitMs = nowMs - days * dayMs;
  const [longest, second] = pauses.sort((a, b) => b.ms - a.ms);
  const jumpMs = longest !== undefined && longest.endMs > limitMs ? longest.ms - (second?.ms ?? 0) : 0;
  return (backup) => (times.get(backup) ?? nowMs) < limitMs - jumpMs;
}

/** The oldest of these full backups that retention keeps; undefined: there aren't enough of them yet. */
function oldestKept(fulls: readonly Backup[], input: ExpiryInput): Backup | undefined {
  const { days, full } = input.retention;
  if (days !== undefined) {
    return fulls.findLast(olderThan(days, input));
  }
  // A user who keeps only one full backup has chosen to give up the past at each of them.
  return full === 1 ? fulls.at(-1) : fulls.slice(0, 1 - full).findLast(olderThan(minDays, input));
}

/**
 * The sound full backups that retention counts. A recovery must not shorten the time for which the moments before the
 * disaster can be restored. So the extra one that it makes doesn't replace an older one, and neither does one that was
 * abandoned, from which the present history can't be restored.
 */
function countedFulls({ backups, retention }: ExpiryInput): Backup[] {
  const fulls = backups.filter((each) => isSound(each) && isFull(each));
  const beginsEra = ({ walStop, systemIdentifier }: Backup, at: number): boolean => {
    const previous = fulls[at - 1];
    return (
      previous !== undefined &&
      previous.systemIdentifier === systemIdentifier &&
      !areInOneEra(timelineOf(walStop), timelineOf(previous.walStop))
    );
  };
  return fulls.filter(
    (each, at) => each.abandoned !== true && (retention.days !== undefined || !beginsEra(each, at)),
  );
}

const before = (backups: readonly Backup[], first: Backup | undefined): Backup[] =>
  first === undefined ? [] : backups.slice(0, backups.indexOf(first));

/** As in pgBackRest, a full backup counts as a differential one here. */
function surplusDifferentials({ backups, retention }: ExpiryInput): Backup[] {
  const counted = backups.filter((each) => isSound(each) && each.type !== "incr");
  return retention.diff === undefined
    ? []
    : counted.slice(0, -retention.diff).filter((each) => !isFull(each));
}

/** Without a sound backup the oldest one stays, too: the damage may have grown since. */
function surplusDamaged({ backups }: ExpiryInput): Backup[] {
  const damaged = backups.filter(({ damaged, broken }) => damaged && broken === undefined);
  return damaged.slice(backups.some(isSound) ? 0 : 1, -keptDamaged);
}

/**
 * One hour of bad storage can make a verification call every backup broken. So full ones get a retention of their own,
 * and a later verification may clear them. Those made in a row as replacements go at once.
 */
function surplusBroken(input: ExpiryInput): Backup[] {
  const broken = input.backups.filter((each) => each.broken !== undefined);
  const fulls = broken.filter((each) => isFull(each) && each.damagedBefore === undefined);
  const old = new Set(before(fulls, oldestKept(fulls, input)));
  const young = new Set(broken.slice(-keptDamaged));
  return broken.filter((each) => !young.has(each) && (old.has(each) || each.damagedBefore !== undefined));
}

export function planExpiry(input: ExpiryInput): ExpiryPlan {
  const { backups, accepted, keep = [] } = input;
  const byLabel = new Map(backups.map((each) => [each.label, each]));
  const oldestFull = accepted ? oldestKept(countedFulls(input), input) : undefined;
  const retired = new Set([...before(backups, oldestFull), ...(accepted ? surplusDifferentials(input) : [])]);
  for (const backup of backups) {
    const prior = byLabel.get(backup.prior ?? "");
    if (prior !== undefined && retired.has(prior)) {
      retired.add(backup);
    }
  }
  const going = new Set([...retired, ...surplusDamaged(input), ...surplusBroken(input)]);
  for (const backup of backups.toReversed()) {
    const prior = byLabel.get(backup.prior ?? "");
    if (keep.includes(backup.label)) {
      going.delete(backup);
    }
    if (prior !== undefined && !going.has(backup)) {
      going.delete(prior);
    }
  }
  return { expired: backups.filter((each) => going.has(each)).reverse(), oldestFull };
}
