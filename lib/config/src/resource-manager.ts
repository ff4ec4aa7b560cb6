/**
 * The id of Quorate's WAL resource manager. It is in a cluster's WAL for good, so it is kept in the data directory, and
 * goes with every copy of that (extension/src/quorum/rmgr_id.c).
 */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { z } from "zod";

/** PostgreSQL's RM_EXPERIMENTAL_ID. Data without the file has it. */
export const defaultResourceManagerId = 128;
export const resourceManagerIdSchema = z.int().min(128).max(255);
export const resourceManagerFile = "quorate_resource_manager";

/** Undefined: none was chosen, or there is no data. */
export function resourceManagerIn(dataDirectory: string): number | undefined {
  const file = path.join(dataDirectory, resourceManagerFile);
  return existsSync(file) ? Number(readFileSync(file, "utf8")) : undefined;
}

/** For data that is founded beside this data, such as a twin's. Older releases refuse the key, so it is not always there. */
export function resourceManagerLike(dataDirectory: string): { resourceManagerId?: number } {
  const id = resourceManagerIn(dataDirectory);
  return id === undefined ? {} : { resourceManagerId: id };
}
