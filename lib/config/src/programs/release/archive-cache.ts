/**
 * A clone or an npm package can take its compiled programs from a release archive instead of building them:
 *
 *   archives/<checksum>/          PostgreSQL, pgBackRest and release.json of one archive; it never changes
 *   archives/for-<sources>.json   the archive that was last given for these native sources, and where it came from
 *
 * Each archive has its own directory, so that clusters which run from an earlier one are not disturbed.
 */
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { chmod, copyFile, mkdir, rename, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { commonErrors, messageOf, run } from "@quorate/common";
import { cacheRoot, makeCacheDirectory, withLock } from "../cache.ts";
import { versionVariable } from "../postgres/release.ts";
import { type Progress, terminalProgress } from "../progress.ts";
import { type ArchiveSource, copyVerified, expectedChecksum, parseSource } from "./archive-source.ts";
import {
  type Host,
  type Manifest,
  manifestName,
  manifestSchema,
  mismatchOf,
  nativeSourcesHash,
  thisHost,
} from "./manifest.ts";

export type CachedArchive = {
  readonly directory: string;
  readonly manifest: Manifest;
  /** The path or URL that it came from. */
  readonly origin: string;
};

const addonDirectory = "gateway/native/build";
/** The rest of an archive is Quorate itself and Node, which a clone has already. */
const programs = [manifestName, "postgres*", "pgbackrest", "system", addonDirectory];
const timeoutMs = 1_800_000;

const choiceFile = (nativeSources: string): string =>
  path.join(cacheRoot(), "archives", `for-${nativeSources}.json`);

const manifestIn = (directory: string): Manifest =>
  manifestSchema.parse(JSON.parse(readFileSync(path.join(directory, manifestName), "utf8")));

/** The archive that was last given for these sources, if it is still in the cache. */
export function cachedArchive(): CachedArchive | undefined {
  // Most machines have none, and needn't read their sources to find that out.
  if (!existsSync(path.join(cacheRoot(), "archives"))) {
    return undefined;
  }
  const file = choiceFile(nativeSourcesHash());
  if (!existsSync(file)) {
    return undefined;
  }
  const { name, origin } = JSON.parse(readFileSync(file, "utf8"));
  const directory = path.join(path.dirname(file), name);
  return existsSync(directory) ? { directory, manifest: manifestIn(directory), origin } : undefined;
}

/** The installation of a major version. Undefined if there is no archive, or if the user asks for a minor that it lacks. */
export function archivedPostgres(major: number, archive = cachedArchive()): string | undefined {
  const version = archive?.manifest.postgres[major];
  const wanted = process.env[versionVariable] ?? "";
  const wantsAnother = wanted === "newest" || (wanted.startsWith(`${major}.`) && wanted !== version);
  return archive === undefined || version === undefined || wantsAnother
    ? undefined
    : path.join(archive.directory, `postgres-${major}`);
}

function checkFit(manifest: Manifest, host: Host): void {
  const mismatch = mismatchOf(manifest, host);
  if (mismatch !== undefined) {
    throw new Error(mismatch);
  }
}

/** The manifest is the archive's first file, so this is quick. */
async function readManifest(file: string): Promise<Manifest> {
  const member = ["--wildcards", "--no-wildcards-match-slash", "--occurrence=1", `*/${manifestName}`];
  try {
    const { stdout } = await run("tar", ["-xzOf", file, ...member], { timeoutMs });
    return manifestSchema.parse(JSON.parse(stdout));
  } catch (cause) {
    throw new Error(
      `it is not a release archive of Quorate, because it has no valid ${manifestName}. Use the file whose name ends like linux-${process.arch}.tar.gz.`,
      { cause },
    );
  }
}

/** The directory appears whole or not at all. The caller holds the lock, so the draft's name can be a fixed one. */
async function unpack(
  source: ArchiveSource,
  sha256: string,
  directory: string,
  host: Host,
  progress: Progress,
) {
  const draft = path.join(path.dirname(directory), "draft");
  const [file, tree] = [path.join(draft, "archive.tar.gz"), path.join(draft, "tree")];
  await rm(draft, { recursive: true, force: true });
  await mkdir(tree, { recursive: true, mode: 0o700 });
  try {
    const stage = `${typeof source.place === "string" ? "reading" : "downloading"} ${source.shown}`;
    progress(stage, 0);
    await copyVerified(source, sha256, file, (done) => progress(stage, done));
    checkFit(await readManifest(file), host);
    progress("the checksum is right; unpacking");
    const options = ["--no-same-owner", "--strip-components=1", "--wildcards", "--no-wildcards-match-slash"];
    await run("tar", ["-xzf", file, "-C", tree, ...options, ...programs.map((each) => `*/${each}`)], {
      timeoutMs,
    });
    // Whatever the umask, the user that runs PostgreSQL must be able to read it.
    await run("chmod", ["-R", "u=rwX,go=rX", tree], { timeoutMs });
    // Or a power cut could leave an archive that looks complete, and has empty files.
    await run("sync", ["--file-system", tree], { timeoutMs });
    await rename(tree, directory);
  } finally {
    await rm(draft, { recursive: true, force: true });
  }
}

/** Puts the gateway's addon where a built one would be. Its name has the hash of its sources. */
async function installAddon(directory: string): Promise<void> {
  for (const name of readdirSync(path.join(directory, addonDirectory))) {
    const target = path.join(makeCacheDirectory("native"), name);
    if (!existsSync(target)) {
      await copyFile(path.join(directory, addonDirectory, name), `${target}.new`);
      await rename(`${target}.new`, target);
    }
  }
}

async function install(source: ArchiveSource, progress: Progress): Promise<CachedArchive> {
  let sha256: string;
  try {
    sha256 = await expectedChecksum(source);
  } catch (error) {
    // The variable may be set for good, and a cluster must start although the file or its server is gone.
    const earlier = cachedArchive();
    if (earlier?.origin !== source.shown) {
      throw error;
    }
    progress(`${source.shown} can't be checked now, so its copy in the cache is used`);
    return earlier;
  }
  const host = thisHost();
  const name = sha256.slice(0, 16);
  const chosen = cachedArchive();
  if (chosen?.origin === source.shown && path.basename(chosen.directory) === name) {
    // Nothing is written, because root may have prepared the cache for a user who can only read it.
    return chosen;
  }
  const directory = path.join(makeCacheDirectory("archives"), name);
  const work = async (): Promise<CachedArchive> => {
    if (!existsSync(directory)) {
      await unpack(source, sha256, directory, host, progress);
    }
    // Another clone may have unpacked it.
    const manifest = manifestIn(directory);
    checkFit(manifest, host);
    await installAddon(directory);
    const file = choiceFile(host.nativeSources);
    await writeFile(`${file}.new`, `${JSON.stringify({ name, origin: source.shown })}\n`, { flush: true });
    await chmod(`${file}.new`, 0o644);
    await rename(`${file}.new`, file);
    return { directory, manifest, origin: source.shown };
  };
  return withLock(path.join(cacheRoot(), "locks/archives"), work, () =>
    progress("waiting for another process that is unpacking one"),
  );
}

/** Verifies the archive at a path or URL, and unpacks it into the cache. Later commands use its programs by themselves. */
export async function installArchive(
  location: string,
  progress: Progress = terminalProgress("release archive"),
): Promise<CachedArchive> {
  let source: ArchiveSource | undefined;
  try {
    source = parseSource(location);
    return await install(source, progress);
  } catch (error) {
    const subject = source === undefined ? "the release archive" : `the release archive ${source.shown}`;
    throw commonErrors.error("bad_release_archive", `${subject} can't be used: ${messageOf(error)}`);
  }
}
