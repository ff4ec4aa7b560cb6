/** Finds the source tarball of an extension of the catalogue. Whatever its origin, its checksum must be the pinned one. */
import { existsSync } from "node:fs";
import { copyFile, readdir, rename, rm, stat, writeFile } from "node:fs/promises";
import path from "node:path";
import { commonErrors, messageOf, run } from "@quorate/common";
import { systemTarget } from "../apt.ts";
import { makeCacheDirectory } from "../cache.ts";
import { sha256Of } from "../postgres/source.ts";
import type { Progress } from "../progress.ts";
import { type CatalogueEntry, type CatalogueRelease, releasesFor } from "./catalogue.ts";

/** With the value 1, only this machine and its Debian mirror are asked. */
export const noUpstreamVariable = "QUORATE_NO_UPSTREAM";

/** After a later release had to stand in for a better one, the network isn't asked for the better one for so long. */
const retryAfterMs = 24 * 3600_000;
const downloadTimeoutMs = 300_000;
/** Larger files in QUORATE_SOURCE_DIR are not worth hashing. */
const maxTarballBytes = 16 * 1024 ** 2;

/** An origin writes the tarball to the given path, or throws why it can't. */
type Origin = { readonly name: string; readonly fetch: (file: string) => Promise<void> };

function fromFolder(folder: string, release: CatalogueRelease): Origin {
  return {
    name: `QUORATE_SOURCE_DIR=${folder}`,
    fetch: async (file) => {
      // Browsers, curl and apt each give the same tarball another name.
      const tarballs = (await readdir(folder)).filter((name) => /\.(tar\.[gx]z|tgz)$/.test(name));
      for (const each of tarballs.map((name) => path.join(folder, name))) {
        const bytes = (await stat(each).catch(() => undefined))?.size ?? Number.POSITIVE_INFINITY;
        if (bytes <= maxTarballBytes && (await sha256Of(each)) === release.sha256) {
          return copyFile(each, file);
        }
      }
      throw new Error("no tarball there has the checksum");
    },
  };
}

/** apt's own downloader knows the machine's proxies and logins. The pinned checksum replaces the signed lists. */
function fromMirror(release: CatalogueRelease): Origin {
  return {
    name: "this machine's Debian mirror",
    fetch: async (file) => {
      const url = `${(await systemTarget()).uri.replace(/\/$/, "")}/pool/main/${release.debian}`;
      const args = ["-o", "APT::Sandbox::User=", "-o", "Acquire::Retries=2", "download-file", url, file];
      const options = { env: { LC_ALL: "C" }, okCodes: [0, 100], timeoutMs: downloadTimeoutMs };
      const { code, stderr } = await run("/usr/lib/apt/apt-helper", args, options);
      if (code !== 0) {
        throw new Error(/^E: (.*)/m.exec(stderr)?.[1] ?? "the download failed");
      }
    },
  };
}

function fromUpstream(url: string): Origin {
  return {
    name: url,
    fetch: async (file) => {
      const response = await fetch(url, { signal: AbortSignal.timeout(downloadTimeoutMs) });
      if (!response.ok) {
        throw new Error(`HTTP status ${response.status}`);
      }
      await writeFile(file, new Uint8Array(await response.arrayBuffer()));
    },
  };
}

/** Returns why each origin failed, or undefined once the cache has the tarball. */
async function fetchInto(
  cached: string,
  release: CatalogueRelease,
  origins: readonly Origin[],
  tell: (origin: string) => void,
): Promise<string[] | undefined> {
  if (existsSync(cached) && (await sha256Of(cached)) === release.sha256) {
    return undefined;
  }
  const refusals: string[] = [];
  const draft = `${cached}.${process.pid}.tmp`;
  for (const origin of origins) {
    try {
      tell(origin.name);
      await origin.fetch(draft);
      const actual = await sha256Of(draft);
      if (actual !== release.sha256) {
        throw new Error(`the file has the sha256 ${actual}`);
      }
      await rename(draft, cached);
      return undefined;
    } catch (error) {
      refusals.push(`${origin.name}: ${messageOf(error)}`);
    } finally {
      await rm(draft, { force: true });
    }
  }
  return refusals;
}

export type Source = { readonly release: CatalogueRelease; readonly tarball: string };

/** Returns the best release that can be had, with its tarball in the cache. The caller holds the entry's lock. */
export async function ensureExtensionSource(
  entry: CatalogueEntry,
  major: number,
  progress: Progress,
): Promise<Source> {
  const folder = process.env["QUORATE_SOURCE_DIR"] ?? "";
  const sources = releasesFor(entry, major).map((release) => ({
    release,
    tarball: path.join(makeCacheDirectory("sources"), path.basename(release.debian)),
  }));
  const report: string[] = [];
  const missed: string[] = [];
  for (const [index, { release, tarball }] of sources.entries()) {
    const note = `${tarball}.not-found`;
    const notedMs = (await stat(note).catch(() => undefined))?.mtimeMs ?? 0;
    const hasStandIn = sources.slice(index + 1).some((later) => existsSync(later.tarball));
    const asksNetwork = !hasStandIn || Date.now() - notedMs > retryAfterMs;
    const upstream = process.env[noUpstreamVariable] === "1" ? undefined : release.upstream;
    const origins = [
      ...(folder === "" ? [] : [fromFolder(folder, release)]),
      ...(asksNetwork ? [fromMirror(release)] : []),
      ...(asksNetwork && upstream !== undefined ? [fromUpstream(upstream)] : []),
    ];
    const refusals = await fetchInto(tarball, release, origins, (origin) =>
      progress(`looking for the source of ${entry.name} ${release.version} in ${origin}`),
    );
    if (refusals === undefined) {
      await Promise.all(missed.map((each) => writeFile(each, "")));
      return { release, tarball };
    }
    missed.push(...(asksNetwork ? [note] : []));
    report.push(
      `${path.basename(release.debian)} (sha256 ${release.sha256})`,
      ...refusals.map((refusal) => `  - ${refusal}`),
    );
  }
  throw commonErrors.error(
    "no_extension_source",
    [
      `No source of ${entry.name} for PostgreSQL ${major} was found. These were looked for:`,
      ...report,
      "Put one of them into a folder, set QUORATE_SOURCE_DIR to that folder, and try again. That needs a compiler.",
      "You can also add the extension from a .deb or from a source directory.",
    ].join("\n"),
  );
}
