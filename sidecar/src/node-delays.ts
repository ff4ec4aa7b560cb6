/** How long this node has had to wait lately: for a processor, for its disk at worst, and for a usual flush. */
import { ProcessorWait, RecentPeak } from "@quorate/common";
import type { Delays } from "@quorate/consensus";
import { flushStepMs } from "@quorate/consensus/disk-speed.ts";
import type { ControlStatus } from "./control-protocol.ts";

const windowMs = 10_000;
const leastSamples = 3;
/** Statuses of Postgres come four times a second, and at every event. */
const sampleEveryMs = 200;
const ioSampleEveryMs = 10_000;
/** A write counts when it reaches the page cache, and the kernel may begin to write it out half a minute later. */
const ioWindowMs = 60_000;
/** So much within that window is bulk work, which can fill a disk's queue. */
const bulkBytes = 16 * 2 ** 20;

/** Delays are rounded, so that a difference of a few milliseconds doesn't cause a new status. */
const roughly = (ms: number, stepMs: number): number => Math.floor(ms / stepMs) * stepMs;

/** One quantile of the times that were noted in the last seconds. */
class RecentQuantile {
  readonly #share: number;
  #samples: { readonly ms: number; readonly atMs: number }[] = [];
  #valueMs = 0;

  constructor(share: number) {
    this.#share = share;
  }

  note(ms: number, atMs: number): void {
    if (atMs - (this.#samples.at(-1)?.atMs ?? -Infinity) < sampleEveryMs) {
      return;
    }
    // A very slow disk manages too few flushes within the window, and would pass for a fast one.
    this.#samples = [...this.#samples, { ms, atMs }].filter(
      (each, index, all) => each.atMs > atMs - windowMs || index >= all.length - leastSamples,
    );
    const sorted = this.#samples.map((each) => each.ms).sort((a, b) => a - b);
    this.#valueMs = sorted.length < leastSamples ? 0 : (sorted[Math.floor(this.#share * sorted.length)] ?? 0);
  }

  valueMs(nowMs: number): number {
    return (this.#samples.at(-1)?.atMs ?? -Infinity) > nowMs - windowMs ? this.#valueMs : 0;
  }
}

/** How fast a count of bytes has risen in about the last minute. */
class RecentThroughput {
  #samples: readonly { readonly bytes: number; readonly atMs: number }[] = [];
  #latestBytes = 0;
  megabytesPerSecond = 0;

  /** Unlike the rate, this includes the newest count. */
  get recentBytes(): number {
    return this.#latestBytes - (this.#samples[0]?.bytes ?? 0);
  }

  note(bytes: number, atMs: number): void {
    this.#latestBytes = bytes;
    if (atMs - (this.#samples.at(-1)?.atMs ?? -Infinity) < ioSampleEveryMs) {
      return;
    }
    // A count that has fallen is that of a Postgres which has restarted.
    const earlier = this.#samples.filter((each) => each.atMs >= atMs - ioWindowMs && each.bytes <= bytes);
    const [first] = earlier;
    this.#samples = [...earlier, { bytes, atMs }];
    this.megabytesPerSecond =
      first === undefined ? 0 : Math.floor((bytes - first.bytes) / 2 ** 20 / ((atMs - first.atMs) / 1_000));
  }
}

export class NodeDelays {
  readonly #io = new RecentThroughput();
  readonly #sidecar = new ProcessorWait();
  readonly #postgres = new RecentPeak();
  readonly #disk = new RecentPeak();
  /** A disk that is only busy has quick flushes between its slow ones, so a low quantile tells the two apart. */
  readonly #ownFlushes = new RecentQuantile(0.25);
  /** WAL may be on another disk. A write is seen at a random moment, so on average at half of its duration. */
  readonly #walWriteAges = new RecentQuantile(0.5);

  get hasBulkWork(): boolean {
    return this.#io.recentBytes >= bulkBytes;
  }

  /** The sidecar has flushed a small file. */
  flushed(ms: number, nowMs = performance.now()): void {
    this.#ownFlushes.note(ms, nowMs);
  }

  heard(
    status: Pick<ControlStatus, "lateMs" | "walWriteAgeMs" | "ioBytes">,
    nowMs = performance.now(),
  ): void {
    this.#postgres.note(status.lateMs, nowMs);
    this.#io.note(status.ioBytes ?? 0, nowMs);
    this.#walWriteAges.note(status.walWriteAgeMs, nowMs);
  }

  report(diskStuckMs: number, nowMs = performance.now()): Delays {
    const usualMs = Math.max(this.#ownFlushes.valueMs(nowMs), 2 * this.#walWriteAges.valueMs(nowMs));
    const flushMs = roughly(usualMs, flushStepMs);
    const ioMegabytesPerSecond = this.#io.megabytesPerSecond;
    return {
      processorMs: roughly(Math.max(this.#sidecar.peakMs(), this.#postgres.note(0, nowMs)), 50),
      diskMs: roughly(this.#disk.note(diskStuckMs, nowMs), 50),
      ...(flushMs > 0 && { flushMs }),
      ...(ioMegabytesPerSecond > 0 && { ioMegabytesPerSecond }),
    };
  }
}
