/**
 * Finds where the log of a stopped node ends, without a server. As in an election, it ends on the newest timeline of
 * which the node has a record. A lost tail on an older timeline doesn't count, however long it is.
 */
import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { crc32c } from "./control-file.ts";
import {
  historyFileName,
  lsnOf,
  parseHistory,
  segmentInHistory,
  type Timeline,
  timelineOf,
} from "./wal-archive.ts";
import { contentsOf, fileAt, WalReader } from "./wal-records.ts";
import { recordHeaderBytes } from "./wal-times.ts";

export type LogEnd = {
  readonly timeline: number;
  readonly lsn: bigint;
  /** The directories of the tablespaces that a replay would create. */
  readonly newTablespaces: readonly string[];
  /** The relations that a replay would create, as "tablespace/database/file number". */
  readonly newRelations: readonly string[];
};

/** Of XLogRecord, and of its resource managers for the log itself, for files and for tablespaces. */
const offsets = { info: 16, manager: 17, checksum: 20 };
const logManager = 0;
const switchOperation = 4;
const storageManager = 2;
const tablespaceManager = 5;
/** A relation begins with its main fork, or with its init fork if it is unlogged. */
const firstForks = [0, 3];

/** `replayLsn` is where PostgreSQL's replay stands after the last record. A switch takes it to the next segment. */
type Scanned = Omit<LogEnd, "timeline"> & { readonly replayLsn: bigint };

const roundedUp = (lsn: bigint, bytes: number): bigint =>
  ((lsn + BigInt(bytes - 1)) / BigInt(bytes)) * BigInt(bytes);

async function scan(
  wal: string,
  names: ReadonlySet<string>,
  history: readonly Timeline[],
  { redoLsn, segmentBytes }: { readonly redoLsn: bigint; readonly segmentBytes: number },
): Promise<Scanned> {
  let lsn = 0n;
  let replayLsn = 0n;
  const newTablespaces: string[] = [];
  const newRelations: string[] = [];
  const reader = new WalReader((record) => {
    const { bytes } = record;
    const covered = Buffer.concat([bytes.subarray(recordHeaderBytes), bytes.subarray(0, offsets.checksum)]);
    if (crc32c(covered) !== bytes.readUInt32LE(offsets.checksum)) {
      throw new RangeError("the record was not written completely");
    }
    lsn = reader.endLsn;
    const [manager, operation] = [bytes[offsets.manager], bytes.readUInt8(offsets.info) >> 4];
    replayLsn = roundedUp(lsn, manager === logManager && operation === switchOperation ? segmentBytes : 8);
    if (record.lsn >= redoLsn && manager === tablespaceManager && operation === 0) {
      newTablespaces.push(contentsOf(record).data.subarray(4, -1).toString());
    } else if (record.lsn >= redoLsn && manager === storageManager && operation === 1) {
      const { data } = contentsOf(record);
      if (firstForks.includes(data.readUInt32LE(12))) {
        newRelations.push(`${data.readUInt32LE(0)}/${fileAt(data, 0)}`);
      }
    }
  });
  for (let number = redoLsn / BigInt(segmentBytes); ; number++) {
    const name = segmentInHistory(history, number, segmentBytes);
    const start = number * BigInt(segmentBytes);
    const segment = names.has(name) ? await readFile(join(wal, name)) : undefined;
    // A recycled file still has the address of its former pages.
    if (segment?.length !== segmentBytes || segment.readBigUInt64LE(8) !== start) {
      return { lsn, replayLsn, newTablespaces, newRelations };
    }
    try {
      reader.read(segment, start);
    } catch (error) {
      if (error instanceof RangeError) {
        return { lsn, replayLsn, newTablespaces, newRelations };
      }
      throw error;
    }
  }
}

/**
 * `control` is the output of pg_controldata. Returns undefined if the WAL is damaged: it doesn't reach the last
 * checkpoint, or the minimum recovery point, up to which the data files show that the node once had it.
 */
export async function readLogEnd(data: string, control: string): Promise<LogEnd | undefined> {
  const field = (name: string): string => new RegExp(`^${name}: +(\\S+)`, "m").exec(control)?.[1] ?? "";
  const first = Number(field("Latest checkpoint's TimeLineID"));
  const redoLsn = lsnOf(field("Latest checkpoint's REDO location"));
  const segmentBytes = Number(field("Bytes per WAL segment"));
  const neededTimeline = Number(field("Min recovery ending loc's timeline"));
  const neededLsn = lsnOf(field("Minimum recovery ending location") || "0/0");
  const ifWhole = (timeline: number, { replayLsn, ...end }: Scanned): LogEnd | undefined =>
    timeline >= neededTimeline && replayLsn >= neededLsn ? { timeline, ...end } : undefined;
  const wal = join(data, "pg_wal");
  const names = new Set(await readdir(wal));
  const later = [...names]
    .flatMap((name) => (/^[0-9A-F]{8}\.history$/.test(name) ? timelineOf(name) : []))
    .filter((timeline) => timeline > first)
    .sort((a, b) => b - a);
  for (const timeline of later) {
    const history = parseHistory(timeline, await readFile(join(wal, historyFileName(timeline)), "utf8"));
    const begin = history.at(-2)?.endLsn ?? null;
    // A failed election's timeline may have a record, although the node has replayed beyond its beginning.
    const isReplayed = ({ id, endLsn }: Timeline): boolean =>
      id === (neededTimeline || first) && (endLsn ?? neededLsn) >= neededLsn;
    if (begin !== null && history.some(({ id }) => id === first) && history.some(isReplayed)) {
      const end = await scan(wal, names, history, { redoLsn, segmentBytes });
      if (end.lsn > begin) {
        return ifWhole(timeline, end);
      }
    }
  }
  const end = await scan(wal, names, parseHistory(first, ""), { redoLsn, segmentBytes });
  return end.lsn > lsnOf(field("Latest checkpoint location")) ? ifWhole(first, end) : undefined;
}
