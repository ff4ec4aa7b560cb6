/** PostgreSQL and pgBackRest: the Debian package has them beside the sources. Otherwise they are built or fetched. */

import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import path from "node:path";
import { buildAddon, findOsUser, messageOf, needServers, run } from "@quorate/common";
import { defaultMajor, installedPrograms, programsVariable } from "@quorate/config/majors.ts";
import { orchestratorErrors } from "@quorate/orchestrator/error-codes.ts";
import { cliErrors } from "../error-codes.ts";
import { warn } from "../report.ts";

export function packaged(name: string): string | undefined {
  const file = path.resolve(import.meta.dirname, "../../../..", name);
  return existsSync(file) ? file : undefined;
}

export function isRoot(): boolean {
  return process.getuid?.() === 0;
}

/** Without that user, sidecars would wait for it without end. */
export function checkPostgresUser(): void {
  needServers("running a node");
  const setUp = packaged("scripts/bootstrap.js");
  if (isRoot() && findOsUser("postgres") === undefined && setUp !== undefined) {
    spawnSync(process.execPath, [setUp, "system"], { stdio: ["ignore", 2, 2] });
  }
  if (isRoot() && findOsUser("postgres") === undefined) {
    throw cliErrors.error(
      "no_postgres_user",
      "Postgres can't run as root, and there is no user postgres. Make it, then try again:\n" +
        "  useradd --system --user-group --home-dir /var/lib/postgresql --create-home --shell /bin/bash postgres",
    );
  }
}

let hasAddon: boolean | undefined;

/** Builds the gateway's addon. A gateway that has given up root couldn't. False: it will run without it. */
export function nativeTransport(): boolean {
  if (hasAddon === undefined) {
    const build = buildAddon(packaged("gateway/native") ?? "");
    hasAddon = "file" in build;
    if ("reason" in build) {
      warn(`The gateway will run without its native transport, which can't be built: ${build.reason}`);
    }
  }
  return hasAddon;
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
    needServers(`this command runs programs of PostgreSQL ${major}, so it`);
    const { ensurePostgres } = await import("../../../../scripts/build-postgres.ts");
    const { bin } = await ensurePostgres(wanted === undefined ? {} : { major });
    nativeTransport();
    return bin;
  }
  if (existsSync(path.join(binDir, "postgres"))) {
    nativeTransport();
    return binDir;
  }
  throw orchestratorErrors.error(
    "bad_option",
    `${programsVariable(major)}=${binDir} has no postgres: use the bin directory of patched PostgreSQL, or unset the variable`,
  );
}

export async function majorOfPrograms(binDir: string): Promise<number | undefined> {
  const said = await run(path.join(binDir, "postgres"), ["--version"]).catch(() => undefined);
  return Number(/\(PostgreSQL\) (\d+)/.exec(said?.stdout ?? "")?.[1]) || undefined;
}

/**
 * The installed ones, as for `up`. Those that the cluster names may be gone, or lack newer patches: they serve only where
 * the installation has none. `major`: the backup's, which differs from the cluster's until an upgraded cluster has led.
 */
export async function programsForBackup(binDir: string, major: number | undefined): Promise<string> {
  const own = await majorOfPrograms(binDir);
  const wanted = major ?? own;
  return postgresPrograms(wanted).catch((error: unknown) =>
    own !== undefined && own === wanted ? binDir : Promise.reject(error),
  );
}

/** A section names the pgBackRest of the release that wrote it, which may be gone. */
export async function withInstalledPgbackrest<Section extends { readonly pgbackrest?: string | undefined }>(
  section: Section,
): Promise<Section> {
  const { pgbackrest = "" } = section;
  const isGone = path.isAbsolute(pgbackrest) && !existsSync(pgbackrest);
  return isGone ? { ...section, pgbackrest: await pgbackrestProgram() } : section;
}

export async function pgbackrestProgram(): Promise<string> {
  const own = packaged("pgbackrest/bin/pgbackrest");
  if (own !== undefined) {
    return own;
  }
  needServers("this command runs pgBackRest, so it");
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
