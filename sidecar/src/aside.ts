/**
 * Manages the data directories that a repair or an operator has put aside. Such data may be the last copy. So it
 * stays until an operator removes it, or until a later incarnation of this node has been admitted and is put aside
 * itself, because an admitted incarnation has everything that was committed. That is not so across eras, so only an
 * operator removes the data from before an era.
 */
import { constants, existsSync, readdirSync } from "node:fs";
import { access, lstat, opendir, readdir, rename } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { codeOf, syncDirectory } from "@quorate/common";
import type { Aside } from "@quorate/proto";
import { removeData, tablespacesOf } from "./backup/tablespaces.ts";
import type { LifeStore } from "./life-store.ts";

const maxAside = 9;

/** Returns those of data.lost, data.lost.2 and so on that exist. */
export function asideDirectories(data: string): string[] {
  return namesFor(data).filter((directory) => existsSync(directory));
}

/** Returns the directories from before an era, such as data.before-100000, with the newest first. */
export function formerDirectories(data: string): string[] {
  const root = dirname(data);
  return (existsSync(root) ? readdirSync(root) : [])
    .filter((name) => name.startsWith(`${basename(data)}.before-`))
    .sort((a, b) => b.localeCompare(a, "en", { numeric: true }))
    .map((name) => join(root, name));
}

/** Renames the data of an earlier era, and returns its new path. */
export async function keepBefore(data: string, era: number): Promise<string> {
  let free = `${data}.before-${era}`;
  for (let number = 2; existsSync(free); number++) {
    free = `${data}.before-${era}.${number}`;
  }
  await rename(data, free);
  await syncDirectory(dirname(data));
  return free;
}

function namesFor(data: string): string[] {
  return Array.from({ length: maxAside }, (_, i) => `${data}.lost${i === 0 ? "" : `.${i + 1}`}`);
}

export function freeAside(data: string): string {
  const free = namesFor(data).find((each) => !existsSync(each));
  if (free === undefined) {
    throw new Error(
      `${maxAside} data directories have already been put aside: remove those that are no longer needed`,
    );
  }
  return free;
}

/**
 * Returns the directory's new path. Returns null if it was removed instead, because it was a copy that was never
 * admitted, and the data that was put aside before it is worth more.
 */
export async function putAside(directory: string, data: string, lives: LifeStore): Promise<string | null> {
  const there = asideDirectories(data);
  const life = await lives.read(directory).catch(() => "can't be read");
  if (there.length > 0 && typeof life === "object") {
    if (!life.admitted) {
      await removeData(directory, data);
      return null;
    }
    for (const old of there) {
      await removeData(old, data);
    }
  }
  const free = freeAside(data);
  await rename(directory, free);
  await syncDirectory(dirname(data));
  return free;
}

/** Returns a directory in these data directories or their tablespaces whose files this process may not delete. */
export async function findUndeletable(directories: readonly string[]): Promise<string | undefined> {
  const toVisit = [...directories];
  for (const directory of directories) {
    toVisit.push(...(await tablespacesOf(dirname(directory), directory).catch(() => [])));
  }
  for (const directory of toVisit) {
    try {
      await access(directory, constants.W_OK | constants.X_OK);
      const entries = await readdir(directory, { withFileTypes: true });
      toVisit.push(...entries.filter((each) => each.isDirectory()).map(({ name }) => join(directory, name)));
    } catch (error) {
      // Other faults, such as a directory that has vanished, are for the removal to judge.
      if (codeOf(error) === "EACCES") {
        return directory;
      }
    }
  }
  return undefined;
}

export async function listAside(directories: readonly string[], lives: LifeStore): Promise<readonly Aside[]> {
  return await Promise.all(
    directories.map(async (directory) => {
      const life = await lives.read(directory).catch(() => "can't be read");
      const incarnation = typeof life === "object" ? life.incarnation : null;
      return { directory: basename(directory), incarnation, bytes: await sizeOf(directory) };
    }),
  );
}

/** The size of files on disk. Files that vanish or can't be read in the meantime count as empty. */
export async function sizeOf(directory: string): Promise<number> {
  let bytes = 0;
  try {
    for await (const entry of await opendir(directory)) {
      const path = join(directory, entry.name);
      bytes += entry.isDirectory() ? await sizeOf(path) : (await lstat(path)).blocks * 512;
    }
  } catch (error) {
    if (codeOf(error) === undefined) {
      throw error;
    }
  }
  return bytes;
}
