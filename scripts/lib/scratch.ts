/**
 * Where `npm test` keeps its servers' files. In memory they cost a tenth less processor time, and a disk that other work
 * stalls fails no test. Tests of power cuts and full disks make their own ext4 file systems, wherever that is.
 */
import { readFileSync, statfsSync } from "node:fs";
import { freemem } from "node:os";

const memory = "/dev/shm";
const neededBytes = 12 * 2 ** 30;

/** Tests run scripts from there. Pure. */
export function suits(mounts: string, freeBytes: number): boolean {
  const options = mounts.split("\n").findLast((line) => line.split(" ")[1] === memory);
  return options !== undefined && !/\b(noexec|ro)\b/.test(options) && freeBytes >= neededBytes;
}

/** Undefined: the usual temporary directory. TMPDIR chooses that. */
export function scratchInMemory(): string | undefined {
  try {
    const { bavail, bsize } = statfsSync(memory);
    const fits = suits(readFileSync("/proc/mounts", "utf8"), Math.min(bavail * bsize, freemem()));
    return fits && process.env["TMPDIR"] === undefined ? memory : undefined;
  } catch {
    return undefined;
  }
}
