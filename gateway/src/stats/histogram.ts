/** Latencies in buckets that grow by a quarter of a power of two: an addition per value, percentiles within 19 %. */
const perOctave = 4;
const lowestMs = 0.001;
export const bucketCount = 128;

/** 1 + 4 log2(value), rounded down, without the cost of a logarithm. */
function bucketOf(value: number): number {
  if (!(value > 1)) {
    return 0;
  }
  const octave = 31 - Math.clz32(Math.min(value, 2 ** 31));
  const rest = value / ((1 << octave) >>> 0);
  const quarter = 31 - Math.clz32(Math.min(rest * rest * rest * rest, 8));
  return Math.min(bucketCount - 1, octave * perOctave + quarter + 1);
}

export const bucketOfMs = (ms: number): number => bucketOf(ms / lowestMs);

/** /metrics shows one bucket for each octave. */
export const shownBucketOf = (ms: number): number =>
  Math.ceil(bucketOf(ms / lowestMs) / perOctave) * perOctave;

/** As it goes from one thread to another. */
export type Latency = {
  readonly counts: Float64Array;
  readonly count: number;
  readonly sumMs: number;
};

export class Histogram {
  readonly counts = new Float64Array(bucketCount);
  #count = 0;
  #sumMs = 0;

  get count(): number {
    return this.#count;
  }

  get sumMs(): number {
    return this.#sumMs;
  }

  add(ms: number): void {
    this.#count++;
    this.#sumMs += ms;
    (this.counts[bucketOf(ms / lowestMs)] as number)++;
  }

  /** Another one's values. */
  include({ counts, count, sumMs }: Latency): void {
    this.#count += count;
    this.#sumMs += sumMs;
    for (let at = 0; at < bucketCount; at++) {
      this.counts[at] = (this.counts[at] as number) + (counts[at] ?? 0);
    }
  }

  /** The upper edge of the bucket that holds this share of all values. */
  percentileMs(share: number): number {
    let left = this.count * share;
    for (let bucket = 0; bucket < bucketCount; bucket++) {
      left -= this.counts[bucket] as number;
      if (left <= 0) {
        return this.upperMs(bucket);
      }
    }
    return 0;
  }

  upperMs(bucket: number): number {
    return lowestMs * 2 ** (bucket / perOctave);
  }
}
