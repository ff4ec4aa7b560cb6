/**
 * How the connections of one Postgres are divided among the gateways that want some. Pure.
 *
 * Max-min fair: a gateway that wants less than an equal part gets what it wants, and the others share the rest
 * equally.
 */

/** Returns whole numbers, in the order of `wants`. Their sum is at most `budget`, and none exceeds its demand. */
export function fairShares(budget: number, wants: readonly number[]): number[] {
  const shares = wants.map(() => 0);
  const byDemand = wants.map((want, at) => ({ want, at })).sort((a, b) => a.want - b.want || a.at - b.at);
  let left = Math.max(0, Math.floor(budget));
  for (const [index, { want, at }] of byDemand.entries()) {
    const share = Math.min(Math.max(0, Math.floor(want)), Math.floor(left / (byDemand.length - index)));
    shares[at] = share;
    left -= share;
  }
  return shares;
}
