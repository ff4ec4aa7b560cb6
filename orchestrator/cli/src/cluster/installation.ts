/** PostgreSQL and pgBackRest: a package has them beside the sources, and a clone builds or fetches them. */

import { existsSync } from "node:fs";
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import { defaultMajor, installedPrograms, programsVariable } from "@quorate/config/majors.ts";
import { orchestratorErrors } from "@quorate/orchestrator/error-codes.ts";
import { cliErrors } from "../error-codes.ts";

export function packaged(name: string): string | undefined {
  const file = path.resolve(import.meta.dirname, "../../../..", name);
  return existsSync(file) ? file : undefined;
}

/** The installed ones, or else a build in the cache. */
export async function postgresPrograms(wanted?: number): Promise<string> {
  const major = wanted ?? defaultMajor;
  const binDir = installedPrograms(major);
  if (binDir === undefined) {
    if (packaged("postgres") !== undefined) {
      throw orchestratorErrors.error(
        "bad_option",
        `this package of Quorate lacks PostgreSQL ${major}: install one that has it (docs/install.md)`,
      );
    }
    const { ensurePostgres } = await import("../../../../scripts/build-postgres.ts");
    return (await ensurePostgres(wanted === undefined ? {} : { major })).bin;
  }
  if (existsSync(path.join(binDir, "postgres"))) {
    return binDir;
  }
  throw orchestratorErrors.error(
    "bad_option",
    `${programsVariable(major)}=${binDir} has no postgres: use the bin directory of patched PostgreSQL, or unset the variable`,
  );
}

/** The cluster's own, if they fit. If an upgraded cluster has never led, its repository doesn't know of the upgrade. */
export async function programsForBackup(binDir: string, major: number | undefined): Promise<string> {
  const { stdout } = await run(path.join(binDir, "postgres"), ["--version"]);
  return major === undefined || stdout.includes(`(PostgreSQL) ${major}`) ? binDir : postgresPrograms(major);
}

export async function pgbackrestProgram(): Promise<string> {
  const own = packaged("pgbackrest/bin/pgbackrest");
  if (own !== undefined) {
    return own;
  }
  const { ensurePgbackrest } = await import("../../../../scripts/pgbackrest.ts");
  try {
    return (await ensurePgbackrest()).command;
  } catch (error) {
    throw cliErrors.error(
      "no_backup_program",
      `backups need pgBackRest: ${messageOf(error)}\nTo start the cluster without backups: quorate up --no-backup`,
    );
  }
}
