/** Fetches the segments that stop-position.ts asks for. The backup's files must have been restored. */
import { readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import { assert, formatMoment, parseMoment } from "@quorate/common";
import { backupErrors } from "./error-codes.ts";
import type { RestoreDataOptions } from "./restore-data.ts";
import { timeResolutionMs } from "./restore-plan.ts";
import { findStop, hasClockJump } from "./stop-position.ts";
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
  /**
   * Returns the position to stop at if PostgreSQL has found such a commit, after it had replayed up to `replayedLsn`.
   * Throws if a clock was set back, so that the moment has occurred twice.
   */
  readonly stopBefore: (replayedLsn: string) => Promise<string>;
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
  const search = {
    micros,
    first: numberOf(firstSegment),
    last: numberOf(lastSegment),
    minLsn,
    read: (segment: bigint) => fetch(nameOf(segment)),
  };
  const guesses = [byTime[next], byTime[next - 1]].flatMap((each) => (each ? numberOf(each.name) : []));
  const { lsn, isPassed, laterLsn, isSetBack } = await findStop({ ...search, guesses });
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
  const stopBefore = async (replayedLsn: string): Promise<string> => {
    const endLsn = lsnOf(replayedLsn);
    const last = endLsn / BigInt(defaultSegmentBytes);
    const earlier = await findStop({ ...search, endLsn, last: last < search.last ? last : search.last });
    // The exact time of the earlier stop chooses that stop. It must not be so early that it leads to another backup.
    const backupMicros = BigInt(backup.stoppedAtMs + timeResolutionMs) * 1_000n;
    const exact = earlier.lastMicros > backupMicros ? earlier.lastMicros : backupMicros;
    if (exact < micros && (await hasClockJump(search, endLsn, lsn))) {
      throw backupErrors.error(
        "nothing_to_restore",
        `the WAL has a commit that is dated after ${time}, and goes on with commits from before that moment. ` +
          `Probably a leader's clock was set back. To stop before that commit, restore to the time "${formatMoment(exact)}". ` +
          `A restore with --to-lsn ${lsnText(lsn)} --timeline ${timeline} goes further, but it includes commits that are dated after your target`,
      );
    }
    return lsnText(earlier.lsn);
  };
  return { lsn: lsnText(lsn), isPassed, lastChecked, stopBefore };
}
