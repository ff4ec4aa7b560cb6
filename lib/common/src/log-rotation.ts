/**
 * Bounded logs of processes that keep their file open in append mode. They may outlive whoever rotates, so the file
 * can't be replaced. Its beginning is copied, and then the file system cuts that part off in one step, which loses
 * nothing that is appended meanwhile. ext4 and XFS can do that. Elsewhere the file is emptied after the copy.
 */
import { copyFile, type FileHandle, open, rename, rm, stat, truncate } from "node:fs/promises";
import { codeOf, messageOf } from "./errors.ts";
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

/** Appends what the copy lacks. It stops after `maxBytes`, because the writer may be faster. */
async function catchUp(log: FileHandle, copy: FileHandle, maxBytes: number): Promise<void> {
  const { size } = await copy.stat();
  const buffer = Buffer.alloc(pieceBytes);
  for (let at = size; at < size + maxBytes; ) {
    const { bytesRead } = await log.read(buffer, 0, pieceBytes, at);
    if (bytesRead === 0) {
      return;
    }
    at += (await copy.write(buffer, 0, bytesRead, at)).bytesWritten;
  }
}

/** Afterwards the file goes on exactly where the copy ends. readLog() relies on that. */
async function moveBeginning(file: string, to: string, maxBytes: number): Promise<void> {
  await copyFile(file, to);
  const copy = await open(to, "r+");
  try {
    const [length, { size }] = [await placeToCut(copy), await copy.stat()];
    await copy.truncate(length);
    await copy.sync();
    const cut = ["--collapse-range", "--offset", "0", "--length", String(length), "--", file];
    const isCut = await run("fallocate", cut, { timeoutMs: cutTimeoutMs }).then(
      () => true,
      // A program that has run out of time may have done its work all the same.
      async () => (await stat(file)).size < size,
    );
    if (!isCut) {
      const log = await open(file, "r+");
      await catchUp(log, copy, size + maxBytes)
        .then(() => log.truncate(0))
        .finally(() => log.close());
    }
  } finally {
    await copy.close();
  }
}

/** Returns true if it was too large. If the disk has no room for the copy, it empties the file and rejects. */
export async function rotateLog(file: string, { maxBytes, kept }: LogBounds): Promise<boolean> {
  const size = await stat(file).then(
    (found) => found.size,
    (error: unknown) => {
      if (codeOf(error) === "ENOENT") {
        return 0;
      }
      throw error;
    },
  );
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
