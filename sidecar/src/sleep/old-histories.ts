/**
 * Each wake leaves a history file with a line for every earlier timeline, and Postgres never removes one. It reads only
 * those of timelines of which it has WAL.
 */
import { readdir, rm } from "node:fs/promises";
import path from "node:path";
import { timelineOf } from "@quorate/backup/wal-archive.ts";

/** A segment may begin with the records of earlier timelines, whose own files a copied node never had. */
const spareFiles = 8;

/** `names` are the entries of pg_wal and of its archive_status. */
export function oldHistories(names: readonly string[]): string[] {
  const sorted = names.toSorted();
  const oldestSegment = sorted.find((name) => /^[0-9A-F]{24}$/.test(name));
  const oldest = oldestSegment === undefined ? 0 : timelineOf(oldestSegment);
  const all = new Set(names);
  return sorted
    .filter((name) => /^[0-9A-F]{8}\.history$/.test(name) && timelineOf(name) < oldest)
    .slice(0, -spareFiles)
    .filter((name) => !all.has(`${name}.ready`));
}

/** Postgres may run meanwhile. */
export async function removeOldHistories(dataDirectory: string): Promise<void> {
  const wal = path.join(dataDirectory, "pg_wal");
  const status = path.join(wal, "archive_status");
  for (const name of oldHistories([...(await readdir(wal)), ...(await readdir(status))])) {
    await rm(path.join(status, `${name}.done`), { force: true });
    await rm(path.join(wal, name), { force: true });
  }
}
