/** Collects the files of a bundle in a directory, and describes them in a manifest. */
import { existsSync } from "node:fs";
import {
  chmod,
  copyFile,
  mkdir,
  readdir,
  readFile,
  readlink,
  realpath,
  stat,
  writeFile,
} from "node:fs/promises";
import path from "node:path";
import { commonErrors, run } from "@quorate/common";
import { z } from "zod";
import {
  type BundleManifest,
  bundleDirectories,
  bundleManifestSchema,
  compareVersions,
  isBundlePath,
  maxUnpackedBytes,
} from "../../bundle.ts";
import { type CatalogueEntry, findInCatalogue } from "./catalogue.ts";
import { type ElfFacts, readElf } from "./elf.ts";
import { relocation } from "./relocate.ts";
import { resolveLibraries, type Target } from "./target.ts";

export const badSource = (message: string): Error => commonErrors.error("bad_bundle_source", message);

/** Everything below a directory except directories, as sorted relative paths. Links are not followed. */
export async function filesBelow(directory: string): Promise<string[]> {
  const entries = existsSync(directory) ? await readdir(directory, { withFileTypes: true }) : [];
  const files: string[] = [];
  for (const entry of entries) {
    const inner = entry.isDirectory() ? await filesBelow(path.join(directory, entry.name)) : [""];
    files.push(...inner.map((file) => path.join(entry.name, file)));
  }
  return files.sort();
}

/** The regular file that `file` is or leads to. An absolute link starts at `root`, as it would after an installation. */
async function followLinks(root: string, file: string): Promise<string | undefined> {
  let at = file;
  for (let hops = 0; hops < 40; hops++) {
    const link = await readlink(at).catch(() => undefined);
    if (link === undefined) {
      const real = await realpath(at).catch(() => "");
      return real.startsWith(`${await realpath(root)}/`) && (await stat(real)).isFile() ? real : undefined;
    }
    at = path.isAbsolute(link) ? path.join(root, link) : path.resolve(path.dirname(at), link);
  }
  return undefined;
}

/** Quorate's PostgreSQL has no JIT compiler that would read bitcode, and a server needs no manuals. */
const unused = /^(lib\/bitcode|share\/(doc|man))\//;

/**
 * Copies an extension that was installed below `root` into the layout of a bundle. Each link becomes a copy, so that
 * nobody who unpacks a bundle has to judge where a link leads.
 */
export async function collect(root: string, directories: Target["directories"], tree: string): Promise<void> {
  let bytes = 0;
  for (const part of bundleDirectories) {
    for (const file of await filesBelow(path.join(root, directories[part]))) {
      const [name, installed] = [path.join(part, file), path.join(directories[part], file)];
      if (unused.test(name)) {
        continue;
      }
      const from = await followLinks(root, path.join(root, installed));
      if (from === undefined || !isBundlePath(name)) {
        throw badSource(
          `The extension installs ${JSON.stringify(installed)}, which is not a file of its own with an ordinary name. A bundle can't hold it.`,
        );
      }
      bytes += (await stat(from)).size;
      if (bytes > maxUnpackedBytes) {
        throw badSource(
          `The extension's files exceed ${maxUnpackedBytes / 1024 ** 2} MB, the maximum for a bundle.`,
        );
      }
      await addFile(from, tree, name);
      const relocate = relocation(name, directories);
      await (relocate && writeFile(path.join(tree, name), relocate(await readFile(from))));
    }
  }
}

export async function addFile(from: string, tree: string, name: string): Promise<void> {
  const file = path.join(tree, name);
  await mkdir(path.dirname(file), { recursive: true });
  await copyFile(from, file);
  await chmod(file, name.startsWith("share/") ? 0o644 : 0o755);
}

