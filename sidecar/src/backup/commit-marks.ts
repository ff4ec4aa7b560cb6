/**
 * Relates positions in the WAL to moments in time. The archive knows only positions, and the time at which a segment
 * was archived says nothing about the commits in it. It is pure.
 */
import { defaultSegmentBytes } from "@quorate/backup/wal-archive.ts";

/** Every commit that any leader acknowledged before `atMs` ends at or before `lsn`. */
export type CommitSample = {
  readonly atMs: number;
  readonly lsn: bigint;
  /** Changes whenever a writing transaction ends. The LSN also moves without commits, on an idle database too. */
  readonly snapshot: string;
};

/** The last sample of a segment, and when that segment must be closed. */
export type Mark = CommitSample & { readonly closeAtMs: number };

/**
 * The number of marks is bounded. Forgetting one is safe, because the leader then only claims that less can be
 * restored.
 */
const maxMarks = 4096;
const segmentBytes = BigInt(defaultSegmentBytes);

/** The archive must reach this far to hold `lsn`. */
const segmentEnd = (lsn: bigint): bigint => ((lsn + segmentBytes - 1n) / segmentBytes) * segmentBytes;

/** Marks are in the order of the log. `closeAtMs` counts if the sample shows the first commits of a segment. */
export function withSample(marks: readonly Mark[], sample: CommitSample, closeAtMs: number): Mark[] {
  const last = marks.at(-1);
  if (last?.snapshot === sample.snapshot) {
    return marks.with(-1, { ...last, atMs: sample.atMs });
  }
  if (last !== undefined && segmentEnd(last.lsn) === segmentEnd(sample.lsn)) {
    return marks.with(-1, { ...sample, closeAtMs: last.closeAtMs });
  }
  return [...marks.slice(1 - maxMarks), { ...sample, closeAtMs }];
}

/** Returns when the segment that is being written must be closed, or null if it holds no commit. */
export function closeAtMs(marks: readonly Mark[], commitLsn: bigint): number | null {
  const last = marks.at(-1);
  return last !== undefined && segmentEnd(last.lsn) > commitLsn ? last.closeAtMs : null;
}
