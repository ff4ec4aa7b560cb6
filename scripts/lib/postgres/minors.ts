/**
 * Chooses the minor release of PostgreSQL. The checksum of any but the pinned one comes from the distribution's list
 * of sources, whose signature apt has verified. A choice is kept in the cache, so later builds need no network.
 */
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import path from "node:path";
import { commonErrors, messageOf } from "@quorate/common";
import { withPrivateApt } from "../apt.ts";
import { makeCacheDirectory } from "../cache.ts";
import type { Progress } from "../progress.ts";
import { type PostgresRelease, tarballName, versionVariable } from "./release.ts";
import { debianSuites, ensureSource } from "./source.ts";

/** Holds what "newest" has turned out to be, so later calls and child processes don't ask again. */
const newestVariable = (major: number): string => `QUORATE_NEWEST_POSTGRES_${major}`;
const minorOf = (release: PostgresRelease): number => Number(release.version.split(".")[1]);

/** The releases in the output of `apt-cache showsrc`, newest first. Betas are left out. */
export function parseReleases(showsrc: string, major: number): PostgresRelease[] {
  const line = /^ ([0-9a-f]{64}) \d+ postgresql-\d+_(\d+\.\d+)\.orig\.tar\.bz2$/gm;
  return [...showsrc.matchAll(line)]
    .map(([, sha256 = "", version = ""]) => ({ major, version, sha256 }))
    .filter(({ version }) => version.startsWith(`${major}.`))
    .sort((a, b) => minorOf(b) - minorOf(a));
}

export function distributionReleases(major: number): Promise<PostgresRelease[]> {
  return withPrivateApt("deb-src", debianSuites, async (apt) =>
    parseReleases(await apt.aptCache(["showsrc", "--only-source", `postgresql-${major}`]), major),
  );
}

const noteFile = (name: string): string => path.join(makeCacheDirectory("sources"), `${name}.json`);

function recall(name: string): PostgresRelease | undefined {
  return existsSync(noteFile(name)) ? JSON.parse(readFileSync(noteFile(name), "utf8")) : undefined;
}

function remember(name: string, release: PostgresRelease): PostgresRelease {
  const temporary = `${noteFile(name)}.${process.pid}`;
  writeFileSync(temporary, JSON.stringify(release), { mode: 0o644 });
  renameSync(temporary, noteFile(name));
  return release;
}

/** What needs a network. */
const network = { distributionReleases, ensureSource };
type Network = typeof network;

async function askedFor(pinned: PostgresRelease, wanted: string, from: Network): Promise<PostgresRelease> {
  const refuse = (why: string) =>
    commonErrors.error(
      "no_postgres_source",
      `${versionVariable}=${wanted}: ${why}. Unset it for the pinned release.`,
    );
  const offered = await from.distributionReleases(pinned.major).catch((error: unknown) => {
    throw refuse(messageOf(error));
  });
  const found = offered.find(({ version }) => wanted === "newest" || version === wanted);
  if (found === undefined) {
    throw refuse(`the distribution has ${offered.map(({ version }) => version).join(", ") || "no release"}`);
  }
  if (wanted === "newest") {
    process.env[newestVariable(pinned.major)] = found.version;
  }
  return found.version === pinned.version ? pinned : remember(found.version, found);
}

async function pinnedOrNewer(
  pinned: PostgresRelease,
  progress: Progress,
  from: Network,
): Promise<PostgresRelease> {
  const note = `instead-of-${pinned.version}`;
  const isAtHand = [makeCacheDirectory("sources"), process.env["QUORATE_SOURCE_DIR"] ?? ""].some(
    (folder) => folder !== "" && existsSync(path.join(folder, tarballName(pinned))),
  );
  const known = isAtHand ? pinned : recall(note);
  if (known !== undefined) {
    return known;
  }
  try {
    await from.ensureSource(pinned, progress);
    return pinned;
  } catch (error) {
    const [newest] = await from.distributionReleases(pinned.major).catch(() => []);
    if (newest === undefined || minorOf(newest) <= minorOf(pinned)) {
      throw error;
    }
    progress(`${pinned.version} was not found: taking the distribution's ${newest.version}`);
    return remember(note, newest);
  }
}

/** The minor that QUORATE_POSTGRES_VERSION names; else the pinned one; else, if that is gone, a newer one. */
export async function chooseRelease(
  pinned: PostgresRelease,
  isPinnedBuilt: boolean,
  progress: Progress,
  from: Network = network,
): Promise<PostgresRelease> {
  const named = process.env[versionVariable] ?? "";
  const wanted = named === "newest" ? (process.env[newestVariable(pinned.major)] ?? named) : named;
  if (wanted !== "newest" && !wanted.startsWith(`${pinned.major}.`)) {
    return isPinnedBuilt ? pinned : pinnedOrNewer(pinned, progress, from);
  }
  return wanted === pinned.version ? pinned : (recall(wanted) ?? askedFor(pinned, wanted, from));
}
