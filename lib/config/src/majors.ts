/** The major versions of PostgreSQL that a node can run, and where a machine has their programs (docs/install.md). */
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { nodePaths } from "./node-paths.ts";

export const majors: readonly number[] = [17, 18];
/** Of a new cluster or fleet: the newest whose pinned release has all published security fixes. */
export const defaultMajor = 17;
/** The first that Quorate ran on. Files and variables that name no major version mean this one. */
export const unnamedMajor = 18;

export const programsVariable = (major: number): string =>
  major === unnamedMajor ? "QUORATE_BIN_DIR" : `QUORATE_BIN_DIR_${major}`;

/** The bin directory that the variable names, or else the package's. A clone has none: it builds them. */
export function installedPrograms(major: number): string | undefined {
  const packaged = path.resolve(import.meta.dirname, `../../../postgres-${major}/bin`);
  const given = process.env[programsVariable(major)];
  if (given) {
    return path.resolve(given);
  }
  return existsSync(packaged) ? packaged : undefined;
}

/** Undefined: the node in this directory has no data. */
export function majorOfNode(dir: string): number | undefined {
  const file = path.join(nodePaths(dir).data, "PG_VERSION");
  return existsSync(file) ? Number(readFileSync(file, "utf8")) : undefined;
}
