/**
 * Which of several valid candidates should lead: one that passes its checks, and that has little left to replay,
 * because all writers wait for that. Failovers and planned changes share this. Safety never depends on it.
 */

import { whyUnable } from "./checks.ts";
import type { SlotHolder } from "./slot-preference.ts";

/** Replaying so much takes about as long as the fetch by which it could be avoided. */
export const negligibleBytes = 4n * 1024n * 1024n;

/** What a node must fetch and replay before it can lead. Null: it doesn't tell. */
export function backlogOf({ appliedLsn = null }: SlotHolder, end: bigint): bigint | null {
  return appliedLsn === null ? null : end > appliedLsn ? end - appliedLsn : 0n;
}

export function isUnable(node: SlotHolder): boolean {
  return whyUnable(node, "lead") !== undefined;
}

/** Those with the lowest score, in their order. */
export function lowest<T>(nodes: readonly T[], score: (node: T) => number): T[] {
  const least = Math.min(...nodes.map(score));
  return nodes.filter((node) => score(node) === least);
}

/**
 * `first`, unless one of `others` is ready clearly sooner. `extraBytes` is what else speaks against that one. A node
 * that doesn't tell how far it has replayed is neither preferred nor passed over.
 */
export function soonestReady<T extends SlotHolder>(
  first: T,
  others: readonly T[],
  end: bigint,
  extraBytes: (node: T) => bigint = () => 0n,
  slackBytes = negligibleBytes,
): T {
  let [chosen, least] = [first, backlogOf(first, end)];
  for (const other of others) {
    const backlog = backlogOf(other, end);
    const cost = backlog === null ? null : backlog + extraBytes(other);
    if (least !== null && cost !== null && cost + slackBytes < least) {
      [chosen, least] = [other, cost];
    }
  }
  return chosen;
}
