/** Reads from the repository which histories its archive has (histories.ts), and the segments along one of them. */
import { directoryOf, segmentFilePattern } from "./archive-listing.ts";
import { backupErrors } from "./error-codes.ts";
import { groupByEra, type History, markAbandoned } from "./histories.ts";
import type { Pgbackrest } from "./pgbackrest.ts";
import type { Backup, RepositoryInfo } from "./repository-info.ts";
import { readSegmentFile } from "./segment-file.ts";
import {
  defaultSegmentBytes,
  historyFileName,
  parseHistory,
  segmentInHistory,
  type Timeline,
  timelineOf,
} from "./wal-archive.ts";

/** One system identifier's part of the archive. */
export type Archive = {
  readonly pgbackrest: Pgbackrest;
  readonly stanza: string;
  readonly archiveId: string;
};

const idleTimeoutMs = 120_000;

export const emptyHistory: History = { timelines: parseHistory(1, ""), last: undefined };

/**
 * For each era, the history of its newest timeline with a segment. The present one comes last, and is always there.
 * A push that failed may have left an empty directory, so the last directory of an era may not be enough.
 */
export async function readHistories(pgbackrest: Pgbackrest, archiveId: string): Promise<History[]> {
  for (let count = 1; ; count *= 8) {
    let directories: string[][] = [];
    const listing = await pgbackrest.listArchive(archiveId, (all) => {
      directories = groupByEra(all, timelineOf);
      return directories.flatMap((era) => era.slice(-count));
    });
    const eras = groupByEra(listing.segments, ({ name }) => timelineOf(name));
    if (eras.length < directories.length && directories.some(({ length }) => length > count)) {
      continue;
    }
    const histories: History[] = [];
    for (const last of eras.flatMap((era) => era.slice(-1))) {
      const file = historyFileName(timelineOf(last.name));
      const text = listing.histories.includes(file) ? await pgbackrest.readHistory(archiveId, file) : "";
      histories.push({ timelines: parseHistory(timelineOf(last.name), text), last });
    }
    return histories.length === 0 ? [emptyHistory] : histories;
  }
}

/** The history of the era in which that timeline was written. Without a timeline: the present one. */
export function historyOf(histories: readonly History[], timeline?: number): History {
  const found =
    timeline === undefined
      ? histories.at(-1)
      : histories.find(({ timelines }) => timelines.some(({ id }) => id === timeline));
  if (found === undefined) {
    const known = histories.map(({ timelines }) => timelines.at(-1)?.id).join(", ");
    throw backupErrors.error(
      "archive_gap",
      `the archive has no WAL of timeline ${timeline}: choose another target, or a timeline with which one of its histories ends (${known})`,
    );
  }
  return found;
}

/** The backups of all generations, oldest first, with `abandoned` set where it applies. */
export async function listBackups(pgbackrest: Pgbackrest, known?: RepositoryInfo): Promise<Backup[]> {
  const info = known ?? (await pgbackrest.info());
  const all: Backup[] = [];
  for (const { archiveId, backups } of info.kind === "ok" ? [...(info.former ?? []), info] : []) {
    if (
      archiveId === null ||
      groupByEra(await pgbackrest.listDirectories(archiveId), timelineOf).length < 2
    ) {
      all.push(...backups);
    } else {
      all.push(...markAbandoned(backups, historyOf(await readHistories(pgbackrest, archiveId)).timelines));
    }
  }
  return all;
}

/** `contents` is undefined if the segment is missing or damaged. */
export async function* segmentsAlong(
  archive: Archive,
  history: readonly Timeline[],
  first: bigint,
  last: bigint,
): AsyncGenerator<{ readonly number: bigint; readonly contents: Buffer | undefined }> {
  const { pgbackrest, archiveId } = archive;
  const unlisted = new Set(await pgbackrest.listDirectories(archiveId));
  const files = new Map<string, string>();
  for (let number = first; number <= last; number++) {
    const name = segmentInHistory(history, number, defaultSegmentBytes);
    if (unlisted.delete(directoryOf(name))) {
      files.clear();
      await pgbackrest.listFiles(`${archiveId}/${directoryOf(name)}`, (entry) => {
        const segment = segmentFilePattern.exec(entry.name)?.[1];
        void (segment !== undefined && files.set(segment, entry.name));
      });
    }
    const file = files.get(name);
    const read =
      file === undefined
        ? "gone"
        : await readSegmentFile(archive, file, `reading ${name}`, { idleTimeoutMs });
    yield { number, contents: typeof read === "string" ? undefined : read };
  }
}
