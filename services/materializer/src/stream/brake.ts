/**
 * Finds the rate of a copy at which one commit of its source in a hundred is late. Pure.
 *
 * A late commit halves the rate, and 99 others double it. What is late is learnt while the copy rests, once a minute.
 * So a source that is slow for other reasons holds its copy back for a minute at most, and never stops it.
 */
import { Throttle } from "./throttle.ts";

const learnEveryMs = 60_000;
/** After the copy has stopped reading, the source works on until the buffers between them are full. */
const settleMs = 300;
const learnMs = 2_500;
const lateShare = 0.01;
/** Of the time that the same share of commits exceeds while the copy rests. */
const lateFactor = 1.4;
const firstBytesPerSecond = 16 << 20;
const minBytesPerSecond = 4 << 20;
/** More than a stream can copy. From a higher rate it would take too many late commits to come down. */
const maxBytesPerSecond = 1 << 30;

export class Brake {
  readonly #sinceMs: number;
  readonly #throttle = new Throttle();
  #bytesPerSecond = firstBytesPerSecond;
  /** Of the commits in the present rest. */
  #timesMs: number[] = [];
  #lateMs = Number.POSITIVE_INFINITY;

  constructor(nowMs: number) {
    this.#sinceMs = nowMs;
  }

  #inMinuteMs(nowMs: number): number {
    return (nowMs - this.#sinceMs) % learnEveryMs;
  }

  committed(tookMs: number, nowMs: number): void {
    if (this.#inMinuteMs(nowMs) >= learnMs) {
      this.#judge(tookMs);
    } else if (this.#inMinuteMs(nowMs) >= settleMs) {
      this.#timesMs.push(tookMs);
    }
  }

  #judge(tookMs: number): void {
    const slowest = this.#timesMs.splice(0).sort((a, b) => b - a);
    const usualMs = slowest[Math.floor(slowest.length * lateShare)];
    this.#lateMs = usualMs === undefined ? this.#lateMs : lateFactor * usualMs;
    const rate = this.#bytesPerSecond * 2 ** (tookMs > this.#lateMs ? -1 : lateShare / (1 - lateShare));
    this.#bytesPerSecond = Math.min(maxBytesPerSecond, Math.max(minBytesPerSecond, rate));
  }

  /** As a throttle's. */
  restMs(bytes: number, nowMs: number): number {
    this.#throttle.limit(this.#bytesPerSecond);
    return Math.max(learnMs - this.#inMinuteMs(nowMs), this.#throttle.restMs(bytes, nowMs));
  }
}