/** The programs and shared libraries of a bundle's directory, by their relative paths. */
export async function binariesIn(tree: string): Promise<Map<string, ElfFacts>> {
  const binaries = new Map<string, ElfFacts>();
  for (const name of (await filesBelow(tree)).filter((each) => /^(bin|lib)\//.test(each))) {
    const content = await readFile(path.join(tree, name));
    let facts: ElfFacts | undefined;
    try {
      facts = readElf(content);
    } catch {
      throw badSource(`The extension's file ${name} is damaged. Get or build the extension again.`);
    }
    if (facts !== undefined) {
      binaries.set(name, facts);
    }
  }
  return binaries;
}

async function extensionsIn(tree: string): Promise<BundleManifest["extensions"]> {
  const directory = path.join(tree, "share/extension");
  const files = await filesBelow(directory);
  const extensions: BundleManifest["extensions"] = [];
  for (const file of files.filter((each) => /^[^/]+\.control$/.test(each) && !each.includes("--"))) {
    const name = path.basename(file, ".control");
    const text = await readFile(path.join(directory, file), "utf8");
    // Debian's postgis-3.control has no scripts under that name. It exists only so that postgis.control can link to it.
    if (/^\s*directory\b/m.test(text) || files.some((each) => each.startsWith(`${name}--`))) {
      extensions.push({ name, version: /^\s*default_version\s*=?\s*'?([^'\s#]+)/m.exec(text)?.[1] ?? null });
    }
  }
  return extensions;
}

/** The Debian packages that have these libraries on this machine. */
async function packagesHaving(libraries: readonly string[], binaries: readonly string[]): Promise<string[]> {
  const { found } = await resolveLibraries(libraries.length === 0 ? [] : binaries);
  // dpkg knows a file under /lib or under /usr/lib, although they are one directory.
  const patterns = libraries.flatMap((name) => found.get(name)?.replace(/^(\/usr)?\/lib\//, "*/lib/") ?? []);
  if (patterns.length === 0 || !existsSync("/usr/bin/dpkg-query")) {
    return [];
  }
  const { stdout } = await run("dpkg-query", ["--search", ...patterns], {
    okCodes: [0, 1],
    timeoutMs: 120_000,
  });
  return [
    ...new Set([...stdout.matchAll(/^([a-z0-9][a-z0-9.+-]+)(?::\w+)?: \//gm)].map(([, name = ""]) => name)),
  ];
}

const partOfGlibc = /^(ld-linux[\w-]*|lib(c|m|mvec|dl|rt|pthread|resolv|util))\.so\./;

/** What the files don't tell. */
export type Known = Pick<BundleManifest, "major" | "builtFor" | "origin"> & {
  /** What it was made from, for messages. */
  readonly source: string;
  readonly entry?: CatalogueEntry;
  readonly version?: string;
  readonly systemPackages?: readonly string[];
  /** Libraries that it finds in the installation. */
  readonly ownLibraries?: readonly string[];
};

/** An extension that the catalogue knows gets the catalogue's name, preloads and settings, wherever it comes from. */
export async function describe(tree: string, known: Known): Promise<BundleManifest> {
  const binaries = await binariesIn(tree);
  const facts = [...binaries.values()];
  const architectures = new Set(facts.map(({ architecture }) => architecture));
  if (architectures.has(undefined) || architectures.size > 1) {
    throw commonErrors.error(
      "bundle_does_not_fit",
      `${known.source} has code for another architecture than this machine's, which is ${process.arch}. Use a build for ${process.arch}.`,
    );
  }
  const modules = [...binaries].flatMap(([name, { isModule }]) =>
    isModule ? (/^lib\/([^/]+)\.so$/.exec(name)?.[1] ?? []) : [],
  );
  const extensions = await extensionsIn(tree);
  const script = (await filesBelow(path.join(tree, "share/extension"))).find((file) =>
    /--.*\.sql$/.test(file),
  );
  if (extensions.length === 0 && script !== undefined) {
    throw badSource(
      `${known.source} has the script ${script}, but no control file for it. If that is in another package, this one must depend on it, and both files must be in one directory.`,
    );
  }
  const names = extensions.length > 0 ? extensions.map(({ name }) => name) : modules;
  const [main] = names.toSorted((a, b) => a.length - b.length);
  if (main === undefined) {
    throw badSource(`${known.source} has neither an SQL extension nor a module for PostgreSQL.`);
  }
  const similar = findInCatalogue(main);
  const entry = known.entry ?? ((similar?.extensions[0] ?? similar?.name) === main ? similar : undefined);
  const own = [...[...binaries.keys()].map((name) => path.basename(name)), ...(known.ownLibraries ?? [])];
  const systemLibraries = [...new Set(facts.flatMap(({ needed }) => needed))]
    .filter((name) => !partOfGlibc.test(name) && !own.includes(name))
    .sort();
  const files = [...binaries.keys()].map((name) => path.join(tree, name));
  const parsed = bundleManifestSchema.safeParse({
    format: 1,
    name: entry?.name ?? main.toLowerCase(),
    version: known.version ?? extensions.find(({ name }) => name === main)?.version ?? "unversioned",
    major: known.major,
    builtFor: known.builtFor,
    architecture: [...architectures][0] ?? null,
    glibc:
      facts
        .flatMap(({ glibcVersions }) => glibcVersions)
        .sort(compareVersions)
        .at(-1) ?? null,
    systemLibraries,
    systemPackages: (known.systemPackages ?? (await packagesHaving(systemLibraries, files))).toSorted(),
    extensions,
    modules,
    programs: (await filesBelow(path.join(tree, "bin"))).filter((name) => !name.includes("/")),
    preload: entry?.preload.filter((name) => modules.includes(name)) ?? [],
    settings: entry?.settings ?? {},
    warnings: [],
    origin: known.origin,
  });
  if (!parsed.success) {
    throw badSource(
      `${known.source} has a name or version that a bundle can't have:\n${z.prettifyError(parsed.error)}`,
    );
  }
  return parsed.data;
}
