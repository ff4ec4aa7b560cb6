/**
 * Decides when to wake Postgres's archiver, which sleeps for a minute after three failures. It is woken when WAL
 * waits, its last attempt has failed, and it has been idle for a while. That time doubles whenever waking didn't
 * help, up to the minute that it would sleep by itself. It is pure.
 */

export type ArchiverFacts = {
  readonly waitingSegments: number;
  readonly lastArchivedAtMs: number | null;
  readonly lastFailedAtMs: number | null;
};

export type WakeState = { readonly idleMs: number; readonly wokenAtMs: number };

const firstIdleMs = 5_000;
const maxIdleMs = 60_000;

export const notWoken: WakeState = { idleMs: firstIdleMs, wokenAtMs: 0 };

export function wakeStep(
  state: WakeState,
  { waitingSegments, lastArchivedAtMs, lastFailedAtMs }: ArchiverFacts,
  nowMs: number,
): { readonly state: WakeState; readonly wake: boolean } {
  const works = lastFailedAtMs === null || (lastArchivedAtMs !== null && lastArchivedAtMs >= lastFailedAtMs);
  if (works) {
    return { state: notWoken, wake: false };
  }
  const idleSinceMs = Math.max(lastFailedAtMs, state.wokenAtMs);
  if (waitingSegments === 0 || nowMs - idleSinceMs < state.idleMs) {
    return { state, wake: false };
  }
  return { state: { idleMs: Math.min(2 * state.idleMs, maxIdleMs), wokenAtMs: nowMs }, wake: true };
}
