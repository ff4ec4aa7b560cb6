/** This clone as users get it from npm. It is packed from a copy, so that tests at the same time do not meet. */
import { existsSync } from "node:fs";
import { cp, mkdir, readFile, rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { repoRoot } from "../../../../scripts/lib/repo.ts";

const timeoutMs = 900_000;

/** Without the clone's Node and tools. */
export const machinePath: string = (process.env["PATH"] ?? "")
  .split(":")
  .filter((directory) => !directory.startsWith(repoRoot))
  .join(":");

/** The files that git would commit. `version` replaces that of package.json. */
export async function copyClone(copy: string, version?: string): Promise<void> {
  const listing = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
  const files = (await run("git", listing, { cwd: repoRoot })).stdout.split("\0");
  for (const file of files.filter((each) => each !== "" && existsSync(path.join(repoRoot, each)))) {
    await cp(path.join(repoRoot, file), path.join(copy, file), { verbatimSymlinks: true });
  }
  if (version !== undefined) {
    const manifest = path.join(copy, "package.json");
    await writeFile(manifest, JSON.stringify({ ...JSON.parse(await readFile(manifest, "utf8")), version }));
  }
}

/** `npm pack`. Returns the tarball, which is in `directory`. */
export async function packClone(directory: string, version?: string): Promise<string> {
  const copy = path.join(directory, "clone-to-pack");
  await copyClone(copy, version);
  // The copy has no node_modules, and would fetch the Node that runs this.
  const env = { PATH: `${path.dirname(process.execPath)}:${process.env["PATH"]}` };
  const { stdout } = await run("npm", ["pack", "--silent", "--pack-destination", directory], {
    cwd: copy,
    env,
    timeoutMs,
  });
  await rm(copy, { recursive: true });
  return path.join(directory, stdout.trim().split("\n").at(-1) ?? "");
}

/** `npm install` of a tarball or a git URL into a project, or with --global into a prefix. Returns the command. */
export async function installPackage(
  spec: string,
  prefix: string,
  options: readonly string[] = [],
): Promise<string> {
  await mkdir(prefix, { recursive: true });
  const quiet = ["--prefer-offline", "--no-audit", "--no-fund"];
  await run("npm", ["install", "--prefix", prefix, ...quiet, ...options, spec], {
    cwd: prefix,
    env: { PATH: machinePath },
    timeoutMs,
  });
  return path.join(prefix, options.includes("--global") ? "bin" : "node_modules/.bin", "quorate");
}
