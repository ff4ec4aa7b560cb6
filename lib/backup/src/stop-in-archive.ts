/** Fetches the segments that stop-position.ts asks for. The backup's files must have been restored. */
import { readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import { assert, parseMoment } from "@quorate/common";
import { backupErrors } from "./error-codes.ts";
import type { RestoreDataOptions } from "./restore-data.ts";
import { findStop } from "./stop-position.ts";
import {
  defaultSegmentBytes,
  historyFileName,
  lsnOf,
  lsnText,
  parseHistory,
  segmentInHistory,
  segmentNumber,
} from "./wal-archive.ts";

export type ArchiveStop = {
  /** The records that begin before it are replayed. */
  readonly lsn: string;
  readonly isPassed: boolean;
  /**
   * Up to this segment PostgreSQL itself must look for a commit from after the moment. It is the last one that is
   * replayed whole, unless the next is known to have such a commit. Undefined: the backup isn't consistent by its end.
   */
  readonly lastChecked: string | undefined;
};

export async function stopInArchive(
  { pgbackrest, source, data, signal }: Pick<RestoreDataOptions, "pgbackrest" | "source" | "data" | "signal">,
  time: string,
): Promise<ArchiveStop> {
  const { backup, timeline, firstSegment, lastSegment } = source.plan;
  const micros = parseMoment(time);
  assert(micros !== undefined, "the plan has read the moment");
  const file = join(data, "pg_wal/RECOVERYXLOG");
  const fetch = async (name: string): Promise<Buffer> => {
    const options = [`--pg1-path=${data}`, "--no-archive-async"];
    await pgbackrest.command(`fetching ${name}`, [...options, "archive-get", name, file], { signal });
    return readFile(file).finally(() => rm(file, { force: true }));
  };
  const historyFile = historyFileName(timeline);
  const history = parseHistory(
    timeline,
    source.listing.histories.includes(historyFile) ? String(await fetch(historyFile)) : "",
  );
  const nameOf = (segment: bigint): string => segmentInHistory(history, segment, defaultSegmentBytes);
  const minLsn = lsnOf(backup.lsnStop);
  const numberOf = (name: string): bigint => segmentNumber(name, defaultSegmentBytes);
  const byTime = source.listing.segments
    .filter(({ name }) => numberOf(firstSegment) <= numberOf(name) && numberOf(name) <= numberOf(lastSegment))
    .sort((a, b) => a.archivedAtMs - b.archivedAtMs);
  const next = byTime.findLastIndex(({ archivedAtMs }) => archivedAtMs <= Number(micros) / 1_000) + 1;
  const { lsn, isPassed, laterLsn, isSetBack } = await findStop({
    micros,
    guesses: [byTime[next], byTime[next - 1]].flatMap((each) => (each ? numberOf(each.name) : [])),
    first: numberOf(firstSegment),
    last: numberOf(lastSegment),
    minLsn,
    read: (segment) => fetch(nameOf(segment)),
  });
  // pgBackRest notes the end of a backup in whole seconds.
  if (laterLsn !== undefined && laterLsn < minLsn) {
    throw backupErrors.error(
      "nothing_to_restore",
      `backup ${backup.label} has a commit from after ${time}: choose an earlier backup with --backup-set`,
    );
  }
  const segment = lsn / BigInt(defaultSegmentBytes);
  const isConsistent = segment > minLsn / BigInt(defaultSegmentBytes);
  const lastChecked = isSetBack ? nameOf(segment) : isConsistent ? nameOf(segment - 1n) : undefined;
  return { lsn: lsnText(lsn), isPassed, lastChecked };
}
