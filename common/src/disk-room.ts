/** Is there room on a disk? */
import { statfs } from "node:fs/promises";
import { codeOf } from "./errors.ts";

/** A segment of WAL. Postgres ends when it needs the next one and there is no room for it. */
const leastBytes = 16 * 2 ** 20;

/**
 * The first of these directories whose file system is full for an ordinary user; null: none. Root may use what is
 * reserved for it, but Postgres doesn't run as root. A directory that doesn't exist needs no room.
 */
export async function fullDirectory(directories: readonly string[]): Promise<string | null> {
  for (const directory of directories) {
    try {
      const { bavail, bsize, files, ffree } = await statfs(directory);
      if (bavail * bsize < leastBytes || (files > 0 && ffree === 0)) {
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

/** Of the file system, for an ordinary user. */
export async function diskRoom(directory: string): Promise<{ totalBytes: number; freeBytes: number }> {
  const { blocks, bavail, bsize } = await statfs(directory);
  return { totalBytes: blocks * bsize, freeBytes: bavail * bsize };
}
