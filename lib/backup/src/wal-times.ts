/**
 * The records of a WAL segment that have a time: commits, aborts and PREPARE TRANSACTION. Pure.
 *
 * The layout is that of PostgreSQL's xlog_internal.h, xlogrecord.h and xact.h. pg_waldump isn't used, because it prints
 * the names of prepared transactions as users have written them, between its own lines. Replay checks the checksums.
 */

/** `lsn`: where the record begins. `micros`: since 1970. `ends`: it ends a transaction, so it can end a replay. */
export type TimedRecord = { readonly lsn: bigint; readonly micros: bigint; readonly ends: boolean };

export const pageBytes = 8_192;
export const pageFlags = { continuesRecord: 1, longHeader: 2 };
export const recordHeaderBytes = 24;
/** Enough for the headers of a record without blocks, and the time in its data. */
const headBytes = 64;
const transactionManager = 1;
const operationMask = 0x70;
const prepare = 0x10;
/** By operation: where the time is in the record's data. */
const timeOffsets = new Map([
  [0x00, 0], // commit
  [prepare, 16],
  [0x20, 0], // abort
  [0x30, 0], // commit prepared
  [0x40, 0], // abort prepared
]);
/** By the id of a header: its length. The data follows the short or the long one. */
const headerBytes = new Map([
  [252, 5], // top-level transaction
  [253, 3], // replication origin
  [254, 5], // data, long
  [255, 2], // data, short
]);
const firstDataId = 254;
export const microsUntil2000 = 946_684_800_000_000n;

export const aligned = (bytes: number): number => Math.ceil(bytes / 8) * 8;
export const bodyOf = (wal: Buffer, page: number): number =>
  page + (wal.readUInt16LE(page + 2) & pageFlags.longHeader ? 40 : 24);

/** Undefined: it has none, or `head` ends too early. */
function timeIn(head: Buffer): Omit<TimedRecord, "lsn"> | undefined {
  const operation = (head[16] ?? 0) & operationMask;
  const offset = timeOffsets.get(operation);
  if (head[17] !== transactionManager || offset === undefined) {
    return undefined;
  }
  let at = recordHeaderBytes;
  for (let id = 0; id < firstDataId;) {
    id = head[at] ?? 0;
    const bytes = headerBytes.get(id);
    if (bytes === undefined) {
      return undefined;
    }
    at += bytes;
  }
  return at + offset + 8 > head.length
    ? undefined
    : { micros: head.readBigInt64LE(at + offset) + microsUntil2000, ends: operation !== prepare };
}

/**
 * Those that begin in `segment`, which begins at `startLsn`. `next`: the following segment, or its first page.
 * `needsNext`: without that, the last record can't be read.
 */
export function timedRecords(
  segment: Buffer,
  startLsn: bigint,
  next?: Buffer,
): { readonly records: TimedRecord[]; readonly needsNext: boolean } {
  const wal = next === undefined ? segment : Buffer.concat([segment, next.subarray(0, pageBytes)]);
  const isWritten = (page: number): boolean =>
    page + pageBytes <= wal.length && wal.readBigUInt64LE(page + 8) === startLsn + BigInt(page);
  const continued = (page: number): number =>
    isWritten(page) && wal.readUInt16LE(page + 2) & pageFlags.continuesRecord
      ? wal.readUInt32LE(page + 16)
      : 0;
  const records: TimedRecord[] = [];
  let needsNext = false;
  // Each page says where its first record begins. That also holds behind a record that a crash has cut off.
  for (let page = 0; page < segment.length && isWritten(page); page += pageBytes) {
    const end = page + pageBytes;
    for (let at = bodyOf(wal, page) + aligned(continued(page)); at < end;) {
      const length = wal.readUInt32LE(at);
      if (length < recordHeaderBytes) {
        break;
      }
      const wanted = Math.min(length, headBytes);
      let head = wal.subarray(at, Math.min(at + wanted, end));
      if (head.length < wanted && continued(end) > 0) {
        head = Buffer.concat([head, wal.subarray(bodyOf(wal, end), end + pageBytes)], wanted);
      }
      needsNext = head.length < wanted && end === wal.length;
      const timed = timeIn(head);
      if (timed !== undefined) {
        records.push({ lsn: startLsn + BigInt(at), ...timed });
      }
      at += aligned(length);
    }
  }
  return { records, needsNext };
}
