/** Chooses the minor release of PostgreSQL. A choice is kept in the cache, so later builds need no network. */
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import path from "node:path";
import { commonErrors } from "@quorate/common";
import { makeCacheDirectory } from "../cache.ts";
import type { Progress } from "../progress.ts";
import { findOffers, isFinal, rankOf } from "./offers.ts";
import { type PostgresRelease, tarballName, versionVariable } from "./release.ts";
import { ensureSource } from "./source.ts";

/** Holds what "newest" has turned out to be, so later calls and child processes don't ask again. */
const newestVariable = (major: number): string => `QUORATE_NEWEST_POSTGRES_${major}`;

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
const network = { findOffers, ensureSource };
type Network = typeof network;

async function askedFor(pinned: PostgresRelease, wanted: string, from: Network): Promise<PostgresRelease> {
  const refuse = (why: string) =>
    commonErrors.error(
      "no_postgres_source",
      `${versionVariable}=${wanted}: ${why}. Unset it for the pinned release.`,
    );
  const { releases, failures } = await from.findOffers([pinned.major]);
  const offered = releases.filter(isFinal);
  const found = offered.find(({ version }) => wanted === "newest" || version === wanted);
  if (found === undefined) {
    const versions = offered.map(({ version }) => version).join(", ") || "no release";
    throw refuse([`found ${versions}`, ...failures].join("; "));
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
    const [newest] = (await from.findOffers([pinned.major])).releases;
    if (newest === undefined || rankOf(newest.version) <= rankOf(pinned.version)) {
      throw error;
    }
    progress(`${pinned.version} was not found: taking ${newest.version}`);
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
