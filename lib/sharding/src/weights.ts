/** Where to cut a range so that its parts have equal weights. A weight is bytes or running time, estimated from samples. */
import type { KeyHash, KeyType } from "./key-hash.ts";
import { minRangeWidth, type Span } from "./ranges.ts";

/** `key` is absent if its text is unknown, or if the sample stands for several light keys. */
export type Weighted = {
  readonly hash: KeyHash;
  readonly weight: number;
  readonly key?: { readonly text: string; readonly type: KeyType };
};

/** `total` also counts what belongs to no known key, such as statements without one. */
export type Weights = { readonly total: number; readonly keys: readonly Weighted[] };

export const sumOf = (keys: readonly Weighted[]): number => keys.reduce((sum, { weight }) => sum + weight, 0);

/** Returns one entry for each hash, in rising order. */
export function byHash(keys: readonly Weighted[]): Weighted[] {
  return [...Map.groupBy(keys, ({ hash }) => hash)]
    .map(([hash, same]) => ({ ...same.find(({ key }) => key !== undefined), hash, weight: sumOf(same) }))
    .sort((one, other) => one.hash - other.hash);
}

/**
 * Returns the first hash of each part after the first, or undefined if too few keys were seen. A cut lies halfway
 * between two sampled keys, so that the unseen keys between them are shared, too.
 */
export function cutsByWeight(
  { low, high }: Span,
  samples: readonly Weighted[],
  parts: number,
): number[] | undefined {
  const keys = byHash(samples).filter(({ hash, weight }) => low <= hash && hash < high && weight > 0);
  const total = sumOf(keys);
  let sum = 0;
  const gaps = keys.slice(0, -1).map(({ hash, weight }, at) => {
    sum += weight;
    return { cut: Math.ceil((hash + (keys[at + 1] as Weighted).hash) / 2), below: sum };
  });
  const cuts: number[] = [];
  let last = { cut: low, below: 0 };
  for (let left = parts; left > 1; left--) {
    const wanted = last.below + (total - last.below) / left;
    const [best] = gaps
      .slice(0, Math.max(0, gaps.length - (left - 2)))
      .filter(({ cut }) => cut - last.cut >= minRangeWidth && high - cut >= minRangeWidth)
      .sort((one, other) => Math.abs(one.below - wanted) - Math.abs(other.below - wanted));
    if (best === undefined) {
      return undefined;
    }
    cuts.push(best.cut);
    last = best;
  }
  return cuts;
}

/** Returns the heaviest key whose text is known, with its share of all keys' weight. */
export function heaviestKey(samples: readonly Weighted[]) {
  const [first] = byHash(samples)
    .filter(({ key, weight }) => key !== undefined && weight > 0)
    .sort((one, other) => other.weight - one.weight);
  return first?.key && { ...first.key, hash: first.hash, share: first.weight / sumOf(samples) };
}
