/**
 * Chooses the minor release of PostgreSQL: the newest that can be had and built. Only a first build asks the network.
 * What was found and what has failed is noted in the cache.
 */
import { accessSync, constants, existsSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { codeOf, commonErrors, messageOf, readJsonFile } from "@quorate/common";
import { cacheRoot, makeCacheDirectory, noBuildVariable } from "../cache.ts";
import type { Progress } from "../progress.ts";
import { findOffers, isFinal, ofFolder, rankOf, versionsInFolder } from "./offers.ts";
import { type PostgresRelease, versionVariable } from "./release.ts";

/** Of one variant, with the clone's patches. */
export type Builds<Build> = {
  readonly keyOf: (release: PostgresRelease) => string;
  readonly isFinished: (release: PostgresRelease) => boolean;
  /** Finds the build, or makes it. */
  readonly ensure: (release: PostgresRelease) => Promise<Build>;
};

/** Holds what "newest" has turned out to be, so later calls and child processes don't ask again. */
const newestVariable = (major: number): string => `QUORATE_NEWEST_POSTGRES_${major}`;

const notes = (): string => path.join(cacheRoot(), "sources");
const failureNote = (key: string): string => path.join(notes(), `${key}.failed`);
const newestFirst = (a: PostgresRelease, b: PostgresRelease): number => rankOf(b.version) - rankOf(a.version);

/** Of this major, newest first. */
function recall(major: number): PostgresRelease[] {
  const note = new RegExp(String.raw`^(${major}\.\d+|instead-of-${major}\.\d+)\.json$`);
  const names = existsSync(notes()) ? readdirSync(notes()).filter((name) => note.test(name)) : [];
  return names.map((name) => readJsonFile<PostgresRelease>(path.join(notes(), name))).sort(newestFirst);
}

function remember(release: PostgresRelease): PostgresRelease {
  const file = path.join(makeCacheDirectory("sources"), `${release.version}.json`);
  writeFileSync(`${file}.${process.pid}`, JSON.stringify(release), { mode: 0o644 });
  renameSync(`${file}.${process.pid}`, file);
  return release;
}

function mayBuild(): boolean {
  try {
    accessSync(cacheRoot(), constants.W_OK);
  } catch (error) {
    if (codeOf(error) !== "ENOENT") {
      return false;
    }
  }
  return !process.env[noBuildVariable];
}

async function askedFor(
  pinned: PostgresRelease,
  wanted: string,
  find: typeof findOffers,
): Promise<PostgresRelease> {
  const { releases, failures } = await find([pinned.major]);
  const offered = releases.filter(isFinal);
  const found = offered.find(({ version }) => wanted === "newest" || version === wanted);
  if (found === undefined) {
    const versions = offered.map(({ version }) => version).join(", ") || "no release";
    const why = [`found ${versions}`, ...failures].join("; ");
    throw commonErrors.error(
      "no_postgres_source",
      `${versionVariable}=${wanted}: ${why}. Unset it for the pinned release.`,
    );
  }
  if (wanted === "newest") {
    process.env[newestVariable(pinned.major)] = found.version;
  }
  return found.version === pinned.version ? pinned : remember(found);
}

/** Whoever keeps this major's source in QUORATE_SOURCE_DIR wants no download. */
async function newerThan(
  least: PostgresRelease,
  isFinished: boolean,
  progress: Progress,
  find: typeof findOffers,
): Promise<PostgresRelease[]> {
  const { major } = least;
  const isNewer = (version: string): boolean => rankOf(version) > rankOf(least.version);
  const atHand = await versionsInFolder([major]).catch(() => []);
  const found = isFinished ? [] : recall(major);
  if (atHand.some(isNewer)) {
    found.unshift(...(await ofFolder([major])));
  } else if (!isFinished && atHand.length === 0) {
    progress(`looking for a newer release than ${least.version}`);
    const { releases, failures } = await find([major]);
    found.unshift(...releases);
    for (const failure of failures) {
      progress(`no answer from ${failure}`);
    }
  }
  return found
    .filter(
      ({ version }, at) => isNewer(version) && found.findIndex((each) => each.version === version) === at,
    )
    .sort(newestFirst);
}

async function newestThatBuilds<Build>(
  pinned: PostgresRelease,
  builds: Builds<Build>,
  progress: Progress,
  find: typeof findOffers,
): Promise<Build> {
  const hasFailed = (release: PostgresRelease): boolean => existsSync(failureNote(builds.keyOf(release)));
  const known = recall(pinned.major).filter((each) => newestFirst(each, pinned) < 0 && !hasFailed(each));
  const finished = [...known, pinned].find(builds.isFinished);
  const fallback = finished ?? pinned;
  const newer = mayBuild() ? await newerThan(fallback, finished !== undefined, progress, find) : [];
  for (const release of newer.filter((each) => !hasFailed(each))) {
    try {
      return await builds.ensure(remember(release));
    } catch (error) {
      if (codeOf(error) === "build_failed") {
        writeFileSync(failureNote(builds.keyOf(release)), `${messageOf(error)}\n`, { mode: 0o644 });
      } else if (codeOf(error) !== "no_postgres_source") {
        throw error;
      }
      const [why] = messageOf(error).split(/\. |\n/);
      progress(
        `${release.version} is not taken: ${why}. ${versionVariable}=${release.version} tries it again`,
      );
    }
  }
  return builds.ensure(fallback);
}

/** A build of the minor that QUORATE_POSTGRES_VERSION names; else of the newest possible one, the pinned one at least. */
export async function ensureMinor<Build>(
  pinned: PostgresRelease,
  builds: Builds<Build>,
  progress: Progress,
  find = findOffers,
): Promise<Build> {
  const named = process.env[versionVariable] ?? "";
  const wanted = named === "newest" ? (process.env[newestVariable(pinned.major)] ?? named) : named;
  if (wanted !== "newest" && !wanted.startsWith(`${pinned.major}.`)) {
    return newestThatBuilds(pinned, builds, progress, find);
  }
  const release =
    [pinned, ...recall(pinned.major)].find(({ version }) => version === wanted) ??
    (await askedFor(pinned, wanted, find));
  const build = await builds.ensure(release);
  if (mayBuild()) {
    rmSync(failureNote(builds.keyOf(release)), { force: true });
  }
  return build;
}
