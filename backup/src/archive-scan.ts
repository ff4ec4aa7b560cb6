/** Reads a stretch of a shard's archive without a server, for a restore of all shards to one moment. */
import { directoryOf, segmentFilePattern } from "./archive-listing.ts";
import type { Pgbackrest } from "./pgbackrest.ts";
import { newestHistory } from "./restore-source.ts";
import { readSegmentFile } from "./segment-file.ts";
import { defaultSegmentBytes, segmentInHistory } from "./wal-archive.ts";
import { type EventOptions, EventReader, type WalEvent } from "./wal-events.ts";
import { WalReader } from "./wal-records.ts";

export type ArchiveScan = {
  readonly pgbackrest: Pgbackrest;
  readonly stanza: string;
  /** The system identifier. */
  readonly identifier: string;
  readonly from: bigint;
  readonly to: bigint;
  readonly decisions: EventOptions["decisions"];
  /** After each segment. It may throw. */
  readonly onSegment: (done: number, total: number) => void;
};

const segmentBytes = BigInt(defaultSegmentBytes);
const idleTimeoutMs = 120_000;

/** By segment. */
async function filesIn(
  pgbackrest: Pgbackrest,
  archiveId: string,
  directory: string,
): Promise<Map<string, string>> {
  const files = new Map<string, string>();
  await pgbackrest.listFiles(`${archiveId}/${directory}`, ({ name }) => {
    const segment = segmentFilePattern.exec(name)?.[1];
    void (segment !== undefined && files.set(segment, name));
  });
  return files;
}

/**
 * The events from `from` to the end of the segment that has `to`. Returns the end of the last record that it has read.
 * That is before `to` if a segment is missing or damaged. Throws RangeError at a record that it can't read.
 */
export async function scanArchive(scan: ArchiveScan, take: (event: WalEvent) => void): Promise<bigint> {
  const { pgbackrest, stanza, identifier, from, to, decisions, onSegment } = scan;
  const info = await pgbackrest.info();
  const generations = info.kind === "ok" ? [...(info.former ?? []), info] : [];
  const archiveId =
    generations.findLast((each) => each.systemIdentifier === identifier)?.archiveId ?? undefined;
  if (archiveId === undefined || from >= to) {
    return from;
  }
  const history = await newestHistory(pgbackrest, archiveId);
  const directories = new Set(await pgbackrest.listDirectories(archiveId));
  // The id of an archive begins with the major version.
  const events = new EventReader({ major: Number.parseInt(archiveId, 10), decisions }, take);
  const reader = new WalReader((record) => void (record.lsn >= from && events.read(record)));
  const [first, last] = [from / segmentBytes, (to - 1n) / segmentBytes];
  let files = new Map<string, string>();
  for (let number = first; number <= last; number++) {
    const name = segmentInHistory(history, number, defaultSegmentBytes);
    if (!files.has(name) && directories.has(directoryOf(name))) {
      files = await filesIn(pgbackrest, archiveId, directoryOf(name));
    }
    const file = files.get(name);
    const place = { pgbackrest, stanza, archiveId };
    const segment =
      file === undefined ? "gone" : await readSegmentFile(place, file, `reading ${name}`, { idleTimeoutMs });
    if (typeof segment === "string") {
      break;
    }
    reader.read(segment, number * segmentBytes);
    onSegment(Number(number - first) + 1, Number(last - first) + 1);
  }
  return reader.endLsn > from ? reader.endLsn : from;
}
