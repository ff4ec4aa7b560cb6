/**
 * Bounded logs of processes that keep their file open in append mode. They may outlive whoever rotates, so the file
 * can't be replaced, and emptying it would lose what is appended at that moment. So its beginning is copied, and then
 * the file system removes only that part. ext4 and XFS cut it off, and others free its space (log-start.ts).
 */
import { type FileHandle, open, rename, rm, stat, truncate } from "node:fs/promises";
import { codeOf, messageOf } from "./errors.ts";
import { noteBytes, startOfLines, writeStart } from "./log-start.ts";
import { run } from "./run.ts";
import { Ticker } from "./ticker.ts";

export type LogBounds = {
  /** A file that is larger becomes `file.1` … `file.<kept>`. */
  readonly maxBytes: number;
  readonly kept: number;
};

export const defaultLogBounds: LogBounds = { maxBytes: 64 * 2 ** 20, kept: 3 };

const lookIntervalMs = 5_000;

const cutTimeoutMs = 60_000;
const pieceBytes = 1 << 20;
const newline = 0x0a;

/**
 * Only whole blocks can be cut off, and never the last one. Returns the last end of a block that is also the end of a
 * line. If the second half of the file has none, a line has to be split between the two files.
 */
async function placeToCut(copy: FileHandle): Promise<number> {
  const { size, blksize } = await copy.stat();
  const last = Math.max(0, Math.floor((size - 1) / blksize) * blksize);
  const step = Math.ceil(pieceBytes / blksize) * blksize;
  const buffer = Buffer.alloc(step);
  for (let end = last; end > size / 2; end -= step) {
    const from = Math.max(0, end - step);
    await copy.read(buffer, 0, end - from, from);
    for (let at = end; at > Math.max(from, size / 2); at -= blksize) {
      if (buffer[at - from - 1] === newline) {
        return at;
      }
    }
  }
  return last;
}

/** Appends what the copy lacks of the log's bytes from `start` to `end`. */
async function copyOn(log: FileHandle, copy: FileHandle, start: number, end: number): Promise<void> {
  const buffer = Buffer.alloc(pieceBytes);
  for (let at = (await copy.stat()).size; start + at < end;) {
    const { bytesRead } = await log.read(buffer, 0, Math.min(pieceBytes, end - start - at), start + at);
    if (bytesRead === 0) {
      return;
    }
    at += (await copy.write(buffer, 0, bytesRead, at)).bytesWritten;
  }
}

/** Returns the end of the last whole line, or of the file if its last piece has none. */
async function endOfLines(copy: FileHandle): Promise<number> {
  const { size } = await copy.stat();
  const from = Math.max(0, size - pieceBytes);
  const { buffer } = await copy.read(Buffer.alloc(size - from), 0, size - from, from);
  return from + (buffer.lastIndexOf(newline) + 1 || buffer.length);
}

const fallocate = (file: string, mode: string, offset: number, length: number): Promise<boolean> =>
  run("fallocate", [mode, "--offset", String(offset), "--length", String(length), "--", file], {
    timeoutMs: cutTimeoutMs,
  }).then(
    () => true,
    () => false,
  );

/** Afterwards the log's lines go on exactly where the copy ends. readLog() relies on that. */
async function moveBeginning(file: string, to: string, maxBytes: number): Promise<void> {
  await using log = await open(file, "r+");
  const [start, { size, mode, blksize }] = [await startOfLines(log), await log.stat()];
  await using copy = await open(to, "w+", mode);
  await copyOn(log, copy, start, size);
  const [blocksEnd, linesEnd] = [await placeToCut(copy), start + (await endOfLines(copy))];
  if (start === 0) {
    await copy.truncate(blocksEnd);
    await copy.sync();
    // A program that has run out of time may have done its work all the same.
    if ((await fallocate(file, "--collapse-range", 0, blocksEnd)) || (await log.stat()).size < size) {
      return;
    }
  }
  // Freeing a part of one block gains nothing.
  if (linesEnd > blksize) {
    await copyOn(log, copy, start, linesEnd);
    await copy.truncate(linesEnd - start);
    await copy.sync();
    await writeStart(log, linesEnd);
    // If this has worked before, the next rotation makes up for a failure.
    if ((await fallocate(file, "--punch-hole", noteBytes, linesEnd - noteBytes)) || start > 0) {
      return;
    }
  }
  // The log must stay bounded even on a file system that can do neither. The writer may be faster than this copy.
  await copyOn(log, copy, start, size + maxBytes);
  await log.truncate(0);
}

async function bytesOfLines(file: string): Promise<number> {
  await using log = await open(file, "r");
  return (await log.stat()).size - (await startOfLines(log));
}

/** Returns true if it was too large. If the disk has no room for the copy, it empties the file and rejects. */
export async function rotateLog(file: string, { maxBytes, kept }: LogBounds): Promise<boolean> {
  // Most looks find a small file, and one call shows that.
  const size = await stat(file)
    .then((found) => (found.size > maxBytes ? bytesOfLines(file) : found.size))
    .catch((error: unknown) => (codeOf(error) === "ENOENT" ? 0 : Promise.reject(error)));
  if (size <= maxBytes) {
    return false;
  }
  if (kept === 0) {
    await truncate(file, 0);
    return true;
  }
  await rm(`${file}.${kept}`, { force: true });
  for (let number = kept - 1; number >= 1; number--) {
    await rename(`${file}.${number}`, `${file}.${number + 1}`).catch((error: unknown) => {
      if (codeOf(error) !== "ENOENT") {
        throw error;
      }
    });
  }
  try {
    await moveBeginning(file, `${file}.1`, maxBytes);
  } catch (error) {
    // The database needs the disk more than its log does.
    await truncate(file, 0);
    await rm(`${file}.1`, { force: true }).catch(() => undefined);
    throw new Error(
      `${size} bytes of ${file} were discarded, because they can't be copied: ${messageOf(error)}`,
    );
  }
  return true;
}

/** Returns the function that ends it. */
export function keepLogsBounded(
  files: () => readonly string[],
  failed: (error: unknown) => void,
  bounds: LogBounds = defaultLogBounds,
): () => void {
  let complained = "";
  const look = async (): Promise<void> => {
    try {
      for (const file of files()) {
        await rotateLog(file, bounds);
      }
      complained = "";
    } catch (error) {
      if (complained !== String(error)) {
        failed(error);
      }
      complained = String(error);
    }
  };
  const ticker = new Ticker(lookIntervalMs, look);
  ticker.start();
  return () => void ticker.stop();
}
