/** Does the work that a new term waits for advance? No deadline ends it while it does. */

import type { NodeView } from "./observation.ts";

/** Of reading or replaying WAL on a slow disk. It bounds work that shows no progress while it lasts. */
const slowestBytesPerMs = 16n * 1024n;

export function timeToReadMs(bytes: bigint | null): number {
  return Number((bytes ?? 0n) / slowestBytesPerMs);
}

/**
 * A position that rises while this node works towards its term: the candidate replays its tail, and a follower first
 * replays its own log and then receives what it lacks. Null: not known.
 */
export function progressOf({
  state,
  flushedLsn = null,
  appliedLsn = null,
}: Pick<NodeView, "state" | "flushedLsn" | "appliedLsn">): bigint | null {
  return state === "follower" ? (flushedLsn ?? appliedLsn) : appliedLsn;
}
