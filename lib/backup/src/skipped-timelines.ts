/**
 * The numbers that timelines have skipped. A timeline has the number of its term, and a term whose election fails leaves
 * a gap. Stock PostgreSQL looks for the latest timeline in an archive by counting up until a history file is missing, so
 * the leader archives one for each gap. It names no parent, so that no recovery can turn to it. Pure.
 */
import type { Timeline } from "./wal-archive.ts";

/** The gap before a new era is far larger. A full backup is made after it. */
const maxNumbers = 1_000;

/** The numbers below the last timeline, from the highest down, as far as the history has no large gap. */
export function numbersBelow(
  history: readonly Timeline[],
): { readonly id: number; readonly isSkipped: boolean }[] {
  const lowest = (history.at(-1)?.id ?? 0) - maxNumbers;
  const recent = history.slice(-maxNumbers - 1).flatMap(({ id }) => (id >= lowest ? id : []));
  const [first = 0, last = 0] = [recent[0], recent.at(-1)];
  const used = new Set(recent);
  return Array.from({ length: Math.max(0, last - first - 1) }, (_, back) => last - 1 - back).map((id) => ({
    id,
    isSkipped: !used.has(id),
  }));
}
