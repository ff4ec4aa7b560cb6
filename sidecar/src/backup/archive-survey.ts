/** Makes one check of the archive for the leader: what it has since the oldest sound backup, and what is missing. */
import type { ArchiveListing } from "@quorate/backup/archive-listing.ts";
import { ofPresentHistory } from "@quorate/backup/histories.ts";
import type { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import type { Backup, RepositoryInfo } from "@quorate/backup/repository-info.ts";
import { defaultSegmentBytes, type Timeline } from "@quorate/backup/wal-archive.ts";
import { ArchiveIndex, numberOf, stretchesOf } from "./archive-index.ts";
import { missingHistory } from "./archive-watch.ts";

export type Survey = {
  /** This is the newest sound backup. */
  readonly newest: Backup;
  /** This is the oldest sound backup whose own WAL is not known to be missing. */
  readonly oldestWhole: Backup | undefined;
  /** The listing covers only the directories of this check, which always include the last one. */
  readonly listing: ArchiveListing;
  /** The archive has every segment from the newest backup to just before this number. */
  readonly seenUntil: bigint;
  /**
   * These segments are complete and committed, but the archive has no usable copy. The oldest comes first. Of a long
   * gap, only its two ends are named.
   */
  readonly absent: readonly string[];
  /** These segments are in the archive, but have failed a verification. */
  readonly bad: ReadonlySet<string>;
};

/** Only the newest segments can still be on the leader's disk. These directories hold up to 256 GB of them. */
const repairableDirectories = 64;

export function withoutBad(listing: ArchiveListing, bad: readonly string[]): ArchiveListing {
  const names = new Set(bad);
  return { ...listing, segments: listing.segments.filter(({ name }) => !names.has(name)) };
}

function soundBackups(info: RepositoryInfo, history: readonly Timeline[]): Backup[] {
  return info.kind === "ok"
    ? ofPresentHistory(info.backups, history).filter(({ damaged, walStart }) => !damaged && walStart !== "")
    : [];
}

export class ArchiveSurvey {
  readonly #index = new ArchiveIndex();

  /** Returns null if there is no sound backup to check for. */
  async check(
    pgbackrest: Pick<Pgbackrest, "info" | "listArchive">,
    info: RepositoryInfo,
    history: readonly Timeline[],
    commitLsn: bigint | null,
  ): Promise<Survey | null> {
    const listed = soundBackups(info, history);
    const [first, newest] = [listed[0], listed.at(-1)];
    if (
      info.kind !== "ok" ||
      info.archiveId === null ||
      first === undefined ||
      newest === undefined ||
      commitLsn === null
    ) {
      return null;
    }
    const index = this.#index;
    const start = numberOf(newest.walStart);
    const end = commitLsn / BigInt(defaultSegmentBytes);
    const recent = stretchesOf(history, start, end);
    const bad = info.verified?.badSegments ?? [];
    let chosen: readonly string[] = [];
    const all = await pgbackrest.listArchive(info.archiveId, (existing) => {
      const old = stretchesOf(history, numberOf(first.walStart), start);
      const withBad = existing.filter((directory) => bad.some((name) => name.startsWith(directory)));
      chosen = [...new Set([...index.choose(existing, recent, old), ...withBad])];
      return chosen;
    });
    const listing = withoutBad(all, bad);
    index.take(chosen, listing);
    // The backups are read again after the listing, because WAL that has expired meanwhile must not count as missing.
    const kept = soundBackups(await pgbackrest.info(), history).filter(
      ({ walStart }) => numberOf(walStart) <= start,
    );
    if (kept.at(-1)?.label !== newest.label) {
      return null;
    }
    const oldGaps = index.withGaps(stretchesOf(history, numberOf((kept[0] ?? newest).walStart), start));
    const ends = <T>(gaps: readonly T[]): T[] =>
      gaps.filter((_, at) => at === 0 || at >= gaps.length - repairableDirectories);
    const lacking = index.missing(ends(recent.filter((each) => index.lacks(each))));
    const own = ({ walStart, walStop }: Backup) =>
      stretchesOf(history, numberOf(walStart), numberOf(walStop) + 1n);
    return {
      newest,
      oldestWhole: kept.find((each) => index.withGaps(own(each)).length === 0),
      listing,
      seenUntil: lacking[0] !== undefined ? numberOf(lacking[0]) : end > start ? end : start,
      absent: [...missingHistory(listing, history), ...index.missing(ends(oldGaps)), ...lacking],
      bad: new Set(bad),
    };
  }
}
