/** Reads what was appended to a log. */
import { constants } from "node:fs";
import { lstat, open } from "node:fs/promises";
import { codeOf } from "./errors.ts";

/** Complete lines, and where the next read begins. */
export type LogPiece = { readonly lines: string[]; readonly offset: number };

const maxBytes = 2 << 20;

/** Without an offset: the end of the log. A log that was rotated is read from its beginning. */
export async function readLog(file: string, offset: number | null): Promise<LogPiece> {
  // Most looks find nothing new, and one call shows that.
  const found = await lstat(file).catch(() => undefined);
  if (found?.isFile() === true && found.size === offset) {
    return { lines: [], offset };
  }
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
    const wanted = offset ?? Math.max(0, size - maxBytes);
    const from = wanted > size ? 0 : wanted;
    const { buffer } = await handle.read({
      buffer: Buffer.alloc(Math.min(maxBytes, size - from)),
      position: from,
    });
    // A line that is longer than one read comes in parts.
    const end = buffer.lastIndexOf("\n") + 1 || (buffer.length === maxBytes ? maxBytes : 0);
    const lines = buffer.toString("utf8", 0, end).split("\n");
    return { lines: lines.filter((line) => line !== ""), offset: from + end };
  } finally {
    await handle.close();
  }
}
