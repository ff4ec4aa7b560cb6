/**
 * Tells a disk that this node's own bulk work saturates from one that hangs. On both, a small write can wait for many
 * seconds. But the first completes other writes meanwhile, and the next leader would get the same work.
 */
import { readFileSync } from "node:fs";
import { stat } from "node:fs/promises";
import { diskHangsAfterMs } from "@quorate/consensus/observation.ts";

/** Shorter waits are usual, so the device isn't looked at for them. */
const watchFromMs = 250;
/** A device that completes less than this in `diskHangsAfterMs` is failing. */
const progressBytes = 2 ** 20;
/** No queue is that long. The device may be serving another file system. */
const maxQueuedMs = 60_000;
const findAgainMs = 60_000;

/** The bytes that the kernel has written to this device. Undefined if it is no block device, as with ZFS or NFS. */
function writtenTo(device: bigint): number | undefined {
  const [major, minor] = [(device >> 8n) & 0xfffn, (device & 0xffn) | ((device >> 12n) & 0xffffff00n)];
  try {
    // This file is in memory, so reading it can't hang.
    const fields = readFileSync(`/sys/dev/block/${major}:${minor}/stat`, "latin1").trim().split(/\s+/);
    return 512 * Number(fields[6]);
  } catch {
    return undefined;
  }
}

export class DiskProgress {
  readonly #written: () => number | undefined;
  #device: bigint | undefined;
  #foundAtMs = Number.NEGATIVE_INFINITY;
  /** The device's count when it last made progress. `atMs` is undefined until it has, in the present wait. */
  #mark: { readonly bytes: number; readonly atMs?: number } | undefined;

  constructor(written?: () => number | undefined) {
    this.#written = written ?? (() => (this.#device === undefined ? undefined : writtenTo(this.#device)));
  }

  /** Finds out now and then on which device this path is. Call it while the disk answers. */
  locate(path: string, nowMs = performance.now()): void {
    if (nowMs - this.#foundAtMs >= (this.#device === undefined ? diskHangsAfterMs : findAgainMs)) {
      this.#foundAtMs = nowMs;
      stat(path, { bigint: true }).then(
        ({ dev }) => {
          this.#device = dev;
        },
        () => undefined,
      );
    }
  }

  /** Returns `waitMs`, but no more than is allowed for a working disk while the device makes progress under our load. */
  stuckMs(waitMs: number, isOwnLoad: boolean, nowMs = performance.now()): number {
    const bytes = waitMs < watchFromMs ? undefined : this.#written();
    if (bytes === undefined) {
      this.#mark = undefined;
      return waitMs;
    }
    this.#mark ??= { bytes };
    if (bytes - this.#mark.bytes >= progressBytes) {
      this.#mark = { bytes, atMs: nowMs };
    }
    const { atMs } = this.#mark;
    return atMs === undefined || !isOwnLoad || waitMs > maxQueuedMs
      ? waitMs
      : Math.min(waitMs, Math.max(diskHangsAfterMs, Math.round(nowMs - atMs)));
  }
}
