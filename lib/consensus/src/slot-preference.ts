/**
 * A logical slot is lost if the next leader has no copy of it. So among nodes that could all lead, one with more slots
 * is preferred, as long as that costs little time. One without bad pages comes before that. Safety never depends on it.
 */

import type { Checked } from "./checks.ts";
import { hasBadPages, type Pages } from "./node-status.ts";
import type { Lsn, Term } from "./types.ts";

export type SlotHolder = Checked & {
  /** The logical slots that it could serve as the leader. Absent: not known. */
  readonly slots?: readonly string[] | undefined;
  readonly appliedLsn?: Lsn | null | undefined;
  readonly diskFull?: boolean | undefined;
  /** Absent: not known. */
  readonly pages?: Pages | undefined;
};

/** What a preferred node may have left to fetch and replay. All writers wait for that. */
export const mostBehindBytes = 64n * 1024n * 1024n;
/** The next attempt can do without this fetch, so it gets less time than others. */
export const preferredFetchTimeoutMs = 2_000;
const preferringTerms = 2;

/** Each attempt takes a term. So all coordinators stop preferring a node that keeps failing, and need no memory. */
export function prefersSlots(attempt: Term, ofNewestLog: Term): boolean {
  return attempt - ofNewestLog <= preferringTerms;
}

/** Counting isn't enough: a node that was cut off has copies of slots that were dropped, and lacks the new ones. */
function hasMore({ slots: own }: SlotHolder, { slots: others }: SlotHolder): boolean {
  return (
    own !== undefined &&
    others !== undefined &&
    own.length > others.length &&
    others.every((name) => own.includes(name))
  );
}

function isBetter(other: SlotHolder, chosen: SlotHolder): boolean {
  return hasBadPages(other) === hasBadPages(chosen) ? hasMore(other, chosen) : hasBadPages(chosen);
}

/** `best`, or a better one of `others` that has room, and is near the `end` of the log. */
export function withMostSlots<T extends SlotHolder>(best: T, others: readonly T[], end: bigint): T {
  const isReady = ({ appliedLsn = null, diskFull = false }: T): boolean =>
    !diskFull && appliedLsn !== null && end - appliedLsn <= mostBehindBytes;
  return others.filter(isReady).reduce((chosen, other) => (isBetter(other, chosen) ? other : chosen), best);
}
