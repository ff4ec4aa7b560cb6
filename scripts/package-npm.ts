/** Makes the two npm packages of a release: quorate, and quorate-client for machines that only manage clusters. */
import * as fs from "node:fs";
import path from "node:path";
import { messageOf, readJsonFile, run } from "@quorate/common";
import { Command } from "commander";
import { addProtoFile, makeDist } from "./lib/dist.js";
import { hideSources } from "./lib/hidden-sources.js";
import { reduceToClient } from "./lib/npm/client.ts";
import { addDeclarations } from "./lib/npm/declarations.ts";
import { repoRoot } from "./lib/repo.ts";

export type NpmOptions = {
  /** The directory for the tarballs. */
  readonly out: string;
  /** Another version than that of package.json. The programs report it, too. */
  readonly stamp?: string | undefined;
};

/** The paths of the tarballs. */
export type NpmPackages = { readonly full: string; readonly client: string };

type Versions = Readonly<Record<string, string>>;

type Manifest = {
  readonly name: string;
  readonly version: string;
  readonly description: string;
  readonly engines: Versions;
  readonly files: readonly string[];
  readonly scripts: Versions;
  readonly dependencies: Versions;
  readonly optionalDependencies: Versions;
  readonly devDependencies?: Versions;
  readonly workspaces?: readonly string[];
  readonly private?: boolean;
  readonly allowScripts?: object;
};

const packTimeoutMs = 900_000;

const writeJson = (file: string, value: object): void =>
  fs.writeFileSync(file, `${JSON.stringify(value, undefined, 2)}\n`);

const only = (versions: Versions, isWanted: (name: string) => boolean): Versions =>
  Object.fromEntries(Object.entries(versions).filter(([name]) => isWanted(name)));

/** What `npm pack` would take from the clone. A copy is packed, so that the clone stays as it is. */
function copyFiles({ files }: Manifest, work: string): void {
  const patterns = files.filter((each) => each !== "dist" && !each.startsWith("!"));
  const exclude = ["node_modules", "build", "dist"];
  const wanted = [...patterns.map((each) => each.replace(/\/\*\*$/, "")), "README.md", "LICENSE"];
  for (const file of fs.globSync(wanted, { cwd: repoRoot, exclude })) {
    fs.cpSync(path.join(repoRoot, file), path.join(work, file), { recursive: true });
  }
}

/** Without what only a clone needs. In particular npm has no script to run when it installs the package. */
function publishedManifest(manifest: Manifest): Manifest {
  const { devDependencies: _, workspaces: __, private: ___, allowScripts: ____, ...rest } = manifest;
  return {
    ...rest,
    scripts: only(rest.scripts, (name) => name === "start"),
  };
}

/** It runs on the machine's own Node, which would otherwise be more than three quarters of its size. */
function clientManifest(full: Manifest, imported: ReadonlySet<string>): Manifest {
  return {
    ...full,
    name: "quorate-client",
    description:
      "The command line and libraries of Quorate, for managing clusters that run on other machines",
    engines: { node: ">=26" },
    files: ["dist", "docs", "CHANGELOG.md", "cli/bin", "proto", "scripts/lib/installation.js"],
    scripts: {},
    dependencies: only(full.dependencies, (name) => imported.has(name)),
    optionalDependencies: only(full.optionalDependencies, (name) => imported.has(name)),
  };
}

async function pack(work: string, manifest: Manifest, out: string): Promise<string> {
  writeJson(path.join(work, "package.json"), manifest);
  const inDist = path.join(work, "dist/package.json");
  writeJson(inDist, { ...readJsonFile<object>(inDist), name: manifest.name });
  const args = ["pack", "--silent", "--ignore-scripts", "--pack-destination", out];
  const { stdout } = await run("npm", args, { cwd: work, timeoutMs: packTimeoutMs });
  return path.join(out, stdout.trim());
}

export async function packageNpm(options: NpmOptions): Promise<NpmPackages> {
  const out = path.resolve(options.out);
  const own = readJsonFile<Manifest>(path.join(repoRoot, "package.json"));
  const manifest = { ...own, version: options.stamp ?? own.version };
  // Below the clone, where the compiler finds the dependencies.
  const parent = path.join(repoRoot, "build");
  for (const directory of [out, parent]) {
    fs.mkdirSync(directory, { recursive: true });
  }
  const work = fs.mkdtempSync(path.join(parent, "npm-"));
  try {
    copyFiles(manifest, work);
    writeJson(path.join(work, "package.json"), manifest);
    addProtoFile(work);
    makeDist(work);
    addDeclarations(work);
    hideSources(work);
    const published = publishedManifest(manifest);
    const full = await pack(work, published, out);
    writeJson(path.join(work, "package.json"), manifest);
    return { full, client: await pack(work, clientManifest(published, reduceToClient(work)), out) };
  } finally {
    fs.rmSync(work, { recursive: true, force: true });
  }
}

async function main(): Promise<void> {
  const command = new Command("package-npm")
    .description("make quorate-<version>.tgz and quorate-client-<version>.tgz, and print their paths")
    .option("--out <directory>", "where to put them", path.join(repoRoot, "build"))
    .option("--stamp <version>", "another version than that of package.json; the programs report it, too")
    .parse();
  const { full, client } = await packageNpm(command.opts<NpmOptions>());
  console.log(`${full}\n${client}`);
}

if (import.meta.main) {
  await main().catch((error: unknown) => {
    console.error(`package-npm: ${messageOf(error)}`);
    process.exitCode = 1;
  });
}
