/**
 * Space and inodes that a node holds back. It gives them up when its disk is full, so that Postgres can start, a leader
 * can be elected, and a table can be dropped.
 */
import { mkdir, readdir, rm, stat, statfs, writeFile } from "node:fs/promises";
import path from "node:path";
import { codeOf, run } from "@quorate/common";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { neighboursOf } from "../tuning/neighbours.ts";
import { reserveStep, type Space } from "./limits.ts";

const reservedInodes = 64;
/** Small files that stay when the rest is released, because Postgres would use their space, too. */
const lastFiles = { count: 8, bytes: 256 * 1024 };
const tmpfsType = 0x01021994;

export async function spaceAt(directory: string): Promise<Space & { readonly isInMemory: boolean }> {
  const { blocks, bavail, bsize, files, ffree, type } = await statfs(directory);
  return {
    totalBytes: blocks * bsize,
    freeBytes: bavail * bsize,
    // Some file systems report 2^64 for "no limit".
    totalInodes: Math.min(files, Number.MAX_SAFE_INTEGER),
    freeInodes: Math.min(ffree, Number.MAX_SAFE_INTEGER),
    isInMemory: type === tmpfsType,
  };
}

export type Reserve = {
  readonly directory: string;
  /** How many nodes have one on this machine. */
  readonly nodes: number;
};

/** The hundreds of nodes on a fleet's host share one reserve. Each of them may take or release it. */
export function reserveOf(config: SidecarConfig): Reserve {
  const { isTenant, nodes } = neighboursOf(config, []);
  const root = config.isTwin === true ? path.dirname(config.dir) : config.dir;
  return isTenant
    ? { directory: path.resolve(root, "../../reserve"), nodes: 1 }
    : { directory: path.join(root, "reserve"), nodes };
}

/** The large file is only allocated, so this takes no time. */
export async function takeReserve({ directory }: Reserve, bytes: number): Promise<void> {
  const file = path.join(directory, "space");
  if (((await stat(file).catch(() => undefined))?.size ?? 0) >= bytes) {
    return;
  }
  // The parent directories aren't made, because the node may just have been removed.
  await mkdir(directory).catch((error: unknown) => codeOf(error) === "EEXIST" || Promise.reject(error));
  for (let each = 0; each < reservedInodes; each++) {
    await writeFile(path.join(directory, `inode-${each}`), "");
  }
  for (let each = 0; each < lastFiles.count; each++) {
    await writeFile(path.join(directory, `last-${each}`), Buffer.alloc(lastFiles.bytes));
  }
  await run("fallocate", ["--posix", "--length", String(bytes), file], { timeoutMs: 60_000 });
}

async function removeFiles({ directory }: Reserve, pick: (names: string[]) => string[]): Promise<boolean> {
  const names = pick(await readdir(directory).catch(() => []));
  await Promise.all(names.map((name) => rm(path.join(directory, name), { force: true })));
  return names.length > 0;
}

const isLast = (name: string): boolean => name.startsWith("last-");

/** Returns true if there was a reserve. */
export function releaseReserve(reserve: Reserve): Promise<boolean> {
  return removeFiles(reserve, (names) => names.filter((name) => !isLast(name)));
}

/** Frees space for one write of the sidecar's own state. Returns false if nothing is left to free. */
export function releaseLastFile(config: SidecarConfig): Promise<boolean> {
  return removeFiles(reserveOf(config), (names) => names.filter(isLast).slice(0, 1));
}

/** A sidecar that starts on a full disk couldn't even write its pid file. */
export async function releaseIfFull(config: SidecarConfig): Promise<void> {
  const space = await spaceAt(config.dir).catch(() => undefined);
  if (space !== undefined && reserveStep(space, 0) === "release") {
    await releaseReserve(reserveOf(config)).catch(() => undefined);
  }
}
