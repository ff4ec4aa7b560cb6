/**
 * The histories of an archive (docs/internals/decisions.md#0041-histories). Each era has one. A recovery or a promotion goes on
 * from the log of the remaining nodes, so the era before it may have archived WAL and backups that the cluster no
 * longer has. Such a history is abandoned. Pure.
 */
import { eraOf, isOfLaterEra } from "@quorate/consensus/era-terms.ts";
import type { ArchivedSegment } from "./archive-listing.ts";
import type { Backup } from "./repository-info.ts";
import {
  defaultSegmentBytes,
  lsnOf,
  segmentInHistory,
  segmentNumber,
  type Timeline,
  timelineOf,
} from "./wal-archive.ts";

export type History = {
  /** Oldest first, including those of earlier eras that lead to it. */
  readonly timelines: readonly Timeline[];
  /** The newest segment of its era. Undefined: the archive is empty. */
  readonly last: ArchivedSegment | undefined;
};

/** A cluster that wakes often can also get far ahead, but a new era always begins at a multiple of `eraStep`. */
export const areInOneEra = (timeline: number, other: number): boolean =>
  eraOf(timeline) === eraOf(other) || !(isOfLaterEra(timeline, other) || isOfLaterEra(other, timeline));

/** `items` must be sorted by their timeline. */
export function groupByEra<T>(items: readonly T[], timeline: (item: T) => number): T[][] {
  const eras: T[][] = [];
  for (const item of items) {
    const era = eras.at(-1);
    if (era === undefined || !areInOneEra(timeline(item), timeline(era.at(-1) as T))) {
      eras.push([item]);
    } else {
      era.push(item);
    }
  }
  return eras;
}

/** Whether a replay along these timelines can begin with the backup. */
export function isInHistory(
  backup: Pick<Backup, "walStop" | "lsnStop">,
  history: readonly Timeline[],
): boolean {
  const own = history.find(({ id }) => id === timelineOf(backup.walStop));
  return own !== undefined && (own.endLsn === null || lsnOf(backup.lsnStop) <= own.endLsn);
}

/** Whether `later` has all that the archive has of `former`. Otherwise it has abandoned `former`. */
export function continues(later: History, { last }: History): boolean {
  const number = segmentNumber(last?.name ?? "0".repeat(24), defaultSegmentBytes);
  return last === undefined || segmentInHistory(later.timelines, number, defaultSegmentBytes) === last.name;
}

/** Where the last era of these timelines began. Undefined: they are all of one era. */
export const eraStartLsn = (timelines: readonly Timeline[]): bigint | undefined =>
  groupByEra(timelines, ({ id }) => id)
    .at(-2)
    ?.at(-1)?.endLsn ?? undefined;

/** Up to this position the two histories have the same records. */
export function forkLsn(one: History, other: History): bigint {
  const at = one.timelines.findLastIndex(({ id }, index) => other.timelines[index]?.id === id);
  const ends = [one, other].flatMap(({ timelines }) => timelines[at]?.endLsn ?? []);
  return ends.reduce((least, each) => (each < least ? each : least), ends[0] ?? 0n);
}

/** Marks the backups of other eras that don't lead to the present history. */
export function markAbandoned(backups: readonly Backup[], present: readonly Timeline[]): Backup[] {
  const newest = present.at(-1)?.id ?? 0;
  const isAbandoned = (backup: Backup): boolean =>
    !areInOneEra(timelineOf(backup.walStop), newest) && !isInHistory(backup, present);
  // Without the history file of the present timeline, nothing is known of earlier ones.
  return backups.map((each) =>
    present.length > 1 && isAbandoned(each) ? { ...each, abandoned: true } : each,
  );
}

/** The backups from which the cluster as it is now can be restored. */
export const ofPresentHistory = (backups: readonly Backup[], present: readonly Timeline[]): Backup[] =>
  markAbandoned(backups, present).filter(({ abandoned }) => abandoned !== true);
