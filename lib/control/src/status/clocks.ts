/** Pure: the warning of `quorate status` about clocks that differ. */
import { formatDuration } from "@quorate/common";

/** `clockAheadMs`: compared with this machine's, at least. Absent: its release doesn't tell. */
export type NodeClock = { readonly node: string; readonly clockAheadMs?: number | undefined };

const toleranceMs = 5_000;

/** A clock has shown `shownMs` between two readings of ours. So a slow answer doesn't make it seem wrong. */
export const minAheadMs = (
  shownMs: number | undefined,
  askedMs: number,
  answeredMs: number,
): number | undefined =>
  shownMs === undefined ? undefined : shownMs - Math.min(Math.max(shownMs, askedMs), answeredMs);

export function clockWarnings(nodes: readonly NodeClock[]): string[] {
  const clocks = nodes.flatMap(({ node, clockAheadMs: aheadMs }) =>
    aheadMs === undefined ? [] : { node, aheadMs },
  );
  const differing = clocks.filter(({ aheadMs }) => Math.abs(aheadMs) > toleranceMs);
  const [first] = differing;
  if (first === undefined) {
    return [];
  }
  const how = (aheadMs: number): string =>
    `${formatDuration(Math.abs(aheadMs))} ${aheadMs > 0 ? "ahead of" : "behind"} this machine's`;
  const agree = differing.every(({ aheadMs }) => Math.abs(aheadMs - first.aheadMs) <= toleranceMs);
  const facts =
    differing.length > 1 && agree
      ? `the clocks of ${differing.map(({ node }) => node).join(", ")} are ${how(first.aheadMs)}`
      : differing.map(({ node, aheadMs }) => `the clock of ${node} is ${how(aheadMs)}`).join(", and ");
  const doubt =
    agree && 2 * differing.length > clocks.length ? " This machine's clock may be the wrong one." : "";
  return [
    `CLOCKS DIFFER: ${facts}.${doubt} Check the time synchronization with "timedatectl", because logs, backups and certificates depend on it.`,
  ];
}
