/** Reads the files of tables and indexes while Postgres runs, and finds pages that Postgres would refuse. */
import { existsSync } from "node:fs";
import { type FileHandle, open, readdir } from "node:fs/promises";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { codeOf, sleep } from "@quorate/common";

export const pageBytes = 8192;
/** A relation's files have 1 GB each. */
export const pagesPerFile = 131_072;

/** A relation's file, relative to the data directory. Files of temporary tables have other names. */
export const relationFilePattern =
  /(?:global|base\/\d+|pg_tblspc\/\d+\/PG_\d+_\d+\/\d+)\/\d+(?:_fsm|_vm)?(?:\.\d+)?/;
const wholePattern = new RegExp(`^${relationFilePattern.source}$`);

/** Part of PostgreSQL's format: where each of the 32 sums of a page's checksum begins. */
const seeds = Int32Array.of(
  ...[0x5b1f36e9, 0xb8525960, 0x02ab50aa, 0x1de66d2a, 0x79ff467a, 0x9bb9f8a3, 0x217e7cd2, 0x83e13d2c],
  ...[0xf8d4474f, 0xe39eb970, 0x42c6ae16, 0x993216fa, 0x7b093b5d, 0x98daff3c, 0xf718902a, 0x0b1c9cdb],
  ...[0xe58f764b, 0x187636bc, 0x5d7b3bb1, 0xe73de7de, 0x92bec979, 0xcca6c0b2, 0x304a0979, 0x85aa43d4],
  ...[0x783125bb, 0x6ca8eaa2, 0xe407eac6, 0x4b5cfc3e, 0x9fbf8c76, 0x15ca20be, 0xf2ca9fd3, 0x959bd756],
);
const [checksumAt, upperAt] = [8, 14];
const zeroPage = Buffer.alloc(pageBytes);

const mix = (word: number): number => Math.imul(word, 16_777_619) ^ (word >>> 17);

function checksumOf(page: Buffer, block: number): number {
  const words = new Int32Array(page.buffer, page.byteOffset, pageBytes / 4);
  const sums = seeds.slice();
  for (let at = 0; at < words.length; at++) {
    // The stored checksum counts as zero.
    const word = (words[at] as number) & (at === checksumAt / 4 ? ~0xffff : -1);
    sums[at & 31] = mix((sums[at & 31] as number) ^ word);
  }
  return ((sums.reduce((all, sum) => all ^ mix(mix(sum)), block) >>> 0) % 65_535) + 1;
}

/** `block` counts from the start of the relation, not of the file. A page that was never written is all zeros. */
export function isSoundPage(page: Buffer, block: number): boolean {
  return page.readUInt16LE(upperAt) === 0
    ? page.equals(zeroPage)
    : page.readUInt16LE(checksumAt) === checksumOf(page, block);
}

/** A range of blocks of a relation, including both ends. */
export type Blocks = { readonly first: number; readonly last: number };

const pagesPerRead = 128;
const rereadMs = 50;

const unlessMissing = (error: unknown): undefined => {
  if (codeOf(error) !== "ENOENT" && codeOf(error) !== "ENOTDIR") {
    throw error;
  }
};

/** Returns how many bytes were read, or null if the disk can't read them. */
function readAt(handle: FileHandle, into: Buffer, position: number): Promise<number | null> {
  return handle.read(into, 0, into.length, position).then(
    ({ bytesRead }) => bytesRead,
    (error: unknown) => (codeOf(error) === "EIO" ? null : Promise.reject(error)),
  );
}

/** A read that ends within the page may have stopped before a bad sector: the next one tells. */
async function readPage(handle: FileHandle, position: number): Promise<Buffer | "unreadable" | "absent"> {
  const page = Buffer.alloc(pageBytes);
  for (let filled = 0; filled < pageBytes;) {
    const bytes = await readAt(handle, page.subarray(filled), position + filled);
    if (bytes === null || bytes === 0) {
      return bytes === null ? "unreadable" : "absent";
    }
    filled += bytes;
  }
  return page;
}

/** A read that meets a write may see half of each version, and an error may pass. So a page is bad only if it stays as it is. */
async function staysBad(handle: FileHandle, seen: Buffer | "unreadable", position: number): Promise<boolean> {
  for (let look = 0; look < 2; look++) {
    await sleep(rereadMs);
    if (!isDeepStrictEqual(await readPage(handle, position), seen)) {
      return false;
    }
  }
  return true;
}

/** No other node has the rows of an unlogged table, and a change of the leader empties it. */
const isUnlogged = (path: string): boolean => existsSync(path.replace(/(_fsm|_vm)?(\.\d+)?$/, "_init"));

/**
 * Returns the first bad block in this file, or null if there is none or the file doesn't exist. A block that the disk
 * can't read is bad, and other errors are thrown. `pause` is awaited between reads.
 */
export async function firstBadBlock(
  data: string,
  file: string,
  blocks: Blocks = { first: 0, last: Infinity },
  pause: () => Promise<void> = async () => undefined,
): Promise<number | null> {
  const path = join(data, file);
  const handle = wholePattern.test(file) ? await open(path, "r").catch(unlessMissing) : undefined;
  if (handle === undefined) {
    return null;
  }
  try {
    const base = Number(/\.(\d+)$/.exec(file)?.[1] ?? 0) * pagesPerFile;
    const end = Math.min(Math.floor((await handle.stat()).size / pageBytes), blocks.last - base + 1);
    for (let at = Math.max(0, blocks.first - base); at < end; at += pagesPerRead) {
      const buffer = Buffer.alloc(Math.min(pagesPerRead, end - at) * pageBytes);
      const bytesRead = (await readAt(handle, buffer, at * pageBytes)) ?? 0;
      for (let i = 0; i * pageBytes < buffer.length; i++) {
        const position = (at + i) * pageBytes;
        const page =
          (i + 1) * pageBytes <= bytesRead
            ? buffer.subarray(i * pageBytes, (i + 1) * pageBytes)
            : await readPage(handle, position);
        if (page === "absent") {
          return null;
        }
        const seemsBad = page === "unreadable" || !isSoundPage(page, base + at + i);
        if (seemsBad && (await staysBad(handle, page, position))) {
          return isUnlogged(path) ? null : base + at + i;
        }
      }
      await pause();
    }
    return null;
  } finally {
    await handle.close();
  }
}

/** `file` is relative to the data directory, and `block` counts from the start of the relation. */
export async function isPageBad(data: string, file: string, block: number): Promise<boolean> {
  return (await firstBadBlock(data, file, { first: block, last: block })) !== null;
}

/** Throws if a part of the data isn't there: such a copy is not sound. A database may be dropped meanwhile. */
export async function* relationFiles(data: string): AsyncGenerator<string> {
  const below = async (directory: string): Promise<string[]> =>
    (await readdir(join(data, directory))).map((name) => `${directory}/${name}`);
  const directories = ["global", ...(await below("base"))];
  for (const tablespace of await below("pg_tblspc")) {
    for (const version of (await below(tablespace)).filter((name) => /\/PG_\d+_\d+$/.test(name))) {
      directories.push(...(await below(version)));
    }
  }
  for (const directory of directories) {
    yield* ((await below(directory).catch(unlessMissing)) ?? []).filter((file) => wholePattern.test(file));
  }
}
