/** Whether the disk of one node is much slower than that of another. */

import type { Delays } from "./node-status.ts";

/** Nodes report the time of a flush in steps of this size, rounded down. */
export const flushStepMs = 20;
const muchSlowerFactor = 5;
const busyMegabytesPerSecond = 4;

type Timed = { readonly delays?: Delays | null | undefined };

/**
 * A flush that is timed by a process without a processor seems slow, so that wait is subtracted. On a host that is
 * overloaded as a whole, the other node's flushes are slow too.
 */
export function hasMuchSlowerDisk({ delays }: Timed, other: Timed): boolean {
  const ownMs = (delays?.flushMs ?? 0) - (delays?.processorMs ?? 0);
  return ownMs >= muchSlowerFactor * ((other.delays?.flushMs ?? 0) + flushStepMs);
}

/**
 * All nodes write the replicated data. What a leader reads and writes beyond that is caused by its clients, for example
 * by a large sort, and would slow down the next leader's disk in the same way.
 */
export function hasBusierDisk({ delays }: Timed, other: Timed): boolean {
  const moreMegabytes = (delays?.ioMegabytesPerSecond ?? 0) - (other.delays?.ioMegabytesPerSecond ?? 0);
  return moreMegabytes >= busyMegabytesPerSecond;
}
