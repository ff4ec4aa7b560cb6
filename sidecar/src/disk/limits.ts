/** How much of a disk must stay free, and what happens as it fills (docs/production.md). Pure. */
import { parseSize } from "@quorate/common";
import type { Setting, Settings } from "@quorate/config/postgres-settings.ts";
import type { DiskLevel } from "@quorate/proto";

const MB = 2 ** 20;
const GB = 2 ** 30;

/** extension/src/clients/disk_room.c refuses growth below it. */
export const minFreeSetting = "quorate_disk.min_free";

/**
 * These are the figures for a user other than root. A total of 0 means that the file system doesn't count that
 * resource.
 */
export type Space = {
  readonly totalBytes: number;
  readonly freeBytes: number;
  readonly totalInodes: number;
  readonly freeInodes: number;
};

const within = (min: number, value: number, max: number): number => Math.max(min, Math.min(value, max));
const wholeMegabytes = (bytes: number): number => Math.floor(bytes / MB) * MB;

/**
 * Making room takes a few segments of WAL, however large the disk is, and a large disk that is shared with other
 * things may be 99 % full for years. The smallest volumes must reach the mark at which the operator grows them.
 */
export function defaultMinFreeBytes(totalBytes: number): number {
  return wholeMegabytes(within(Math.min(64 * MB, totalBytes / 8), totalBytes / 16, GB));
}

/** Parses a setting whose default unit is the megabyte. */
export function bytesOfSetting(value: Setting | undefined): number | undefined {
  const text = String(value).trim();
  return /^\d+$/.test(text) ? Number(text) * MB : parseSize(text);
}

/** This must be the same formula as in the extension. */
export const minFreeInodes = ({ totalInodes }: Pick<Space, "totalInodes">): number =>
  Math.min(Math.floor(totalInodes / 8), 1_000);

export function levelOf(space: Space, minFreeBytes: number): DiskLevel {
  const { totalBytes, freeBytes, totalInodes, freeInodes } = space;
  const isBelow = (bytes: number, inodes: number): boolean =>
    totalBytes > 0 && (freeBytes < bytes || freeInodes < inodes);
  const inodes = minFreeBytes === 0 ? 0 : minFreeInodes(space);
  if (isBelow(minFreeBytes, inodes)) {
    return "short";
  }
  if (isBelow(2 * minFreeBytes, 2 * inodes)) {
    return "scarce";
  }
  const warningBytes = within(3 * minFreeBytes, 0.15 * totalBytes, 100 * GB);
  return isBelow(warningBytes, within(3 * inodes, 0.1 * totalInodes, 1_000_000)) ? "low" : "ok";
}

/**
 * WAL is given up before writes are refused. That frees space, so the limit ends only at twice the threshold, or it
 * would flap.
 */
export function limitsWal({ totalBytes, freeBytes }: Space, minFreeBytes: number, didSo: boolean): boolean {
  return totalBytes > 0 && freeBytes < (didSo ? 4 : 2) * minFreeBytes;
}

/**
 * Returns how much WAL to keep for members that lag by so many bytes. A lag of null is unknown, and one above
 * `usualBytes` is beyond help. The result is rounded up generously, because a lag may grow, and each change needs a
 * reload.
 */
export function walForMembers(lags: readonly (number | null)[], usualBytes: number): number {
  const lagBytes = Math.max(0, ...lags.map((lag) => lag ?? usualBytes).filter((lag) => lag <= usualBytes));
  return lagBytes <= 4 * MB ? 0 : Math.min(2 ** Math.ceil(Math.log2(lagBytes + 16 * MB)), usualBytes);
}

/** A nearly full node keeps this much WAL in any case. */
const leastWalKeepBytes = (totalBytes: number): number =>
  Math.max(16 * MB, defaultMinFreeBytes(totalBytes) / 4);

/**
 * Returns 0 for a need that is met anyway. Each change of the result costs a reload and a checkpoint, after which whole
 * pages go into the WAL again, so a lag that comes and goes under load must not change it.
 */
export const extraWal = (neededBytes: number, totalBytes: number): number =>
  neededBytes > leastWalKeepBytes(totalBytes) ? neededBytes : 0;

/**
 * Those of the settings that keep more WAL than a nearly full disk can afford, with their lower values. `neededBytes`
 * of WAL are kept regardless.
 */
export function lessWal(settings: Settings, totalBytes: number, neededBytes = 0): Settings {
  const margin = defaultMinFreeBytes(totalBytes);
  const ceilings = {
    wal_keep_size: Math.max(leastWalKeepBytes(totalBytes), neededBytes),
    max_wal_size: Math.max(32 * MB, margin / 2),
    min_wal_size: 32 * MB,
  };
  const lowered = Object.entries(ceilings).filter(
    ([name, bytes]) => (bytesOfSetting(settings[name]) ?? Number.POSITIVE_INFINITY) > bytes,
  );
  return Object.fromEntries(lowered.map(([name, bytes]) => [name, `${Math.floor(bytes / MB)}MB`]));
}

/** This many `nodes` each have a reserve on the disk. */
export function reserveBytesOf(totalBytes: number, nodes: number, isInMemory: boolean): number {
  // A large file system in memory is a shared place for scratch data, where a reserve would take everybody's memory.
  if (isInMemory && totalBytes > 2 * GB) {
    return 0;
  }
  const all = Math.min(defaultMinFreeBytes(totalBytes), 256 * MB);
  return wholeMegabytes(Math.max(Math.min(all, 32 * MB), all / nodes));
}

/** The reserve is for a disk that has filled although writes were refused: by other programs, slots or the archive. */
export function reserveStep(space: Space, reserveBytes: number): "take" | "release" | "leave" {
  const { totalBytes, freeBytes, freeInodes } = space;
  const [margin, inodes] = [defaultMinFreeBytes(totalBytes), minFreeInodes(space)];
  if (totalBytes === 0) {
    return "leave";
  }
  if (freeBytes < Math.min(margin / 2, 64 * MB) || freeInodes < inodes / 16) {
    return "release";
  }
  return reserveBytes > 0 && freeBytes >= 3 * margin + reserveBytes && freeInodes >= 3 * inodes
    ? "take"
    : "leave";
}

/** A checkpoint writes a few small files before it removes any, and Postgres ends with a PANIC if it can't. */
export const canCheckpoint = ({ totalBytes, freeBytes, totalInodes, freeInodes }: Space): boolean =>
  (totalBytes === 0 || freeBytes >= MB / 4) && (totalInodes === 0 || freeInodes >= 8);
