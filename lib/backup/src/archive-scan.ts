/** Reads a stretch of a shard's archive without a server, for a restore of all shards to one moment. */
import { historyOf, readHistories, segmentsAlong } from "./archive-histories.ts";
import type { Pgbackrest } from "./pgbackrest.ts";
import { defaultSegmentBytes } from "./wal-archive.ts";
import { type EventOptions, EventReader, type WalEvent } from "./wal-events.ts";
import { WalReader } from "./wal-records.ts";

export type ArchiveScan = {
  readonly pgbackrest: Pgbackrest;
  readonly stanza: string;
  /** The system identifier. */
  readonly identifier: string;
  readonly from: bigint;
  readonly to: bigint;
  /** On which `to` was written. Default: the present history has it. */
  readonly timeline?: number | undefined;
  readonly decisions: EventOptions["decisions"];
  /** After each segment. It may throw. */
  readonly onSegment: (done: number, total: number) => void;
};

const segmentBytes = BigInt(defaultSegmentBytes);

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
  const { timelines } = historyOf(await readHistories(pgbackrest, archiveId), scan.timeline);
  // The id of an archive begins with the major version.
  const events = new EventReader({ major: Number.parseInt(archiveId, 10), decisions }, take);
  const reader = new WalReader((record) => void (record.lsn >= from && events.read(record)));
  const [first, last] = [from / segmentBytes, (to - 1n) / segmentBytes];
  const segments = segmentsAlong({ pgbackrest, stanza, archiveId }, timelines, first, last);
  for await (const { number, contents } of segments) {
    if (contents === undefined) {
      break;
    }
    reader.read(contents, number * segmentBytes);
    onSegment(Number(number - first) + 1, Number(last - first) + 1);
  }
  return reader.endLsn > from ? reader.endLsn : from;
}
