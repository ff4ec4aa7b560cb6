/** Which history of the archive a restore follows. Its target decides (docs/internals/decisions.md#0041-histories). */
import { foreignSegment, sampleOfEra } from "./archive-conflicts.ts";
import { type Archive, historyOf, segmentsAlong } from "./archive-histories.ts";
import type { ReplayTarget } from "./archive-replay.ts";
import { timeOfPoint } from "./common-point.ts";
import { backupErrors } from "./error-codes.ts";
import { areInOneEra, continues, eraStartLsn, forkLsn, type History, isInHistory } from "./histories.ts";
import type { Backup } from "./repository-info.ts";
import { parseTime } from "./restore-plan.ts";
import { defaultSegmentBytes, lsnOf, segmentNumber, timelineOf } from "./wal-archive.ts";
import { contentsOf, WalReader, type WalRecord } from "./wal-records.ts";
import { timedRecords } from "./wal-times.ts";

export type Wanted = {
  readonly backups: readonly Backup[];
  readonly target: ReplayTarget;
  readonly label?: string;
};

export type ChosenHistory = {
  readonly history: History;
  /** When the next era began. Until then there is nothing more to restore than the history's last segment has. */
  readonly endedAtMs?: number;
  /** Where the target is in the history, if that was searched for. */
  readonly targetLsn?: bigint;
};

const segmentBytes = BigInt(defaultSegmentBytes);
/** An era's first leader commits the cluster's record at once, so its first segment usually has a commit. */
const segmentsWithFirstCommit = 16n;
/** A history that has gone on for so long after another one has ended is the one that the operators have kept. */
const outlivedMs = 86_400_000;
/** RM_XLOG_ID and XLOG_RESTORE_POINT. The record has a time of 8 bytes, and then the name. */
const restorePoint = { manager: 0, operation: 0x70, nameAt: 8 };

const lastNumber = ({ last }: History): bigint =>
  last === undefined ? -1n : segmentNumber(last.name, defaultSegmentBytes);

const newestTimelineOf = ({ timelines }: History): number => timelines.at(-1)?.id ?? 0;

/**
 * The time of the era's first commit. It is by the same clock as the commits that a restore compares with its target.
 * If the archive has a gap there, the era's first backup is the earliest sign of it.
 */
async function eraBeganAtMs(archive: Archive, history: History, backups: readonly Backup[]): Promise<number> {
  const startLsn = eraStartLsn(history.timelines);
  if (startLsn === undefined) {
    return Number.NEGATIVE_INFINITY;
  }
  const first = startLsn / segmentBytes;
  const segments = segmentsAlong(archive, history.timelines, first, first + segmentsWithFirstCommit);
  for await (const { number, contents } of segments) {
    const records = contents === undefined ? [] : timedRecords(contents, number * segmentBytes).records;
    const commit = records.find(({ lsn, ends }) => ends && lsn >= startLsn);
    if (commit !== undefined) {
      return Number(commit.micros) / 1_000;
    }
  }
  const own = backups.find(({ walStop }) => areInOneEra(timelineOf(walStop), newestTimelineOf(history)));
  return own?.startedAtMs ?? history.last?.archivedAtMs ?? 0;
}

/** The history that the cluster had at that moment. */
async function historyAt(
  archive: Archive,
  histories: readonly History[],
  backups: readonly Backup[],
  atMs: number,
): Promise<ChosenHistory> {
  let at = histories.length - 1;
  let endedAtMs = Number.POSITIVE_INFINITY;
  for (; at > 0; at--) {
    const beganAtMs = await eraBeganAtMs(archive, histories[at] as History, backups);
    if (atMs >= beganAtMs) {
      break;
    }
    endedAtMs = beganAtMs;
  }
  const [own, next] = [histories[at] as History, histories[at + 1]];
  if (next === undefined) {
    return { history: own };
  }
  // The remaining nodes had more than the archive, and the next era has archived that.
  return continues(next, own) ? { history: next } : { history: own, endedAtMs };
}

function isPointNamed(record: WalRecord, name: string): boolean {
  const { manager, operation, nameAt } = restorePoint;
  if (record.bytes[17] !== manager || ((record.bytes[16] ?? 0) & 0xf0) !== operation) {
    return false;
  }
  const { data } = contentsOf(record);
  return data.toString("utf8", nameAt, data.indexOf(0, nameAt)) === name;
}

/** The first restore point of that name from `fromLsn` on. A restore can't pass a gap, so the search doesn't either. */
async function findPoint(
  archive: Archive,
  history: History,
  name: string,
  fromLsn: bigint,
): Promise<bigint | undefined> {
  const found: bigint[] = [];
  const reader = new WalReader((record) => {
    void (record.lsn >= fromLsn && isPointNamed(record, name) && found.push(record.lsn));
  });
  const segments = segmentsAlong(archive, history.timelines, fromLsn / segmentBytes, lastNumber(history));
  for await (const { number, contents } of segments) {
    void (contents && reader.read(contents, number * segmentBytes));
    if (contents === undefined || found.length > 0) {
      break;
    }
  }
  return found[0];
}

