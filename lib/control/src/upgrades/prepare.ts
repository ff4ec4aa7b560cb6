/** Gets this machine ready for the installed release: quorate prepare, and the start of a node that is older. */
import { existsSync, globSync, statSync } from "node:fs";
import path from "node:path";
import { formats, messageOf, postgresUser, readToEdit, writeAsOwnerOf } from "@quorate/common";
import { readableProgram } from "@quorate/common/drop-root.ts";
import { whyNotOpened } from "@quorate/common/postgres/newer-minor.ts";
import { waysOfCluster, whyNotBeside } from "@quorate/common/upgrade-window.ts";
import { cachedBuild, findInstalledBuild } from "@quorate/config/builds.ts";
import { majors } from "@quorate/config/majors.ts";
import { cacheRoot } from "@quorate/config/programs/cache.ts";
import { versionVariable } from "@quorate/config/programs/postgres/release.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { nodesNamedIn, releasesOf, whyNotRunningPostgres } from "@quorate/proto/peer-releases.ts";
import { cliErrors } from "../error-codes.ts";
import { say, warn } from "../report.ts";
import {
  checkPostgresUser,
  nativeTransport,
  packaged,
  pgbackrestProgram,
  postgresPrograms,
  versionOfPrograms,
  withInstalledPgbackrest,
} from "./installation.ts";

/** Returns PostgreSQL's bin directory. */
export async function prepareMachine(major: number | undefined): Promise<string> {
  checkPostgresUser();
  const binDir = await postgresPrograms(major);
  const user = postgresUser();
  if (user !== undefined) {
    readableProgram(user); // running nodes may start again from a copy of the installation
  }
  return binDir;
}

/** An earlier release has built these, so this machine's nodes may run them. */
function majorsInCache(): number[] {
  const isBuilt = (major: number): boolean =>
    globSync(`postgres/${major}.*-release-*/ext-*/bin`, { cwd: cacheRoot() }).length > 0;
  return process.env[versionVariable] ? [] : majors.filter(isBuilt);
}

export async function prepare(major: number | undefined) {
  const [first, ...others] = major === undefined ? majorsInCache() : [major];
  let binDir = "";
  for (const each of [first, ...others]) {
    binDir = await prepareMachine(each);
    say(`PostgreSQL is ready in ${binDir}`);
  }
  const pgbackrest = await pgbackrestProgram();
  return { binDir, pgbackrest, nativeTransport: nativeTransport() };
}

type Written = { postgres?: { binDir?: string }; backup?: { pgbackrest?: string } };

/** A release archive may have been moved, or a newer one unpacked beside it. A node runs the one that starts it. */
async function programsOfThisArchive(binDir: string): Promise<string> {
  const [, root, major] = /^(.*)\/postgres-(\d+)\/bin$/.exec(binDir) ?? [];
  const isOfArchive =
    root !== undefined && (!existsSync(binDir) || existsSync(path.join(root, "release.json")));
  return isOfArchive && packaged(`postgres-${major}`) !== undefined
    ? postgresPrograms(Number(major))
    : binDir;
}

/** If the new programs can't be had, the node starts with those that it has. */
async function programsFor(binDir: string): Promise<string> {
  const build = cachedBuild(binDir);
  if (build === undefined) {
    return programsOfThisArchive(binDir);
  }
  try {
    const next = (await findInstalledBuild(build)) ?? (await postgresPrograms(build.major));
    const [has, gets] = next === binDir ? [] : await Promise.all([binDir, next].map(versionOfPrograms));
    const harm = has && gets && whyNotOpened(has, gets);
    if (harm) {
      throw new Error(harm);
    }
    return next;
  } catch (error) {
    if (!existsSync(binDir)) {
      throw error;
    }
    warn(`The node keeps the PostgreSQL of an earlier release: ${messageOf(error)}`);
    return binDir;
  }
}

/** Before a node starts: its configuration gets the programs of this release, as `up` does for a local cluster. */
export async function followInstallation(configFile: string): Promise<void> {
  const written = readToEdit<Written>(formats.sidecarConfig, configFile);
  const { postgres, backup } = written;
  if (typeof postgres?.binDir !== "string") {
    return; // the sidecar says what is wrong
  }
  nativeTransport();
  const next = {
    ...written,
    postgres: { ...postgres, binDir: await programsFor(postgres.binDir) },
    ...(backup && { backup: await withInstalledPgbackrest(backup).catch(() => backup) }),
  };
  if (JSON.stringify(next) !== JSON.stringify(written)) {
    // The sidecar would refuse, too, but then the earlier release could no longer start with this file.
    const nodes = nodesNamedIn(configFile);
    const refusal =
      whyNotBeside(await releasesOf(nodes), waysOfCluster) ??
      (nodes.length === 0 ? undefined : await whyNotRunningPostgres(loadSidecarConfig(configFile)));
    if (refusal !== undefined) {
      throw cliErrors.error("refused", refusal);
    }
    const text = `${JSON.stringify(next, undefined, 2)}\n`;
    writeAsOwnerOf(path.dirname(configFile), configFile, text, statSync(configFile).mode & 0o777);
  }
}
