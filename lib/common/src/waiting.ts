/** Waits with a bound and an AbortSignal. */
import { setTimeout as timer } from "node:timers/promises";
import { commonErrors } from "./error-codes.ts";

/** Rejects with the signal's reason when aborted. */
export async function sleep(durationMs: number, signal?: AbortSignal): Promise<void> {
  try {
    await timer(durationMs, undefined, signal === undefined ? {} : { signal });
  } catch (error) {
    signal?.throwIfAborted();
    throw error;
  }
}

export type PollOptions = {
  /** What is waited for, for the error's text: "the follower to stream". */
  readonly what: string;
  readonly timeoutMs: number;
  /** How far the awaited work has come. `timeoutMs` then counts from the last time that this has grown. */
  readonly progress?: () => number | bigint;
  /** Default: a tenth of the time waited so far, from 20 to 200 ms. */
  readonly intervalMs?: number;
  readonly signal?: AbortSignal;
  /** What was seen last, for the error's text. */
  readonly seen?: () => string;
};

/**
 * Calls `probe` until it gives something other than undefined, null or false, and returns that. An exception of
 * `probe` ends the wait. For tests and tools; production code listens to events.
 */
export async function poll<T>(
  probe: () => Promise<T | undefined | null | false> | T | undefined | null | false,
  options: PollOptions,
): Promise<T> {
  let deadlineMs = performance.now() + options.timeoutMs;
  let reached = options.progress?.() ?? 0;
  for (;;) {
    options.signal?.throwIfAborted();
    const result = await probe();
    if (result !== undefined && result !== null && result !== false) {
      return result;
    }
    const progress = options.progress?.() ?? 0;
    if (progress > reached) {
      [reached, deadlineMs] = [progress, performance.now() + options.timeoutMs];
    }
    const leftMs = deadlineMs - performance.now();
    if (leftMs <= 0) {
      const seen = options.seen === undefined ? "" : `; seen last: ${options.seen()}`;
      throw commonErrors.error(
        "timed_out",
        `timed out after ${options.timeoutMs} ms waiting for ${options.what}${seen}`,
      );
    }
    const intervalMs = options.intervalMs ?? Math.min(200, Math.max(20, (options.timeoutMs - leftMs) / 10));
    await sleep(Math.min(intervalMs, leftMs), options.signal);
  }
}