/** The abandoned WAL is searched first, because it is short. If both have a point of that name, `usual` is taken. */
async function historyWithPoint(
  archive: Archive,
  usual: History,
  abandoned: readonly History[],
  name: string,
  backups: readonly Backup[],
): Promise<ChosenHistory> {
  for (const history of abandoned.toReversed()) {
    const targetLsn = await findPoint(archive, history, name, forkLsn(history, usual));
    if (targetLsn === undefined) {
      continue;
    }
    const backup = backups.findLast((each) => isInHistory(each, usual.timelines));
    const isUnique = timeOfPoint(name) !== undefined;
    const inUsual =
      isUnique || backup === undefined
        ? undefined
        : await findPoint(archive, usual, name, lsnOf(backup.lsnStop));
    return inUsual === undefined ? { history, targetLsn } : { history: usual };
  }
  return { history: usual };
}

async function historyForTarget(
  archive: Archive,
  histories: readonly History[],
  { backups, target, label }: Wanted,
): Promise<ChosenHistory> {
  const present = historyOf(histories);
  if (target.timeline !== undefined || histories.every((each) => continues(present, each))) {
    return { history: historyOf(histories, target.timeline) };
  }
  const usable = backups.filter((each) => (label === undefined ? !each.damaged : each.label === label));
  const hasBackup = ({ timelines }: History): boolean => usable.some((each) => isInHistory(each, timelines));
  // Only a backup that was named leads away from the present history. The lack of a backup doesn't.
  const usual = (label === undefined ? undefined : histories.findLast(hasBackup)) ?? present;
  if (target.kind === "time") {
    const chosen = await historyAt(archive, histories, backups, parseTime(target.time) ?? 0);
    return label === undefined || hasBackup(chosen.history) ? chosen : { history: usual };
  }
  if (target.kind === "name") {
    const abandoned = histories.filter((each) => hasBackup(each) && !continues(usual, each));
    return historyWithPoint(archive, usual, abandoned, target.name, usable);
  }
  return { history: usual };
}

/** A recovery that couldn't read the archive may have a lower number than an earlier one. The number then decides nothing. */
async function refuseIfOvertaken(
  archive: Archive,
  histories: readonly History[],
  chosen: History,
  { backups, target }: Wanted,
): Promise<void> {
  const untilMs = target.kind === "time" ? (parseTime(target.time) ?? 0) : Number.POSITIVE_INFINITY;
  const lastSignMs = Math.min(untilMs, chosen.last?.archivedAtMs ?? 0);
  const rivals = histories
    .slice(0, histories.indexOf(chosen))
    .filter((each) => !chosen.timelines.some(({ id }) => areInOneEra(id, newestTimelineOf(each))))
    .filter(({ last }) => lastSignMs - (last?.archivedAtMs ?? 0) < outlivedMs);
  for (const rival of rivals) {
    const chosenMs = await eraBeganAtMs(archive, chosen, backups);
    const rivalMs = await eraBeganAtMs(archive, rival, backups);
    if (Number.isFinite(chosenMs) && chosenMs < rivalMs && rivalMs <= untilMs) {
      const since = (history: History, atMs: number): string =>
        `timeline ${newestTimelineOf(history)} since ${new Date(atMs).toISOString()}`;
      throw backupErrors.error(
        "archive_conflict",
        `the archive has the histories of two recoveries that didn't know of each other, ${since(chosen, chosenMs)} and ${since(rival, rivalMs)}: choose one with --timeline`,
      );
    }
  }
}

async function refuseIfMixed({ pgbackrest, archiveId }: Archive, history: History): Promise<void> {
  const sample = await sampleOfEra(pgbackrest, archiveId, history.timelines, "without later eras");
  // A leader that was elected since the history was read may have archived already.
  const known = sample.filter(({ name }) => name <= (history.last?.name ?? ""));
  const foreign = foreignSegment(known, history.timelines);
  if (foreign !== undefined) {
    const timeline = newestTimelineOf(history);
    throw backupErrors.error(
      "archive_conflict",
      `two recoveries have written into the archive with the same era: segment ${foreign} is not in the history of timeline ${timeline}. To follow that timeline without the other recovery's commits, add --timeline ${timeline}`,
    );
  }
}

/** It reads no WAL unless a history has been abandoned. Throws `archive_conflict` if only the operator can choose. */
export async function chooseHistory(
  archive: Archive,
  histories: readonly History[],
  wanted: Wanted,
): Promise<ChosenHistory> {
  const chosen = await historyForTarget(archive, histories, wanted);
  const { backups, target, label } = wanted;
  const named = backups.find((each) => each.label === label);
  const isExplicit =
    target.timeline !== undefined ||
    chosen.targetLsn !== undefined ||
    (named !== undefined && areInOneEra(timelineOf(named.walStop), newestTimelineOf(chosen.history)));
  if (!isExplicit) {
    await refuseIfOvertaken(archive, histories, chosen.history, wanted);
    await refuseIfMixed(archive, chosen.history);
  }
  return chosen;
}
