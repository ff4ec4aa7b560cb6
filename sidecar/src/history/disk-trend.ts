/** Estimates when a disk will be full, from its free space in the last hour. It gets the time as data. */
import type { DiskReport } from "@quorate/proto";

type Point = { readonly atMs: number; readonly freeBytes: number };
type Disk = Pick<DiskReport, "directory" | "totalBytes" | "freeBytes" | "minFreeBytes">;

const windowMs = 3_600_000;
/** A short window notices a sudden fast growth, and a long one a slow growth among the ups and downs of WAL. */
const spansMs = [600_000, windowMs];
const parts = 3;

export class DiskTrend {
  #disk = "";
  #points: Point[] = [];

  /** Returns the seconds until writes are refused, or Infinity if the free space doesn't shrink steadily. */
  note({ directory, totalBytes, freeBytes, minFreeBytes }: Disk, atMs: number): number {
    const disk = `${directory} ${totalBytes}`;
    const earlier = disk === this.#disk ? this.#points.filter((point) => atMs - point.atMs <= windowMs) : [];
    this.#disk = disk;
    this.#points = [...earlier, { atMs, freeBytes }];
    const bytesPerMs = Math.max(...spansMs.map((spanMs) => this.#steadyRate(atMs, spanMs)));
    return bytesPerMs > 0 ? Math.max(0, freeBytes - minFreeBytes) / bytesPerMs / 1_000 : Infinity;
  }

  /** The slowest part of the span counts, so that one large file isn't taken for a trend. */
  #steadyRate(nowMs: number, spanMs: number): number {
    const points = this.#points.filter(({ atMs }) => nowMs - atMs <= spanMs);
    if (nowMs - (points[0]?.atMs ?? nowMs) < spanMs / 2) {
      return 0;
    }
    const edge = (part: number): Point | undefined =>
      points[Math.round((part * (points.length - 1)) / parts)];
    const rates = Array.from({ length: parts }, (_, part) => {
      const [from, to] = [edge(part), edge(part + 1)];
      return from && to && to.atMs > from.atMs ? (from.freeBytes - to.freeBytes) / (to.atMs - from.atMs) : 0;
    });
    return Math.min(...rates);
  }
}
