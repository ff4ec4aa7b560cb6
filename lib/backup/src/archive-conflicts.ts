/**
 * Finds WAL that another cluster has written into the archive. Two recoveries that could read neither each other nor
 * the archive may have the same timelines, or the later one may have the lower ones (docs/internals/decisions.md#0041-histories).
 */
import { eraOf, isOfLaterEra } from "@quorate/consensus/era-terms.ts";
import type { ArchivedSegment } from "./archive-listing.ts";
import type { Pgbackrest } from "./pgbackrest.ts";
import {
  defaultSegmentBytes,
  segmentInHistory,
  segmentNumber,
  type Timeline,
  timelineOf,
} from "./wal-archive.ts";

/** More than one, because a push that failed may have left an empty directory. */
const directoriesOfEachKind = 2;

/**
 * The segments in which another writer shows: the first and the last ones from the history's last era on, and some of
 * the timelines that it doesn't have. A cluster that was never recovered or promoted lists nothing.
 */
export async function sampleOfEra(
  pgbackrest: Pick<Pgbackrest, "listArchive">,
  archiveId: string,
  history: readonly Timeline[],
  laterEras: "with later eras" | "without later eras",
): Promise<readonly ArchivedSegment[]> {
  const own = history.at(-1)?.id ?? 0;
  // Without its history file, a timeline's own ancestors would look foreign.
  if (eraOf(own) === 0 || history.length < 2) {
    return [];
  }
  const ids = new Set(history.map(({ id }) => id));
  const counts = (timeline: number): boolean =>
    !isOfLaterEra(own, timeline) && (laterEras === "with later eras" || !isOfLaterEra(timeline, own));
  const { segments } = await pgbackrest.listArchive(archiveId, (all) => {
    const directories = all.filter((each) => counts(timelineOf(each)));
    const unknown = directories.filter((each) => !ids.has(timelineOf(each)));
    const ends = [directories, directories.toReversed(), unknown];
    return [...new Set(ends.flatMap((some) => some.slice(0, directoriesOfEachKind)))];
  });
  return segments;
}

/**
 * The first of these segments that the history can't have written. Within an era, all that is archived is in the log of
 * every later leader. `endLsn`: how far the history's last timeline has got, if that is known. Pure.
 */
export function foreignSegment(
  segments: readonly ArchivedSegment[],
  history: readonly Timeline[],
  endLsn?: bigint,
): string | undefined {
  return segments.find(({ name }) => {
    const number = segmentNumber(name, defaultSegmentBytes);
    const isAhead =
      endLsn !== undefined &&
      timelineOf(name) === history.at(-1)?.id &&
      number * BigInt(defaultSegmentBytes) > endLsn;
    return isAhead || segmentInHistory(history, number, defaultSegmentBytes) !== name;
  })?.name;
}
