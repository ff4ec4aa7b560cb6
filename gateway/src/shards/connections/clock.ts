/** This thread's estimate of the shards' clocks, from which it takes the stamps of snapshots. */

const monotonicUs = (): bigint => process.hrtime.bigint() / 1000n;

/** It needn't be right. It only decides how often a read is late. */
let offsetUs = BigInt(Date.now()) * 1000n - monotonicUs();

const longestMarginMs = 1_000;

/** `tries`: how often this read has been late. The first repetition has no margin, or gateways would leap over each other. */
export function nextStamp(tries: number): bigint {
  const marginMs = tries < 2 ? 0 : Math.min(2 ** (tries - 2), longestMarginMs);
  return offsetUs + monotonicUs() + BigInt(marginMs * 1000);
}

/** Only from what no function of a user can forge: the next stamp raises the clocks of all shards. */
export function heardClock(clock: bigint): void {
  const least = clock - monotonicUs();
  offsetUs = least > offsetUs ? least : offsetUs;
}

/** Date.now() has only milliseconds, and the other clock doesn't follow when the time is set. */
export function nowUs(): bigint {
  const [coarse, fine] = [Date.now(), performance.timeOrigin + performance.now()];
  return BigInt(Math.round((Math.abs(fine - coarse) < 2 ? fine : coarse + 1) * 1000));
}
