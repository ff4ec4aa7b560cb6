/**
 * PostgreSQL and pgBackRest. The Debian package and an unpacked release archive have them beside the sources. A clone or
 * an npm package takes them from a release archive if it was given one, and otherwise builds or fetches them.
 */

import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import path from "node:path";
import { buildAddon, findOsUser, messageOf, needServers } from "@quorate/common";
import { readableProgram } from "@quorate/common/drop-root.ts";
import { versionOfPrograms } from "@quorate/common/postgres/newer-minor.ts";
import { installedPrograms, programsVariable } from "@quorate/config/majors.ts";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import { chosenMajor } from "@quorate/config/programs/postgres/release.ts";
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

const archiveCache = () => import("@quorate/config/programs/release/archive-cache.ts");
let givenArchive: Promise<void> | undefined;

async function installArchive(location: string): Promise<void> {
  const { manifest, origin } = await (await archiveCache()).installArchive(location);
  if (!manifest.verified) {
    warn(`${origin} is marked as unverified: it was made without a complete run of Quorate's tests.`);
  }
}

/** For --release-archive, which takes the place of the variable. */
export async function useReleaseArchive(location: string): Promise<void> {
  needServers("running a node");
  if (packaged("postgres") !== undefined) {
    throw orchestratorErrors.error(
      "bad_option",
      "this installation of Quorate already contains its programs: leave out --release-archive",
    );
  }
  givenArchive = installArchive(location);
  await givenArchive;
}

/** The cache's archives, after the one that the variable names has been added to them. */
async function archives() {
  const location = process.env["QUORATE_RELEASE_ARCHIVE"];
  if (location) {
    // A program that keeps running tries again after a failure.
    givenArchive ??= installArchive(location).catch((error: unknown) => {
      givenArchive = undefined;
      throw error;
    });
    await givenArchive;
  }
  return archiveCache();
}

/** Root may have unpacked an archive where the user postgres can't read it. Nodes then run from a copy in the cache. */
function forNodes(file: string): string {
  const user = isRoot() && packaged("postgres") !== undefined ? findOsUser("postgres") : undefined;
  return user === undefined ? file : readableProgram(user)(file);
}

async function cachedPrograms(major: number): Promise<string> {
  const archived = (await archives()).archivedPostgres(major);
  if (archived !== undefined) {
    return path.join(archived, "bin");
  }
  const { ensurePostgres } = await import("@quorate/config/programs/postgres/ensure.ts");
  return (await ensurePostgres({ major })).bin;
}

/** The installed ones, or else those in the cache. */
export async function postgresPrograms(major = chosenMajor()): Promise<string> {
  const binDir = installedPrograms(major);
  if (binDir === undefined) {
    if (packaged("postgres") !== undefined) {
      throw orchestratorErrors.error(
        "bad_option",
        `this package of Quorate lacks PostgreSQL ${major}: install one that has it (docs/install.md)`,
      );
    }
    needServers(`this command runs programs of PostgreSQL ${major}, so it`);
    const bin = await cachedPrograms(major);
    nativeTransport();
    return bin;
  }
  if (existsSync(path.join(binDir, "postgres"))) {
    nativeTransport();
    return forNodes(binDir);
  }
  throw orchestratorErrors.error(
    "bad_option",
    `${programsVariable(major)}=${binDir} has no postgres: use the bin directory of patched PostgreSQL, or unset the variable`,
  );
}

export { versionOfPrograms };

export async function majorOfPrograms(binDir: string): Promise<number | undefined> {
  return Number.parseInt((await versionOfPrograms(binDir)) ?? "", 10) || undefined;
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

/**
 * A section names the pgBackRest of the release that wrote it, which may be gone. If it is that of another unpacked
 * archive, it will be gone as soon as the user tidies up.
 */
export async function withInstalledPgbackrest<Section extends { readonly pgbackrest?: string | undefined }>(
  section: Section,
): Promise<Section> {
  const { pgbackrest = "" } = section;
  const isOfArchive =
    packaged("pgbackrest") !== undefined && existsSync(path.resolve(pgbackrest, "../../../release.json"));
  const isOutdated = path.isAbsolute(pgbackrest) && (isOfArchive || !existsSync(pgbackrest));
  return isOutdated ? { ...section, pgbackrest: await pgbackrestProgram() } : section;
}

export async function pgbackrestProgram(): Promise<string> {
  const own = packaged("pgbackrest/bin/pgbackrest");
  if (own !== undefined) {
    return forNodes(own);
  }
  needServers("this command runs pgBackRest, so it");
  const archive = (await archives()).cachedArchive();
  if (archive !== undefined) {
    return path.join(archive.directory, "pgbackrest/bin/pgbackrest");
  }
  const { ensurePgbackrest } = await import("@quorate/config/programs/pgbackrest.ts");
  try {
    return (await ensurePgbackrest()).command;
  } catch (error) {
    throw cliErrors.error(
      "no_backup_program",
      `backups need pgBackRest: ${messageOf(error)}\nTo start the cluster without backups: quorate up --no-backup`,
    );
  }
}
