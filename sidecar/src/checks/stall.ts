/** Whether a follower's replay stands still, from the statuses that its Postgres sends anyway. Pure. */
import { strainOf } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";

export type Stall = {
  readonly appliedLsn: bigint | null;
  readonly seenAtMs: number;
  /** This is when the node last streamed. A damaged record makes it connect again and again. */
  readonly heardAtMs: number;
  /** For how long it has been at this position, while a leader told it of more. */
  readonly stoodMs: number;
  readonly isStalled: boolean;
};

export const noStall: Stall = {
  appliedLsn: null,
  seenAtMs: 0,
  heardAtMs: Number.NEGATIVE_INFINITY,
  stoodMs: 0,
  isStalled: false,
};

export const stallMs = 15_000;
const hearsForMs = 6_000;
/** Statuses come four times a second. In a longer gap the whole machine may have stood still. */
const maxStepMs = 1_000;

/** A busy machine gets more time. */
export function patienceMs(usualMs: number, { delays }: NodeStatus): number {
  return usualMs + 4 * Math.min(strainOf(delays), 5_000);
}

export function stallAfter(before: Stall, status: NodeStatus, nowMs: number): Stall {
  const { appliedLsn, commitLsn, inRecovery, receiver, state } = status;
  const heardAtMs = receiver?.state === "streaming" ? nowMs : before.heardAtMs;
  const isBehind = inRecovery && appliedLsn !== null && commitLsn !== null && appliedLsn < commitLsn;
  if (!isBehind || appliedLsn !== before.appliedLsn) {
    return { appliedLsn, seenAtMs: nowMs, heardAtMs, stoodMs: 0, isStalled: false };
  }
  // Without a leader the node may simply lack the WAL, so that time doesn't count. An earlier finding still holds.
  const counts = state === "follower" && nowMs - heardAtMs < hearsForMs;
  const stoodMs = before.stoodMs + (counts ? Math.min(nowMs - before.seenAtMs, maxStepMs) : 0);
  const isStalled = before.isStalled || stoodMs >= patienceMs(stallMs, status);
  return { appliedLsn, seenAtMs: nowMs, heardAtMs, stoodMs, isStalled };
}
