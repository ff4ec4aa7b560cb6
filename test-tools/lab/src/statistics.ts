/** Pure: a few figures out of many. */

export type Summary = {
  readonly min: number;
  readonly p50: number;
  readonly p99: number;
  readonly max: number;
};

/** Nearest rank: the smallest value that at least this share of all values doesn't exceed. */
export function percentile(sorted: readonly number[], share: number): number {
  const index = Math.max(0, Math.ceil(share * sorted.length) - 1);
  return sorted[index] ?? Number.NaN;
}

export function summarize(values: readonly number[]): Summary {
  const sorted = values.map((value) => Math.round(value)).sort((a, b) => a - b);
  return {
    min: percentile(sorted, 0),
    p50: percentile(sorted, 0.5),
    p99: percentile(sorted, 0.99),
    max: percentile(sorted, 1),
  };
}

export function formatRow(title: string, cells: readonly (string | number)[]): string {
  return [title.padEnd(18), ...cells.map((cell) => String(cell).padStart(8))].join("");
}

export const median = (values: readonly number[]): number => {
  const sorted = [...values].sort((a, b) => a - b);
  const middle = (sorted.length - 1) / 2;
  return ((sorted[Math.floor(middle)] ?? Number.NaN) + (sorted[Math.ceil(middle)] ?? Number.NaN)) / 2;
};

/**
 * Two of the values that have the true median between them with a probability of 90 % or more, whatever the
 * distribution: each value is below it like a coin shows heads. Undefined for fewer than five.
 */
export function medianInterval(values: readonly number[]): readonly [number, number] | undefined {
  const sorted = [...values].sort((a, b) => a - b);
  const { length } = sorted;
  let outside = -1;
  for (let chance = 2 ** -length, tail = chance; tail <= 0.05 && chance > 0; tail += chance) {
    outside += 1;
    chance *= (length - outside) / (outside + 1);
  }
  const [low, high] = [sorted[outside], sorted[length - 1 - outside]];
  return low === undefined || high === undefined ? undefined : [low, high];
}

/** The median, and its interval in brackets. */
export function formatRatio(ratios: readonly number[]): string {
  const interval = medianInterval(ratios)?.map((each) => each.toFixed(2));
  return `${median(ratios).toFixed(2)}${interval === undefined ? "" : ` (${interval.join("–")})`}`;
}
