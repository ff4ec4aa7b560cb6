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
  /** The records from this position on are ignored. */
  readonly endLsn?: bigint;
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
  /** The latest time that was seen before `lsn`, or 0. */
  readonly lastMicros: bigint;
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

async function recordsIn(
  number: bigint,
  { read, last, endLsn }: Pick<StopSearch, "read" | "last" | "endLsn">,
): Promise<TimedRecord[]> {
  const [segment, startLsn] = [await read(number), number * BigInt(defaultSegmentBytes)];
  const alone = timedRecords(segment, startLsn);
  const { records } =
    alone.needsNext && number < last ? timedRecords(segment, startLsn, await read(number + 1n)) : alone;
  return records.filter(({ lsn }) => endLsn === undefined || lsn < endLsn);
}

/**
 * The WAL from `startLsn` to `endLsn` begins with a commit from after the moment, and ends with one from before it. This
 * tells whether their times are further apart than those of concurrent commits can be. It reads at most a minute of WAL.
 */
export async function hasClockJump(search: StopSearch, startLsn: bigint, endLsn: bigint): Promise<boolean> {
  const [bytes, momentMs] = [BigInt(defaultSegmentBytes), Number(search.micros / 1_000n)];
  let latestMs = momentMs;
  for (let number = startLsn / bytes; number <= endLsn / bytes && number <= search.last; number++) {
    for (const record of (await recordsIn(number, { ...search, endLsn })).filter(
      ({ lsn }) => lsn >= startLsn,
    )) {
      latestMs = Math.max(latestMs, msOf(record));
      if (isStepBack(latestMs, Math.min(momentMs, msOf(record)))) {
        return true;
      }
    }
  }
  return false;
}

/** It reads about log₂ of the segments, besides those in which no transaction ends. */
export async function findStop(search: StopSearch): Promise<StopPosition> {
  const { micros, first, last, minLsn, guesses = [] } = search;
  const isLater = (record: TimedRecord): boolean => record.ends && record.micros > micros;
  let lsn = minLsn;
  let isPassed = false;
  let laterLsn: bigint | undefined;
  let isSetBack = false;
  let lastMicros = 0n;
  for (let [low, high] = [first, last]; low <= high;) {
    const middle = guesses.find((each) => low <= each && each <= high) ?? (low + high) / 2n;
    let number = middle;
    let records = await recordsIn(number, search);
    while (records.length === 0 && number < high) {
      records = await recordsIn(++number, search);
    }
    const misdated = records.splice(0, lastStepBack(records, micros));
    isSetBack ||= misdated.some(isLater);
    const later = records.findIndex(isLater);
    const earlier = records.slice(0, later < 0 ? undefined : later).filter((each) => each.micros <= micros);
    const before = earlier.at(-1);
    lastMicros = earlier.reduce((max, each) => (each.micros > max ? each.micros : max), lastMicros);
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
  return { lsn, isPassed, laterLsn, isSetBack, lastMicros };
}
