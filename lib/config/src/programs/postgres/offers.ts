/** Which releases of PostgreSQL are on offer: from the distribution, from upstream, and in QUORATE_SOURCE_DIR. */
import { readdir } from "node:fs/promises";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { withPrivateApt } from "../apt.ts";
import { type PostgresRelease, pinnedReleases, tarballName } from "./release.ts";
import { debianSuites, sha256Of, upstreamUrl } from "./source.ts";

const versionPattern = String.raw`\d+(?:\.|beta|rc)\d+`;
const upstreamTimeoutMs = 10_000;
/** A network that drops all packets must not hold up a build for long. */
const aptTimeoutMs = 30_000;

export const isFinal = ({ version }: PostgresRelease): boolean => version.includes(".");

/** Orders the versions of one major: betas, release candidates, minors. */
export function rankOf(version: string): number {
  const [, stage = "", number] = /(\D+)(\d+)$/.exec(version) ?? [];
  return ["beta", "rc", "."].indexOf(stage) * 1000 + Number(number);
}

const majorOf = (version: string): number => Number.parseInt(version, 10);
const releaseOf = (version: string, sha256: string): PostgresRelease => ({
  major: majorOf(version),
  version,
  sha256,
});

/** The versions of these majors that the pattern's group finds, newest first. */
function versionsIn(text: string, pattern: string, majors: readonly number[]): string[] {
  return [...text.matchAll(new RegExp(pattern, "gm"))]
    .map(([, version = ""]) => version)
    .filter((version) => majors.includes(majorOf(version)))
    .sort((a, b) => rankOf(b) - rankOf(a));
}

/** The releases in the output of `apt-cache showsrc`. */
export function parseReleases(showsrc: string): PostgresRelease[] {
  const line = new RegExp(
    String.raw`^ ([0-9a-f]{64}) \d+ postgresql-\d+_(${versionPattern})\.orig\.tar\.bz2$`,
    "gm",
  );
  return [...showsrc.replaceAll("~", "").matchAll(line)].map(([, sha256 = "", version = ""]) =>
    releaseOf(version, sha256),
  );
}

export type Lister = (majors: readonly number[]) => Promise<PostgresRelease[]>;

const ofDistribution: Lister = (majors) =>
  withPrivateApt(
    "deb-src",
    debianSuites,
    async (apt) =>
      parseReleases(
        await apt.aptCache(["showsrc", "--only-source", ...majors.map((major) => `postgresql-${major}`)]),
      ),
    aptTimeoutMs,
  );

async function textAt(url: string): Promise<string> {
  const response = await fetch(url, { signal: AbortSignal.timeout(upstreamTimeoutMs) });
  if (!response.ok) {
    throw new Error(`${url}: HTTP status ${response.status}`);
  }
  return response.text();
}

/** Only the newest of each major. */
export async function ofUpstream(majors: readonly number[], read = textAt): Promise<PostgresRelease[]> {
  const index = await read(`${upstreamUrl}/`);
  const newest = majors.flatMap((major) =>
    versionsIn(index, `href="v(${versionPattern})/"`, [major]).slice(0, 1),
  );
  return Promise.all(
    newest.map(async (version) => {
      const sum = await read(`${upstreamUrl}/v${version}/${tarballName({ version })}.sha256`);
      return releaseOf(version, sum.slice(0, 64));
    }),
  );
}

const sourceFolder = (): string => process.env["QUORATE_SOURCE_DIR"] ?? "";

export async function versionsInFolder(majors: readonly number[]): Promise<string[]> {
  const names = sourceFolder() === "" ? [] : await readdir(sourceFolder());
  return versionsIn(names.join("\n"), String.raw`^postgresql-(${versionPattern})\.tar\.bz2$`, majors);
}

export const ofFolder: Lister = async (majors) =>
  Promise.all(
    (await versionsInFolder(majors)).map(async (version) =>
      releaseOf(version, await sha256Of(path.join(sourceFolder(), tarballName({ version })))),
    ),
  );

/** The most trusted first: apt has verified the signature of its list. */
const places: Readonly<Record<string, Lister>> = {
  "the distribution": ofDistribution,
  upstream: ofUpstream,
  QUORATE_SOURCE_DIR: ofFolder,
};

export type Offers = {
  /** Newest first within each major. A place may list what it doesn't serve. */
  readonly releases: readonly PostgresRelease[];
  /** The places that couldn't be asked, and why. */
  readonly failures: readonly string[];
};

/** A version's checksum is the pinned one, or else that of the first place that has the version. */
export async function findOffers(majors: readonly number[], from = places): Promise<Offers> {
  const failures: string[] = [];
  const lists = await Promise.all(
    Object.entries(from).map(([name, list]) =>
      list(majors).catch((error: unknown) => {
        failures.push(`${name}: ${messageOf(error)}`);
        return [];
      }),
    ),
  );
  const releases = lists
    .flat()
    .filter((release, at, all) => all.findIndex(({ version }) => version === release.version) === at)
    .map((release) => pinnedReleases.find(({ version }) => version === release.version) ?? release)
    .sort((a, b) => rankOf(b.version) - rankOf(a.version));
  return { releases, failures };
}
