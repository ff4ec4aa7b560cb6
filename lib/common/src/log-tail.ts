/** Reads what was appended to a log. */
import { constants } from "node:fs";
import { lstat, open } from "node:fs/promises";
import { codeOf } from "./errors.ts";
import { startOfLines } from "./log-start.ts";

/** Complete lines, and where the next read begins. */
export type LogPiece = { readonly lines: string[]; readonly offset: number };

const maxBytes = 2 << 20;

/** If the last copy is older, the log has shrunk because somebody has emptied it by hand. */
const rotatedWithinMs = 300_000;

/** Without an offset, it returns the end of the log. After a rotation, it first returns what is left in the copy. */
export async function readLog(file: string, offset: number | null): Promise<LogPiece> {
  // Most looks find nothing new, and one call shows that.
  const found = await lstat(file).catch(() => undefined);
  if (found?.isFile() === true && found.size === offset) {
    return { lines: [], offset };
  }
  if (found !== undefined && offset !== null && offset > found.size) {
    const copy = await lstat(`${file}.1`).catch(() => undefined);
    if (copy?.isFile() === true && Date.now() - copy.mtimeMs < rotatedWithinMs) {
      if (offset >= copy.size) {
        return readPiece(file, offset - copy.size > found.size ? 0 : offset - copy.size);
      }
      const rest = await readPiece(`${file}.1`, offset);
      const isAtEnd = rest.offset === copy.size || rest.offset === offset;
      return isAtEnd ? { lines: rest.lines, offset: 0 } : rest;
    }
  }
  return readPiece(file, offset !== null && offset > (found?.size ?? 0) ? 0 : offset);
}

/** The lines before `start` are at the end of the copy, unless the reader has missed more than one rotation. */
async function readMoved(file: string, offset: number, start: number): Promise<LogPiece> {
  const size = (await lstat(`${file}.1`).catch(() => undefined))?.size ?? 0;
  const from = Math.max(0, size - (start - offset));
  const rest = await readPiece(`${file}.1`, from);
  return { lines: rest.lines, offset: rest.offset <= from ? start : start - (size - rest.offset) };
}

async function readPiece(file: string, offset: number | null): Promise<LogPiece> {
  const handle = await open(file, constants.O_RDONLY | constants.O_NOFOLLOW).catch((error: unknown) => {
    if (codeOf(error) !== "ENOENT") {
      throw error;
    }
  });
  if (handle === undefined) {
    return { lines: [], offset: 0 };
  }
  try {
    const { size } = await handle.stat();
    const from = offset ?? Math.max(0, size - maxBytes);
    if (from > size) {
      return { lines: [], offset: from }; // It has just been rotated, which the next call will see.
    }
    const { buffer } = await handle.read({
      buffer: Buffer.alloc(Math.min(maxBytes, size - from)),
      position: from,
    });
    const start = await startOfLines(handle);
    if (from < start && start <= (await handle.stat()).size) {
      return await (offset === null ? readPiece(file, start) : readMoved(file, offset, start));
    }
    // A line that is longer than one read comes in parts.
    const end = buffer.lastIndexOf("\n") + 1 || (buffer.length === maxBytes ? maxBytes : 0);
    const lines = buffer.toString("utf8", 0, end).split("\n");
    return { lines: lines.filter((line) => line !== ""), offset: from + end };
  } finally {
    await handle.close();
  }
}
