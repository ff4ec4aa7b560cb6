/**
 * Makes a bundle (lib/config/src/bundle.ts) from a name of the catalogue, a Debian package, a source directory or a
 * bundle file. What it makes is kept in the cache:
 *
 *   bundles/<sha256>.tar.gz   the bundles
 *   bundles/<name>-<key>      the SHA-256 of the bundle that was built from one release of the catalogue
 *   logs/bundle-<name>.log    the last build
 */
import { createHash } from "node:crypto";
import { existsSync } from "node:fs";
import { copyFile, mkdir, mkdtemp, readdir, readFile, rename, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { assert, codeOf, messageOf, run } from "@quorate/common";
import { type BundleManifest, compareVersions, manifestFile } from "../../bundle.ts";
import { cacheRoot, makeCacheDirectory, withLock } from "../cache.ts";
import { sha256Of } from "../postgres/source.ts";
import { type Progress, silent } from "../progress.ts";
import { pack, unpack } from "./archive.ts";
import { type CatalogueEntry, catalogue, findInCatalogue, releasesFor } from "./catalogue.ts";
import { assertCanCompile, type Build, compile, copySource } from "./compile.ts";
import { addFile, badSource, binariesIn, describe, type Known } from "./contents.ts";
import { fromDeb } from "./from-deb.ts";
import { ensureExtensionSource, type Source } from "./sources.ts";
import { assertFits, glibcVersion, readTarget, type Target } from "./target.ts";

export type Bundle = {
  /** In the cache, in the installation, or the file that was given. The caller neither changes nor removes it. */
  readonly file: string;
  readonly sha256: string;
  readonly manifest: BundleManifest;
};

export type BundleOptions = {
  /** The installation of PostgreSQL that will load it, which is the directory above `bin/`. */
  readonly prefix: string;
  readonly progress?: Progress;
};

type Context = { readonly target: Target; readonly work: string; readonly progress: Progress };

/** Raise it when the same release would give another bundle, so that cached ones are built again. */
const recipeVersion = 1;

/** Where the package, the image and the archive have a bundle that needs no compiler. */
export const shippedBundle = (prefix: string, name: string): string =>
  path.join(prefix, "share/quorate/bundles", `${name}.tar.gz`);

async function assertTreeFits(tree: string, manifest: BundleManifest, target: Target): Promise<void> {
  const binaries = [...(await binariesIn(tree)).keys()].map((name) => path.join(tree, name));
  await assertFits(manifest, binaries, target);
}

async function fromFile(file: string, { target, work }: Context): Promise<Bundle> {
  const tree = path.join(work, "tree");
  const manifest = await unpack(file, tree);
  await assertTreeFits(tree, manifest, target);
  return { file: path.resolve(file), sha256: await sha256Of(file), manifest };
}

async function finish(tree: string, manifest: BundleManifest, { target, work }: Context): Promise<Bundle> {
  await assertTreeFits(tree, manifest, target);
  return packIntoCache(tree, manifest, work);
}

async function packIntoCache(tree: string, manifest: BundleManifest, work: string): Promise<Bundle> {
  const packed = path.join(work, "bundle.tar.gz");
  await pack(tree, manifest, packed);
  const sha256 = await sha256Of(packed);
  const file = path.join(makeCacheDirectory("bundles"), `${sha256}.tar.gz`);
  const draft = `${file}.${path.basename(work)}`;
  await copyFile(packed, draft);
  await rename(draft, file);
  return { file, sha256, manifest };
}

/** Compiles what is in `source/` of the scratch directory. */
async function build(
  { name, configure }: Pick<Build, "name" | "configure">,
  known: Omit<Known, "major" | "builtFor">,
  context: Context,
): Promise<Bundle> {
  const { major, version, directories } = context.target;
  const log = path.join(makeCacheDirectory("logs"), `bundle-${name}.log`);
  const tree = await compile({ ...context, name, log, configure });
  const ownLibraries = await readdir(directories.lib);
  return finish(tree, await describe(tree, { ...known, major, builtFor: version, ownLibraries }), context);
}

async function fromDirectory(directory: string, context: Context): Promise<Bundle> {
  const name = path.basename(path.resolve(directory)).replace(/[^\w.-]/g, "_");
  await copySource(directory, context.work);
  await assertCanCompile({ name, target: context.target });
  return build({ name }, { source: directory, origin: { kind: "source" } }, context);
}

async function unpackSource({ release, tarball }: Source, { target, work }: Context): Promise<void> {
  const source = path.join(work, "source");
  await mkdir(source);
  const args = ["--extract", "--no-same-owner", "--strip-components=1", "--file", tarball];
  await run("tar", args, { cwd: source, timeoutMs: 300_000 });
  for (const { file, from, to } of release.edits?.[target.major] ?? []) {
    const text = await readFile(path.join(source, file), "utf8");
    assert(text.includes(from), `${file} of ${tarball} lacks the text that the catalogue replaces`);
    await writeFile(path.join(source, file), text.split(from).join(to));
  }
}

async function fromCatalogue(entry: CatalogueEntry, context: Context): Promise<Bundle> {
  const { target, progress } = context;
  const { name, configure, preload, settings } = entry;
  const source = await ensureExtensionSource(entry, target.major, progress);
  const { release } = source;
  const recipe = [recipeVersion, release.sha256, release.edits?.[target.major], configure, preload, settings];
  const inputs = JSON.stringify([...recipe, target.version, process.arch, await glibcVersion()]);
  const key = createHash("sha256").update(inputs).digest("hex").slice(0, 16);
  const note = path.join(makeCacheDirectory("bundles"), `${name}-${key}`);
  const sha256 = await readFile(note, "utf8").catch(() => "");
  const cached = path.join(path.dirname(note), `${sha256}.tar.gz`);
  if (existsSync(cached) && (await sha256Of(cached)) === sha256) {
    return fromFile(cached, context);
  }
  await assertCanCompile({ name, target, configure });
  await unpackSource(source, context);
  const origin = { kind: "catalogue", sha256: release.sha256 } as const;
  try {
    const known = { source: name, entry, version: release.version, origin };
    const bundle = await build(entry, known, context);
    await writeFile(note, bundle.sha256);
    return bundle;
  } catch (error) {
    const rest = { ...entry, releases: entry.releases.slice(entry.releases.indexOf(release) + 1) };
    const [next] = releasesFor(rest, target.major);
    if (next === undefined || codeOf(error) !== "build_failed") {
      throw error;
    }
    progress(
      `${messageOf(error)}\n${name} ${release.version} doesn't compile here, so ${next.version} is tried`,
    );
    return fromCatalogue(rest, { ...context, work: await mkdtemp(path.join(context.work, "next-")) });
  }
}

async function fromSource(source: string, context: Context): Promise<Bundle> {
  const { target, work, progress } = context;
  const entry = findInCatalogue(source);
  if (entry !== undefined) {
    const shipped = shippedBundle(target.prefix, entry.name);
    return existsSync(shipped)
      ? fromFile(shipped, context)
      : withLock(
          path.join(cacheRoot(), "locks", `bundle-${entry.name}`),
          () => fromCatalogue(entry, context),
          () => progress(`waiting for another process that is building ${entry.name}`),
        );
  }
  const found = await stat(source).catch(() => undefined);
  if (found?.isDirectory() === true) {
    return fromDirectory(source, context);
  }
  if (found?.isFile() !== true) {
    const isContrib = existsSync(
      path.join(target.directories.share, "extension", `${path.basename(source)}.control`),
    );
    throw badSource(
      isContrib
        ? `${source} is already part of this PostgreSQL, so it needs only CREATE EXTENSION.`
        : `${JSON.stringify(source)} is neither a file, a directory nor a name of the catalogue, which has ${catalogue.map(({ name }) => name).join(", ")}. For another extension, give the path of its .deb or of its source directory.`,
    );
  }
  if (!source.endsWith(".deb")) {
    return fromFile(source, context);
  }
  progress(`unpacking ${path.basename(source)}`);
  const tree = path.join(work, "tree");
  return finish(tree, await fromDeb(source, target.major, work, tree), context);
}

/**
 * `source` is a name of the catalogue, or else a path. So a directory that is called like an entry is written
 * "./pgvector". The result fits this machine and this installation, which is never changed.
 */
export async function makeBundle(
  source: string,
  { prefix, progress = silent }: BundleOptions,
): Promise<Bundle> {
  const target = await readTarget(prefix);
  const work = await mkdtemp(path.join(tmpdir(), "quorate-bundle-"));
  try {
    return await fromSource(source, { target, work, progress });
  } finally {
    await rm(work, { recursive: true, force: true });
  }
}

/** For other machines, which test by themselves whether it fits them. So this one needs no PostgreSQL. */
export async function makeBundleFromDeb(file: string, major: number): Promise<Bundle> {
  const work = await mkdtemp(path.join(tmpdir(), "quorate-bundle-"));
  try {
    const tree = path.join(work, "tree");
    return await packIntoCache(tree, await fromDeb(file, major, work, tree), work);
  } finally {
    await rm(work, { recursive: true, force: true });
  }
}

/** Makes a copy of a bundle whose manifest preloads these libraries. */
export async function withPreload(file: string, preload: readonly string[]): Promise<Bundle> {
  const work = await mkdtemp(path.join(tmpdir(), "quorate-bundle-"));
  try {
    const tree = path.join(work, "tree");
    const manifest = await unpack(file, tree);
    await rm(path.join(tree, manifestFile));
    return await packIntoCache(tree, { ...manifest, preload: [...preload] }, work);
  } finally {
    await rm(work, { recursive: true, force: true });
  }
}

/** Makes a copy of a bundle that also has these libraries of the bundle in the file `earlier`. */
export async function withLibraries(file: string, earlier: string, kept: readonly string[]): Promise<Bundle> {
  const work = await mkdtemp(path.join(tmpdir(), "quorate-bundle-"));
  try {
    const [tree, oldTree] = [path.join(work, "tree"), path.join(work, "earlier")];
    const [own, old] = [await unpack(file, tree), await unpack(earlier, oldTree)];
    await rm(path.join(tree, manifestFile));
    for (const name of kept.map((each) => `lib/${each}.so`)) {
      await addFile(path.join(oldTree, name), tree, name);
    }
    const joined = (a: readonly string[], b: readonly string[]): string[] =>
      [...new Set([...a, ...b])].sort();
    const manifest = {
      ...own,
      modules: joined(own.modules, kept),
      architecture: own.architecture ?? old.architecture,
      glibc:
        [own, old]
          .flatMap(({ glibc }) => glibc ?? [])
          .sort(compareVersions)
          .at(-1) ?? null,
      systemLibraries: joined(own.systemLibraries, old.systemLibraries),
      systemPackages: joined(own.systemPackages, old.systemPackages),
    };
    return await packIntoCache(tree, manifest, work);
  } finally {
    await rm(work, { recursive: true, force: true });
  }
}
