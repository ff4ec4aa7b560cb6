/** The directory with all of Quorate's programs. The Debian package has it as /opt/quorate, and the archive as its top. */
import { existsSync } from "node:fs";
import { symlink, writeFile } from "node:fs/promises";
import path from "node:path";
import { pinnedReleases } from "@quorate/config/programs/postgres/release.ts";
import { makeWrapper } from "@quorate/config/programs/private-root.ts";
import type { Progress } from "@quorate/config/programs/progress.ts";
import {
  type Component,
  glibcVersion,
  type Manifest,
  manifestName,
  nativeSourcesHash,
} from "@quorate/config/programs/release/manifest.ts";
import { ensurePostgres } from "../../build-postgres.ts";
import { ensurePgbackrest } from "../../pgbackrest.ts";
import { contentsOf } from "../deb.ts";
import {
  addDependencies,
  addPostgres,
  addSources,
  call,
  copy,
  postgresDirectory,
  readJson,
} from "../deb-files.ts";
import { repoRoot } from "../repo.ts";
import { packagesIn } from "./debian-sources.ts";
import { addExtensions } from "./extensions.ts";
import { cpeOf, packageUrl } from "./sbom.ts";

/** What the maker of a package or a release decides. */
export type Edition = Pick<Manifest, "version" | "commit" | "verified"> & {
  /** Compress quickly, at the price of larger files. */
  readonly fast: boolean;
  /** Whether the catalogue's small extensions are included. */
  readonly extensions: boolean;
};

export type Installation = {
  readonly manifest: Manifest;
  /** PostgreSQL's programs and libraries. */
  readonly binaries: readonly string[];
  /** Node, and the gateway's addon. */
  readonly runtime: readonly string[];
  /** Why each missing extension was left out. */
  readonly omissions: readonly string[];
};

export const pinnedNode = "node_modules/node/bin/node";

/** The packaged gateway builds it, so it has the name that the gateway will look for. Returns the file. */
function addNativeTransport(root: string): Promise<string> {
  const script = `
    const build = require("./gateway/src/transport/native-build.ts").buildNative(undefined, process.cwd() + "/gateway/native/build");
    if (build.file === undefined) throw new Error("the native transport was not built: " + build.reason);
    console.log(build.file);`;
  return call(root, path.join(root, pinnedNode), "--input-type=commonjs", "--eval", script);
}

/** Asks the packaged programs, so that the list of contents says the same as `quorate doctor`. */
export async function faultsOfPostgres(root: string, version: string): Promise<string[]> {
  const script = `
    const { securityWarnings } = require("./lib/control/src/status/postgres-security.ts");
    console.log(JSON.stringify(securityWarnings([process.argv[1]])));`;
  const node = path.join(root, pinnedNode);
  return JSON.parse(await call(root, node, "--input-type=commonjs", "--eval", script, version));
}

async function addPgbackrest(root: string): Promise<Component[]> {
  const { command, version } = await ensurePgbackrest({ privateOnly: true });
  const own = path.join(root, "pgbackrest/root");
  const unused = /^usr\/share\/(man|locale|lintian)$|^usr\/share\/doc\/[^/]+\/(?!copyright$)/;
  const unpacked = path.resolve(command, "../../root");
  await copy(unpacked, own, (file) => !unused.test(file));
  await makeWrapper(own, path.join(root, "pgbackrest/bin/pgbackrest"), "usr/bin/pgbackrest");
  return [{ name: "pgBackRest", version, license: "MIT" }, ...(await packagesIn(unpacked, "pgBackRest"))];
}

async function npmPackages(): Promise<Component[]> {
  const lock = await readJson("package-lock.json");
  return contentsOf(lock)
    .dependencies.filter((each) => existsSync(path.join(repoRoot, each)))
    .map((directory) => {
      const { version, license } = lock.packages[directory];
      const name: string = lock.packages[directory].name ?? directory.split("node_modules/").at(-1);
      return { name: `${name} (npm)`, version, license, purl: packageUrl("npm", name, version) };
    });
}

export const writeManifest = (root: string, manifest: Manifest): Promise<void> =>
  writeFile(path.join(root, manifestName), `${JSON.stringify(manifest, null, 2)}\n`);

export async function addInstallation(
  root: string,
  edition: Edition,
  progress: Progress,
): Promise<Installation> {
  const { version, commit, verified } = edition;
  progress("collecting the files");
  await addSources(root, version);
  await addDependencies(root);
  await copy(path.join(repoRoot, "LICENSE"), path.join(root, "LICENSE"));
  // Messages name the manual's pages, and its procedures and links need the others.
  for (const name of ["docs", "examples", "deploy/monitoring", "CHANGELOG.md"]) {
    await copy(path.join(repoRoot, name), path.join(root, name), (file) => !file.endsWith(".test.yml"));
  }
  const { node } = process.versions;
  const omissions: string[] = [];
  const components: Component[] = [
    { name: "Node", version: node, license: "MIT", cpe: cpeOf("nodejs", "node.js", node) },
    ...(await addPgbackrest(root)),
  ];
  const binaries: string[] = [];
  const postgres: Record<string, string> = {};
  // All of them, or a node that runs one would lose its programs with the next package.
  for (const { major } of pinnedReleases) {
    const build = await ensurePostgres({ major });
    const target = path.join(root, postgresDirectory(major));
    binaries.push(...(await addPostgres(build.prefix, target)));
    await copy(path.join(build.sourceTree, "COPYRIGHT"), path.join(target, "COPYRIGHT"));
    postgres[major] = build.version;
    const cpe = cpeOf("postgresql", "postgresql", build.version);
    const warnings = await faultsOfPostgres(root, build.version);
    components.push({ name: "PostgreSQL", version: build.version, license: "PostgreSQL", cpe, warnings });
    if (edition.extensions) {
      const added = await addExtensions(target, verified, { prefix: build.prefix, progress });
      components.push(...added.components);
      omissions.push(...added.omissions);
    }
  }
  await symlink("postgres", path.join(root, "postgres-18"));
  const addon = await addNativeTransport(root);
  const manifest = {
    version,
    commit,
    verified,
    architecture: process.arch,
    glibc: glibcVersion() ?? "",
    nativeSources: nativeSourcesHash(),
    postgres,
    components: [...components, ...(await npmPackages())],
  };
  await writeManifest(root, manifest);
  return { manifest, binaries, runtime: [path.join(root, pinnedNode), addon], omissions };
}
