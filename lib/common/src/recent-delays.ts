/** How long a process had to wait lately. */
import { openSync, readSync } from "node:fs";

/** The longest of the durations that were noted in the last one to two periods. */
export class RecentPeak {
  readonly #periodMs: number;
  #period = 0;
  #current = 0;
  #previous = 0;

  constructor(periodMs = 30_000) {
    this.#periodMs = periodMs;
  }

  /** Returns the peak, with this one. */
  note(ms: number, nowMs = performance.now()): number {
    const period = Math.floor(nowMs / this.#periodMs);
    if (period !== this.#period) {
      this.#previous = period === this.#period + 1 ? this.#current : 0;
      this.#current = 0;
      this.#period = period;
    }
    this.#current = Math.max(this.#current, Math.round(ms));
    return Math.max(this.#current, this.#previous);
  }
}

const sampleMs = 1_000;

/** For how long the main thread was ready to run but had no processor, in its worst second lately. Needs no timer. */
export class ProcessorWait {
  readonly #peak = new RecentPeak();
  readonly #buffer = Buffer.alloc(80);
  readonly #file = sharedCounters();
  #last: { readonly atMs: number; readonly waitedMs: number } | undefined;

  peakMs(): number {
    const [atMs, last] = [performance.now(), this.#last];
    if (this.#file === undefined || (last !== undefined && atMs - last.atMs < sampleMs)) {
      return this.#peak.note(0, atMs);
    }
    const length = readSync(this.#file, this.#buffer, 0, this.#buffer.length, 0);
    const waitedMs = Number(this.#buffer.toString("latin1", 0, length).split(" ")[1] ?? 0) / 1e6;
    this.#last = { atMs, waitedMs };
    const share = last === undefined ? 0 : (waitedMs - last.waitedMs) / (atMs - last.atMs);
    return this.#peak.note(share * sampleMs, atMs);
  }
}

let counters: number | undefined;

/** One descriptor, however many nodes or orchestrators come and go in this process. */
function sharedCounters(): number | undefined {
  counters ??= openCounters();
  return counters;
}

/** Not every kernel has them. */
function openCounters(): number | undefined {
  try {
    return openSync("/proc/self/schedstat", "r");
  } catch {
    return undefined;
  }
}
