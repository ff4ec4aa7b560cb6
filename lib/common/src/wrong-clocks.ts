/** Stored times from a clock that may have been wrong, and was corrected since. Pure. */

/** Clocks that nobody synchronizes differ by less, and so do a clock and what was last heard of another one. */
const toleranceMs = 600_000;
/** A smaller step back may only be two programs that write in another order than they have read the time. */
const stepMs = 60_000;

/** Such a time was written by a clock that was ahead. It says nothing about how long ago that was. */
export const isInFuture = (atMs: number, nowMs: number): boolean => atMs > nowMs + toleranceMs;

export const isStepBack = (beforeMs: number, afterMs: number): boolean => afterMs < beforeMs - stepMs;

/**
 * The times of one source's entries, corrected so that they agree with the order in which they were written.
 * `correctedAtMs`: when its clock was last set back from being ahead.
 */
function inWrittenOrder(times: readonly number[], nowMs: number): { keys: number[]; correctedAtMs: number } {
  const keys: number[] = [];
  let correctedAtMs = 0;
  for (const [at, time] of times.entries()) {
    const previous = keys[at - 1] ?? time;
    if (isStepBack(times[at - 1] ?? time, time)) {
      const first = keys.findLastIndex((key) => key <= time) + 1;
      const [step, before] = [previous - time, keys[first - 1]];
      // Either the clock was ahead until now, and then it has jumped at least as far before, or it is behind now.
      const hadJumped = before !== undefined && (keys[first] ?? 0) - before >= step - stepMs;
      if (hadJumped || isInFuture(previous, nowMs)) {
        for (let each = first; each < at; each++) {
          keys[each] = Math.max(before ?? 0, (keys[each] ?? 0) - step - 1);
        }
        correctedAtMs = time;
      }
    }
    const floor = keys[at - 1] ?? time;
    keys.push(isStepBack(floor, time) ? floor + 0.001 : time);
  }
  return { keys, correctedAtMs };
}

/**
 * Merges lists that are each in the order of writing, oldest first. The entries of a clock that was wrong for a while
 * stay where they were written, instead of hiding all newer ones until their date has come.
 */
export function mergeByTime<T>(
  sources: readonly (readonly T[])[],
  timeOf: (entry: T) => number,
  nowMs: number,
  tie: (one: T, other: T) => number = () => 0,
): T[] {
  const all = sources
    .filter(({ length }) => length > 0)
    .map((entries) => ({ entries, ...inWrittenOrder(entries.map(timeOf), nowMs) }));
  const correctedAtMs = Math.max(0, ...all.map((each) => each.correctedAtMs));
  const endsInFuture = all.filter(({ keys }) => isInFuture(keys.at(-1) ?? 0, nowMs));
  // These have written nothing since a correction. If there is no sign of one and they are many, our own clock is behind.
  if (correctedAtMs > 0 || 2 * endsInFuture.length < all.length) {
    for (const { keys } of endsInFuture) {
      const first = keys.findLastIndex((key) => !isInFuture(key, nowMs)) + 1;
      keys.fill(Math.max(keys[first - 1] ?? 0, correctedAtMs - 1), first);
    }
  }
  return all
    .flatMap(({ entries, keys }) => entries.map((entry, at) => ({ entry, key: keys[at] ?? 0 })))
    .sort((a, b) => a.key - b.key || tie(a.entry, b.entry))
    .map(({ entry }) => entry);
}
