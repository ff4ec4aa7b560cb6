/**
 * Where the file system can't cut off a log's beginning, a rotation frees that part's space instead, and it then reads as
 * zeros. A note at the top of the file says where the lines begin.
 */
import type { FileHandle } from "node:fs/promises";

const digits = 16;

/** No line of a log has a zero byte, so none can be taken for the note. */
const noteOf = (start: number): string =>
  `# The lines before byte ${String(start).padStart(digits)} have been moved by a rotation.\n\0`;

export const noteBytes = noteOf(0).length;

export async function writeStart(log: FileHandle, start: number): Promise<void> {
  await log.write(noteOf(start), 0);
}

/** The note is written before the lines vanish, so whatever was read from this offset on before the call is intact. */
export async function startOfLines(log: FileHandle): Promise<number> {
  const { buffer } = await log.read(Buffer.alloc(noteBytes), 0, noteBytes, 0);
  const text = buffer.toString("latin1");
  const start = Number(/\d+/.exec(text)?.[0]);
  return text === noteOf(start) ? start : 0;
}
