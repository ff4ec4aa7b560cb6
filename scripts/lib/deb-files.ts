/** Copies the files that the Debian package takes from the clone and from the cache. */
import { existsSync, globSync } from "node:fs";
import { cp, mkdir, readFile, symlink, writeFile } from "node:fs/promises";
import path from "node:path";
import { run } from "@quorate/common";
import { contentsOf, isNeededToRun } from "./deb.ts";
import { repoRoot } from "./repo.ts";

/** From the clone, to the package, mode. */
export const staticFiles = [
  ["deploy/quorate.sh", "usr/bin/quorate", "755"],
  ["deploy/quorate.service", "usr/lib/systemd/system/quorate.service", "644"],
  ["deploy/quorate-host.service", "usr/lib/systemd/system/quorate-host.service", "644"],
  ["deploy/quorate-tend.service", "usr/lib/systemd/system/quorate-tend.service", "644"],
  ["deploy/quorate-tend.timer", "usr/lib/systemd/system/quorate-tend.timer", "644"],
  ["deploy/debian/needrestart.conf", "etc/needrestart/conf.d/quorate.conf", "644"],
  ["deploy/debian/conffiles", "DEBIAN/conffiles", "644"],
  ["deploy/debian/postinst", "DEBIAN/postinst", "755"],
  ["deploy/debian/prerm", "DEBIAN/prerm", "755"],
  ["deploy/debian/postrm", "DEBIAN/postrm", "755"],
  ["LICENSE", "usr/share/doc/quorate/copyright", "644"],
] as const;

export const readJson = async (file: string) => JSON.parse(await readFile(path.join(repoRoot, file), "utf8"));

export async function call(cwd: string, command: string, ...args: string[]): Promise<string> {
  return (await run(command, args, { cwd, timeoutMs: 1_800_000 })).stdout.trim();
}

export function copy(
  from: string,
  to: string,
  wanted: (file: string) => boolean = () => true,
): Promise<void> {
  const filter = (file: string) => wanted(path.relative(from, file));
  return cp(from, to, { recursive: true, verbatimSymlinks: true, filter });
}

export async function addSources(root: string, version: string): Promise<void> {
  const { workspaces } = contentsOf(await readJson("package-lock.json"));
  for (const { directory, link } of workspaces) {
    await copy(path.join(repoRoot, directory), path.join(root, directory), isNeededToRun);
    await mkdir(path.join(root, path.dirname(link)), { recursive: true });
    await symlink(path.relative(path.dirname(link), directory), path.join(root, link));
  }
  // It belongs to no workspace, but the launcher imports it.
  await copy(path.join(repoRoot, "scripts/lib"), path.join(root, "scripts/lib"));
  const { name, description, license, type } = await readJson("package.json");
  const manifest = { name, version, description, license, type };
  await writeFile(path.join(root, "package.json"), `${JSON.stringify(manifest, null, 2)}\n`);
}

export async function addDependencies(root: string): Promise<void> {
  const { dependencies } = contentsOf(await readJson("package-lock.json"));
  // Optional ones may be missing. Nested ones have their own entries.
  for (const directory of dependencies.filter((each) => existsSync(path.join(repoRoot, each)))) {
    // *.bare: addons for another runtime than Node.
    const wanted = (file: string) => !/^(node_modules|test)$|\.(map|bare|d\.[cm]?ts)$/.test(file);
    await copy(path.join(repoRoot, directory), path.join(root, directory), wanted);
  }
  // It has this path in every release, because running nodes start their programs again by it.
  await copy(process.execPath, path.join(root, "node_modules/node/bin/node"));
  const licenses = ["node_modules/node-linux-*/LICENSE", "node_modules/node/node_modules/*/LICENSE"];
  for (const file of globSync(licenses, { cwd: repoRoot })) {
    await copy(path.join(repoRoot, file), path.join(root, "node_modules/node/LICENSE"));
  }
}

/** Nodes of earlier releases name "postgres", and have their extensions there. */
export const postgresDirectory = (major: number): string => (major === 18 ? "postgres" : `postgres-${major}`);

/** Headers and PGXS stay, so that extensions can be compiled. Returns the programs and libraries. */
export async function addPostgres(prefix: string, target: string): Promise<string[]> {
  await copy(prefix, target, (file) => file !== "lib/pgxs/src/test");
  const binaries = globSync(["bin/*", "lib/*.so*"], { cwd: target, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map((entry) => path.resolve(target, entry.parentPath, entry.name));
  await call(target, "strip", "--strip-debug", ...binaries, ...globSync("lib/*.a", { cwd: target }));
  // They would look for libpq in the cache where they were built.
  await call(target, "patchelf", "--set-rpath", "$ORIGIN/../lib", ...binaries);
  return binaries;
}
