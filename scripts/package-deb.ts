/** Makes the Debian package of a node, for this machine's release and architecture (docs/install.md). */

import { mkdir, mkdtemp, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { messageOf, run } from "@quorate/common";
import { Command } from "commander";
import { ensurePostgres } from "./build-postgres.ts";
import { controlFile, debianVersion } from "./lib/deb.ts";
import {
  addDependencies,
  addPostgres,
  addSources,
  call,
  copy,
  postgresDirectory,
  readJson,
  staticFiles,
} from "./lib/deb-files.ts";
import { pinnedReleases } from "./lib/postgres/release.ts";
import { makeWrapper } from "./lib/private-root.ts";
import { terminalProgress } from "./lib/progress.ts";
import { repoRoot } from "./lib/repo.ts";
import { ensurePgbackrest } from "./pgbackrest.ts";

const home = "opt/quorate";
const pinnedNode = "node_modules/node/bin/node";

/** The packaged gateway builds it, so it has the name that the gateway will look for. Returns the file. */
function addNativeTransport(root: string): Promise<string> {
  const script = `
    const build = require("./gateway/src/transport/native-build.ts").buildNative(undefined, process.cwd() + "/gateway/native/build");
    if (build.file === undefined) throw new Error("the native transport was not built: " + build.reason);
    console.log(build.file);`;
  return call(root, path.join(root, pinnedNode), "--input-type=commonjs", "--eval", script);
}

/** All of them, or a node that runs one would lose its programs with the next package. */
async function addMajors(root: string): Promise<{ binaries: string[]; postgresVersion: string }> {
  const [binaries, versions]: [string[], string[]] = [[], []];
  for (const { major } of pinnedReleases) {
    const { prefix, sourceTree, version } = await ensurePostgres({ major });
    const target = path.join(root, postgresDirectory(major));
    binaries.push(...(await addPostgres(prefix, target)));
    await copy(path.join(sourceTree, "COPYRIGHT"), path.join(target, "COPYRIGHT"));
    versions.push(version);
  }
  await symlink("postgres", path.join(root, "postgres-18"));
  return { binaries, postgresVersion: versions.join(" and ") };
}

async function addPgbackrest(tree: string): Promise<void> {
  const { command } = await ensurePgbackrest({ privateOnly: true });
  const root = path.join(tree, home, "pgbackrest/root");
  const unused = /^usr\/share\/(man|locale|lintian)$|^usr\/share\/doc\/[^/]+\/(?!copyright$)/;
  await copy(path.resolve(command, "../../root"), root, (file) => !unused.test(file));
  const script = path.resolve(root, "../bin/pgbackrest");
  await makeWrapper(root, script, "usr/bin/pgbackrest");
  await writeFile(script, (await readFile(script, "utf8")).replaceAll(tree, ""));
}

/** The system's packages that these files need. Their names change with each release of Debian. */
async function librariesOf(work: string, binaries: readonly string[]): Promise<string> {
  await writeFile(
    path.join(work, "debian/control"),
    "Source: quorate\n\nPackage: quorate\nArchitecture: any\n",
  );
  const output = await call(work, "dpkg-shlibdeps", "-O", "--warnings=0", ...binaries);
  return output.replace("shlibs:Depends=", "");
}

type Options = { readonly out: string; readonly stamp?: string; readonly fast?: boolean };

async function makePackage(work: string, options: Options): Promise<string> {
  const version: string = options.stamp ?? (await readJson("package.json")).version;
  const architecture = await call(work, "dpkg", "--print-architecture");
  const file = path.resolve(options.out, `quorate_${debianVersion(version)}_${architecture}.deb`);
  const progress = terminalProgress(path.basename(file));
  const tree = path.join(work, "debian/quorate");
  const root = path.join(tree, home);

  progress("collecting the files");
  for (const [from, to, mode] of staticFiles) {
    await call(repoRoot, "install", "-D", `--mode=${mode}`, from, path.join(tree, to));
  }
  await addSources(root, version);
  await addDependencies(root);
  // Messages name its pages.
  await copy(path.join(repoRoot, "docs"), path.join(root, "docs"));
  await addPgbackrest(tree);
  const { binaries, postgresVersion } = await addMajors(root);
  const addon = await addNativeTransport(root);

  progress("finding the libraries that they need");
  const libraries = await librariesOf(work, [...binaries, addon, path.join(root, pinnedNode)]);
  const sizeKiB = Number.parseInt(await call(tree, "du", "-sk", "."), 10);
  const facts = { version, architecture, postgresVersion, libraries, sizeKiB };
  await writeFile(path.join(tree, "DEBIAN/control"), controlFile(facts));

  progress(options.fast === true ? "compressing" : "compressing, which takes minutes without --fast");
  await call(tree, "chmod", "-R", "u=rwX,go=rX", ".");
  await mkdir(options.out, { recursive: true });
  const compression = options.fast === true ? ["-Zzstd", "-z1"] : ["-Zxz"];
  await call(work, "dpkg-deb", "--root-owner-group", ...compression, "--build", tree, file);
  return file;
}

async function main(): Promise<void> {
  const command = new Command("package-deb")
    .description("make quorate_<version>_<architecture>.deb, and print its path")
    .option("--out <directory>", "where to put it", path.join(repoRoot, "build"))
    .option("--stamp <version>", "another version than that of package.json; the programs report it, too")
    .option("--fast", "compress quickly; the file is larger")
    .parse();
  for (const tool of ["dpkg-shlibdeps", "patchelf"]) {
    await run(tool, ["--version"]).catch(() => {
      throw new Error(`${tool} is missing. As root, run: apt-get install dpkg-dev patchelf`);
    });
  }
  const work = await mkdtemp(path.join(tmpdir(), "quorate-deb-"));
  try {
    console.log(await makePackage(work, command.opts<Options>()));
  } finally {
    await rm(work, { recursive: true, force: true });
  }
}

await main().catch((error: unknown) => {
  console.error(`package-deb: ${messageOf(error)}`);
  process.exitCode = 1;
});
