/**
 * Where a restore to a moment stops: behind the last transaction that ended until then.
 *
 * Postgres would replay on, up to the first later commit. But DROP DATABASE, DROP TABLESPACE, ALTER DATABASE SET
 * TABLESPACE and setval() act before their commit, so the copy would show what was done after the moment.
 */
import { isStepBack } from "@quorate/common/wrong-clocks.ts";
import { defaultSegmentBytes } from "./wal-archive.ts";
import { type TimedRecord, timedRecords } from "./wal-times.ts";

export type StopSearch = {
  /** Since 1970. */
  readonly micros: bigint;
  /** Numbers of the segments that may be read. */
  readonly first: bigint;
  readonly last: bigint;
  /** The end of the backup. Before it, the copy isn't consistent. */
  readonly minLsn: bigint;
  /** The segments to read first. If a clock was wrong for a while, times don't rise, and a blind search may go astray. */
  readonly guesses?: readonly bigint[];
  readonly read: (segment: bigint) => Promise<Buffer>;
};

export type StopPosition = {
  /** The records that begin before it are replayed. */
  readonly lsn: bigint;
  /** False: the WAL ends before a transaction shows that the moment has passed. */
  readonly isPassed: boolean;
  /** The first transaction that was seen to end after the moment. */
  readonly laterLsn: bigint | undefined;
  /** A transaction before `lsn` was seen that is dated after the moment, because a clock was set back since. */
  readonly isSetBack: boolean;
};

const msOf = ({ micros }: TimedRecord): number => Number(micros / 1_000n);

/** The index of the last record at which the time steps back to the moment or before it, or 0. */
const lastStepBack = (records: readonly TimedRecord[], micros: bigint): number =>
  Math.max(
    0,
    records.findLastIndex(
      (each, at) => each.micros <= micros && isStepBack(msOf(records[at - 1] ?? each), msOf(each)),
    ),
  );

/** It reads about log₂ of the segments, besides those in which no transaction ends. */
export async function findStop({
  micros,
  first,
  last,
  minLsn,
  guesses = [],
  read,
}: StopSearch): Promise<StopPosition> {
  const recordsIn = async (number: bigint): Promise<TimedRecord[]> => {
    const [segment, startLsn] = [await read(number), number * BigInt(defaultSegmentBytes)];
    const { records, needsNext } = timedRecords(segment, startLsn);
    return needsNext && number < last
      ? timedRecords(segment, startLsn, await read(number + 1n)).records
      : records;
  };
  const isLater = (record: TimedRecord): boolean => record.ends && record.micros > micros;
  let lsn = minLsn;
  let isPassed = false;
  let laterLsn: bigint | undefined;
  let isSetBack = false;
  for (let [low, high] = [first, last]; low <= high;) {
    const middle = guesses.find((each) => low <= each && each <= high) ?? (low + high) / 2n;
    let number = middle;
    let records = await recordsIn(number);
    while (records.length === 0 && number < high) {
      records = await recordsIn(++number);
    }
    const misdated = records.splice(0, lastStepBack(records, micros));
    isSetBack ||= misdated.some(isLater);
    const later = records.findIndex(isLater);
    const before = records.slice(0, later < 0 ? undefined : later).findLast((each) => each.micros <= micros);
    isPassed ||= later >= 0;
    laterLsn = (misdated.find(isLater) ?? records[later])?.lsn ?? laterLsn;
    if (before === undefined) {
      // A PREPARE after the moment shows that it has passed, too.
      isPassed ||= records.length > 0;
      high = middle - 1n;
      continue;
    }
    lsn = before.lsn + 1n > lsn ? before.lsn + 1n : lsn;
    low = later < 0 ? number + 1n : high + 1n;
  }
  return { lsn, isPassed, laterLsn, isSetBack };
}
