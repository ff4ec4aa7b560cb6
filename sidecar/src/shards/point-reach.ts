/**
 * Whether a shard's archive reaches a common restore point. Postgres can't tell: it also calls segments archived that
 * were damaged or dropped, and doesn't know those that an earlier leader has left out.
 */
import { directoryOf } from "@quorate/backup/archive-listing.ts";
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import { ofPresentHistory } from "@quorate/backup/histories.ts";
import type { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { withKeptBackups } from "@quorate/backup/point-files.ts";
import {
  defaultSegmentBytes,
  lsnOf,
  segmentInHistory,
  segmentNumber,
  type Timeline,
} from "@quorate/backup/wal-archive.ts";
import type { Point } from "@quorate/config/restore-points.ts";
import { withoutBad } from "../backup/archive-survey.ts";
import { missingHistory } from "../backup/archive-watch.ts";

export type ShardArchive = {
  readonly shard: string;
  readonly pgbackrest: Pick<Pgbackrest, "info" | "listArchive">;
  /** These two are those of the shard's leader. */
  readonly history: readonly Timeline[];
  readonly report: BackupReport | undefined;
};

/** The first thing that a restore to the point would lack. It lists only what the leader has not seen yet. */
export async function missingBefore(
  point: Point,
  { shard, pgbackrest, history, report }: ShardArchive,
): Promise<string | undefined> {
  const last = point.segments[shard];
  if (last === undefined) {
    return undefined;
  }
  const info = await pgbackrest.info();
  const backups = info.kind === "ok" ? ofPresentHistory(info.backups, history) : [];
  const label = withKeptBackups(point, (name) => (name === shard ? backups : undefined))?.backups[shard];
  const backup = backups.find((each) => each.label === label);
  if (info.kind !== "ok" || info.archiveId === null || backup === undefined) {
    return "a sound backup";
  }
  const seenLsn = report?.repository?.newest?.label === label ? report?.archive?.restorable?.lsn : undefined;
  const seen = lsnOf(seenLsn ?? "0/0") / BigInt(defaultSegmentBytes);
  const start = segmentNumber(backup.walStart, defaultSegmentBytes);
  const end = segmentNumber(last, defaultSegmentBytes);
  const needed: string[] = [];
  for (let number = seen > start ? seen : start; number <= end; number++) {
    needed.push(segmentInHistory(history, number, defaultSegmentBytes));
  }
  const directories = new Set(needed.map(directoryOf));
  const listing = withoutBad(
    await pgbackrest.listArchive(info.archiveId, (all) => all.filter((each) => directories.has(each))),
    info.verified?.badSegments ?? [],
  );
  const have = new Set(listing.segments.map(({ name }) => name));
  return missingHistory(listing, history)[0] ?? needed.find((name) => !have.has(name));
}
