/** Finds the name that a client probably meant. */

function editDistance(one: string, other: string): number {
  let row = Array.from({ length: other.length + 1 }, (_, at) => at);
  for (let i = 0; i < one.length; i++) {
    const next = [i + 1];
    for (let j = 0; j < other.length; j++) {
      next.push(
        Math.min((next[j] ?? 0) + 1, (row[j + 1] ?? 0) + 1, (row[j] ?? 0) + Number(one[i] !== other[j])),
      );
    }
    row = next;
  }
  return row.at(-1) ?? 0;
}

/** `least` is the share of characters that must agree. A high one keeps strangers from listing names. */
export function nearest(wanted: string, names: Iterable<string>, least: number): string | undefined {
  let best: { name: string; score: number } | undefined;
  for (const name of names) {
    const longer = Math.max(name.length, wanted.length);
    if (Math.min(name.length, wanted.length) >= least * longer) {
      const score = 1 - editDistance(wanted, name) / longer;
      if (score >= least && score > (best?.score ?? 0)) {
        best = { name, score };
      }
    }
  }
  return best?.name;
}
