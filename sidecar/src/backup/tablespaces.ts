/**
 * Where the tablespaces of restored or copied data go: always into a directory of their own. Data that was put aside,
 * or whose volume isn't mounted now, may have its tablespaces in an older one, to which replay may add others.
 */
import { existsSync } from "node:fs";
import { readdir, readlink, rm, rmdir } from "node:fs/promises";
import { basename, dirname, join, resolve } from "node:path";
import { codeOf } from "@quorate/common";

const maxDirectories = 20;

export function newTablespaces(root: string): string {
  const free = Array.from({ length: maxDirectories }, (_, i) => `tablespaces${i === 0 ? "" : `.${i + 1}`}`)
    .map((name) => join(root, name))
    .find((place) => !existsSync(place));
  if (free === undefined) {
    throw new Error(
      `${root} has ${maxDirectories} directories tablespaces.N: remove those that no data needs`,
    );
  }
  return free;
}

const isInPlace = (tablespace: string): boolean =>
  /^tablespaces(\.\d+)?$/.test(basename(dirname(tablespace)));

/** The directories of this data's tablespaces, if they are in such a place. */
export async function tablespacesOf(root: string, data: string): Promise<string[]> {
  const links = join(data, "pg_tblspc");
  const names = await readdir(links).catch((error: unknown) =>
    /^ENO(ENT|TDIR)$/.test(codeOf(error) ?? "") ? [] : Promise.reject(error),
  );
  const targets = await Promise.all(names.map((name) => readlink(join(links, name)).catch(() => "")));
  return targets.filter((target) => isInPlace(target) && dirname(dirname(target)) === root);
}

/** Removes a data directory beside `data`, with those tablespaces that no other one uses. */
export async function removeData(directory: string, data: string): Promise<void> {
  const root = dirname(data);
  const own = await tablespacesOf(root, directory).catch(() => []);
  const others = (await readdir(root))
    .filter((name) => name.startsWith(basename(data)))
    .map((name) => join(root, name))
    .filter((each) => each !== directory);
  const isKnown = directory === data || existsSync(join(data, "PG_VERSION"));
  const inUse = await Promise.all(others.map((each) => tablespacesOf(root, each).catch(() => own)));
  await rm(directory, { recursive: true, force: true });
  // If the node has no data now, it is unknown which ones it uses.
  for (const tablespace of isKnown ? own.filter((each) => !inUse.flat().includes(each)) : []) {
    await rm(tablespace, { recursive: true, force: true });
    await rm(`${tablespace}.moved`, { force: true });
    // Replay may be about to use the first place.
    if (basename(dirname(tablespace)) !== "tablespaces") {
      await rmdir(dirname(tablespace)).catch(() => undefined);
    }
  }
}

/** Tells whether a node has chosen this directory, and not the user. A copy must not use the same path then. */
export function isNodesChoice(tablespace: string, root: string): boolean {
  const isBeside = resolve(tablespace, "../../..") === dirname(root);
  return isInPlace(tablespace) && (isBeside || /^pg_\d+/.test(basename(tablespace)));
}
