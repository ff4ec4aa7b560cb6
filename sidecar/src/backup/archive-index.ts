/**
 * Which segments the leader has seen in the archive: one bit each, by directory. A check lists the directories that
 * are new or lack something, and a few of the others in turn. So it costs the same after a year as after a week. Pure.
 */
import { type ArchiveListing, directoryOf } from "@quorate/backup/archive-listing.ts";
import {
  defaultSegmentBytes,
  segmentName,
  segmentNumber,
  type Timeline,
} from "@quorate/backup/wal-archive.ts";

/** Consecutive segments of a history within one directory. `end` is the number after the last. */
export type Stretch = {
  readonly directory: string;
  readonly timeline: number;
  readonly first: bigint;
  readonly end: bigint;
};

const segmentBytes = BigInt(defaultSegmentBytes);
const perDirectory = 0x1_0000_0000n / segmentBytes;
/**
 * Each check lists this many directories again, both of those since the newest backup and of those before it. Eight
 * hold 32 GB of WAL.
 */
const relisted = 8;

const min = (a: bigint, b: bigint): bigint => (a < b ? a : b);
const bitOf = (segment: string): bigint => 1n << BigInt(`0x${segment.slice(16)}`);

/** From segment number `first` to just before `end`. The segment of a fork belongs to the newer timeline. */
export function stretchesOf(history: readonly Timeline[], first: bigint, end: bigint): Stretch[] {
  const stretches: Stretch[] = [];
  let at = first;
  for (const { id, endLsn } of history) {
    const until = endLsn === null ? end : min(end, endLsn / segmentBytes);
    while (at < until) {
      const next = min(until, (at / perDirectory + 1n) * perDirectory);
      const directory = directoryOf(segmentName(id, at, defaultSegmentBytes));
      stretches.push({ directory, timeline: id, first: at, end: next });
      at = next;
    }
  }
  return stretches;
}

export const numberOf = (segment: string): bigint => segmentNumber(segment, defaultSegmentBytes);

export class ArchiveIndex {
  /** `round` is the number of the check that last listed the directory. */
  readonly #directories = new Map<string, { readonly bits: bigint; readonly round: number }>();
  #round = 0;

  /**
   * Returns the directories to list in this check. `existing` has all directories of the archive. `recent` has the
   * stretches since the newest backup began, all of which must be known, and `old` has those before it.
   */
  choose(existing: readonly string[], recent: readonly Stretch[], old: readonly Stretch[]): string[] {
    this.#round++;
    const there = new Set(existing);
    const expected = new Set([...old, ...recent].map(({ directory }) => directory));
    for (const directory of this.#directories.keys()) {
      if (!expected.has(directory)) {
        this.#directories.delete(directory);
      }
    }
    for (const directory of [...expected].filter((each) => !there.has(each))) {
      this.#directories.set(directory, { bits: 0n, round: 0 });
    }
    const roundOf = ({ directory }: Stretch): number => this.#directories.get(directory)?.round ?? 0;
    const listable = (stretches: readonly Stretch[]) =>
      stretches.filter(({ directory }) => there.has(directory));
    // Among equals the newest comes first: its segments may still be on the leader's disk.
    const inTurn = (stretches: readonly Stretch[]): Stretch[] =>
      stretches
        .toReversed()
        .sort((a, b) => roundOf(a) - roundOf(b))
        .slice(0, relisted);
    const [young, aged] = [listable(recent), listable(old)];
    const chosen = [
      ...young.filter((each) => this.lacks(each)),
      ...aged.filter((each) => this.lacks(each)).slice(-relisted),
      ...inTurn(young),
      ...inTurn(aged),
    ].map(({ directory }) => directory);
    return [...new Set([...chosen, ...existing.slice(-1)])].sort();
  }

  /** `directories` are those that the listing covers. */
  take(directories: readonly string[], { segments }: ArchiveListing): void {
    const found = new Map(directories.map((directory) => [directory, 0n]));
    for (const { name } of segments) {
      found.set(directoryOf(name), (found.get(directoryOf(name)) ?? 0n) | bitOf(name));
    }
    for (const [directory, bits] of found) {
      this.#directories.set(directory, { bits, round: this.#round });
    }
  }

  /** A directory that was never listed also counts as lacking segments. */
  lacks(stretch: Stretch): boolean {
    return this.#lacking(stretch) !== 0n;
  }

  /** Those of the stretches that are known to lack a segment. */
  withGaps(stretches: readonly Stretch[]): Stretch[] {
    return stretches.filter((each) => this.#directories.has(each.directory) && this.lacks(each));
  }

  /** The segments that were not seen, oldest first. */
  missing(stretches: readonly Stretch[]): string[] {
    const names: string[] = [];
    for (const stretch of stretches) {
      let bits = this.#lacking(stretch) >> (stretch.first % perDirectory);
      for (let number = stretch.first; bits !== 0n; number++, bits >>= 1n) {
        if ((bits & 1n) === 1n) {
          names.push(segmentName(stretch.timeline, number, defaultSegmentBytes));
        }
      }
    }
    return names;
  }

  #lacking({ directory, first, end }: Stretch): bigint {
    const expected = ((1n << (end - first)) - 1n) << (first % perDirectory);
    return expected & ~(this.#directories.get(directory)?.bits ?? 0n);
  }
}
