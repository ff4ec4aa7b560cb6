/** Is there room on a disk? */
import { statfs } from "node:fs/promises";
import { dirname } from "node:path";
import { commonErrors } from "./error-codes.ts";
import { codeOf } from "./errors.ts";
import { formatBytes } from "./input/size.ts";
import { sleep } from "./waiting.ts";

/** A segment of WAL. Postgres ends when it needs the next one and there is no room for it. */
const minBytes = 16 * 2 ** 20;

/**
 * The first of these directories whose file system is full for an ordinary user; null: none. Root may use what is
 * reserved for it, but Postgres doesn't run as root. A directory that doesn't exist needs no room.
 */
export async function fullDirectory(directories: readonly string[]): Promise<string | null> {
  for (const directory of directories) {
    try {
      const { bavail, bsize, files, ffree } = await statfs(directory);
      if (bavail * bsize < minBytes || (files > 0 && ffree === 0)) {
        return directory;
      }
    } catch (error) {
      if (codeOf(error) !== "ENOENT") {
        throw error;
      }
    }
  }
  return null;
}

export type DiskRoom = {
  readonly totalBytes: number;
  readonly freeBytes: number;
  /** With less free space than this, the node on this disk refuses writes. */
  readonly minFreeBytes?: number | undefined;
};

/** Of the file system, for an ordinary user. */
export async function diskRoom(directory: string): Promise<DiskRoom> {
  const { blocks, bavail, bsize } = await statfs(directory);
  return { totalBytes: blocks * bsize, freeBytes: bavail * bsize };
}

/** Data that is about to be written to a disk which a running Postgres may need. */
export type PlannedCopy = {
  /** For the message: "the restore test". */
  readonly what: string;
  /** It need not exist yet. */
  readonly directory: string;
  readonly bytes: number;
  /** The cluster can do without it. So it leaves more free, and never makes the operator grow volumes. */
  readonly isOptional?: boolean;
  /** In a pod it begins whatever its size: the operator grows the volume as it fills. */
  readonly growsVolume?: boolean;
  /** For the message, if there is a better way than more space. */
  readonly todo?: string;
};

/** The operator grows all volumes of a shard, for good, when less than this share of one is free. */
export const growBelowShare = 0.2;

const gibibyte = 2 ** 30;
const watchMs = 100;

/** What must stay free while a copy is written. Pure. */
export function reserveBytes(totalBytes: number, isOptional: boolean, isPod: boolean): number {
  if (!isOptional) {
    return Math.max(2 * minBytes, Math.min(0.05 * totalBytes, 2 * gibibyte));
  }
  const aboveMark = (growBelowShare + 0.05) * totalBytes;
  // By default, WAL may grow by 4 GB for the archive, and as much for slots.
  return Math.max(2 * minBytes, isPod ? aboveMark : Math.min(aboveMark, 10 * gibibyte));
}

const inPod = (): boolean => process.env["QUORATE_POD"] !== undefined;

const todoOf = ({ todo }: PlannedCopy): string => todo ?? "Free some space, or enlarge the disk";

/** Why the copy doesn't fit, and what to do; null: it fits. */
export function judgeRoom(copy: PlannedCopy, disk: DiskRoom, isPod = inPod()): string | null {
  const usual = reserveBytes(disk.totalBytes, copy.isOptional === true, isPod);
  const reserve = Math.max(usual, disk.minFreeBytes ?? 0);
  const bytes = isPod && copy.growsVolume === true ? 0 : copy.bytes;
  // Some network file systems report no size.
  if (disk.totalBytes === 0 || disk.freeBytes - bytes >= reserve) {
    return null;
  }
  return (
    `no room for ${copy.what}: it needs ${copy.bytes === 0 ? "space" : formatBytes(copy.bytes)} in ${copy.directory}, and ${formatBytes(reserve)} must stay free, ` +
    `but only ${formatBytes(disk.freeBytes)} are free. ${todoOf(copy)}`
  );
}

/** Of the file system on which `directory` is, or would be made. */
export async function roomAt(directory: string): Promise<DiskRoom> {
  try {
    return await diskRoom(directory);
  } catch (error) {
    if (codeOf(error) !== "ENOENT" || dirname(directory) === directory) {
      throw error;
    }
    return roomAt(dirname(directory));
  }
}

/** `judgeRoom` for a disk of this machine. */
export async function lackOfRoom(copy: PlannedCopy): Promise<string | null> {
  return judgeRoom(copy, await roomAt(copy.directory));
}

/**
 * Runs `work` if the copy fits, and aborts it as soon as less than the reserve is free: sizes are estimates, and others
 * write, too. Throws `no_room` in both cases. The caller removes what `work` has written.
 */
export async function withinRoom<T>(
  copy: PlannedCopy,
  signal: AbortSignal | undefined,
  work: (signal: AbortSignal) => Promise<T>,
  measure: (directory: string) => Promise<DiskRoom> = roomAt,
): Promise<T> {
  const lack = judgeRoom(copy, await measure(copy.directory));
  if (lack !== null) {
    throw commonErrors.error("no_room", lack);
  }
  const [full, ended] = [new AbortController(), new AbortController()];
  const watch = async (): Promise<void> => {
    while (!full.signal.aborted) {
      await sleep(watchMs, ended.signal);
      const disk = await measure(copy.directory).catch(() => undefined);
      if (disk !== undefined && judgeRoom({ ...copy, bytes: 0 }, disk) !== null) {
        const message = `no room for ${copy.what}: it was stopped when only ${formatBytes(disk.freeBytes)} were free in ${copy.directory}. ${todoOf(copy)}`;
        full.abort(commonErrors.error("no_room", message));
      }
    }
  };
  watch().catch(() => undefined);
  try {
    return await work(signal === undefined ? full.signal : AbortSignal.any([signal, full.signal]));
  } catch (error) {
    throw full.signal.aborted ? full.signal.reason : error;
  } finally {
    ended.abort();
  }
}
