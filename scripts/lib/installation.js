// What the programs that start before TypeScript know about their installation. Plain JavaScript for any Node >= 20.
import { spawn } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, renameSync, symlinkSync } from "node:fs";
import os from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";

export const root = path.resolve(path.dirname(fileURLToPath(import.meta.url)), "../..");

/** Or laid out as one, like the Debian package. An npm package runs dist/: Node strips no types in node_modules. */
export const isClone =
  ["package-lock.json", "node_modules/@quorate"].some((name) => existsSync(path.join(root, name))) &&
  !root.split(path.sep).includes("node_modules");

/** It has only the program, so it needs no install script. */
export const nodePackage = `node-${process.platform}-${process.arch}`;

/** The Node that package.json pins, if it is installed. */
export function pinnedNode() {
  // A project that has installed us may have a package "node" of its own.
  const names = isClone ? ["node", nodePackage] : [nodePackage];
  for (let dir = root; ; dir = path.dirname(dir)) {
    const found = names.map((name) => path.join(dir, "node_modules", name, "bin", "node")).find(existsSync);
    if (found !== undefined || dir === path.dirname(dir)) {
      return found;
    }
  }
}

/** After `git pull`, node_modules may lack the links to new packages of ours, and have stale links to those that moved. */
export function repairClone() {
  const lockFile = path.join(root, "package-lock.json");
  const packages = existsSync(lockFile) ? JSON.parse(readFileSync(lockFile, "utf8")).packages : {};
  const stale = Object.entries(packages).filter(
    ([where, { link }]) => link === true && !existsSync(path.join(root, where, "package.json")),
  );
  try {
    for (const [where, { resolved }] of stale) {
      const name = path.join(root, where);
      // Another command may be doing the same.
      const draft = `${name}.${process.pid}`;
      mkdirSync(path.dirname(name), { recursive: true });
      symlinkSync(path.relative(path.dirname(where), resolved), draft);
      renameSync(draft, name);
    }
  } catch (error) {
    giveUp(
      `node_modules is older than the clone. Run "npm install" in ${root} as its owner (${error.message}).`,
    );
  }
}

/** As in lib/common/src/cache-root.ts. */
export function cacheRoot() {
  if (process.env.QUORATE_CACHE_DIR) {
    return path.resolve(process.env.QUORATE_CACHE_DIR);
  }
  return process.getuid() === 0
    ? "/var/cache/quorate"
    : path.join(process.env.XDG_CACHE_HOME ?? path.join(os.homedir(), ".cache"), "quorate");
}

/** Undefined: it can't be made. The user that PostgreSQL runs as must get through the directories above it. */
export function makeCacheDirectory(...names) {
  const umask = process.umask(0o022);
  try {
    const directory = path.join(cacheRoot(), ...names);
    mkdirSync(directory, { recursive: true });
    return directory;
  } catch {
    return undefined;
  } finally {
    process.umask(umask);
  }
}

export function giveUp(text) {
  process.stderr.write(`quorate: ${text}\n`);
  process.exit(1);
}

/** Runs a program on our terminal, and ends as it does. */
export function handOver(command, args, env = process.env) {
  const child = spawn(command, args, { stdio: "inherit", env });
  // A terminal sends Ctrl-C to all processes in the foreground. A program that runs us signals only us.
  process.on("SIGINT", () => {
    if (!process.stdin.isTTY) {
      child.kill("SIGINT");
    }
  });
  for (const signal of ["SIGTERM", "SIGHUP", "SIGQUIT"]) {
    process.on(signal, () => child.kill(signal));
  }
  child.on("error", (error) => giveUp(`could not start ${command}: ${error.message}`));
  child.on("exit", (code, signal) =>
    process.exit(signal === null ? (code ?? 1) : 128 + (os.constants.signals[signal] ?? 0)),
  );
}
