/** Spaces the blocks of all copies of a workflow. Pure. */

/** Time in which nothing was sent is saved up for so long. */
const maxSavedMs = 100;

export class Throttle {
  #bytesPerSecond: number | undefined;
  /** When all that was sent is paid for. */
  #paidMs = 0;
  /** Each copy also has a brake. */
  sparesSources = false;

  /** Undefined: no limit. */
  limit(bytesPerSecond: number | undefined): void {
    this.#bytesPerSecond = bytesPerSecond;
  }

  /** How long whoever has just sent these bytes has to rest. */
  restMs(bytes: number, nowMs: number): number {
    if (this.#bytesPerSecond === undefined) {
      return 0;
    }
    this.#paidMs = Math.max(this.#paidMs, nowMs - maxSavedMs) + (1000 * bytes) / this.#bytesPerSecond;
    return Math.max(0, this.#paidMs - nowMs);
  }
}
