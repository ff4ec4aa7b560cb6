/**
 * Quorate may be installed where only root can read it, as under /root. Programs that run as another user then start
 * from a copy in the cache. Root owns the copy, and brings it up to date in its place, as a package manager would.
 */
import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import * as fs from "node:fs";
import path from "node:path";
import { canRead } from "./as-user.ts";
import { cacheRoot } from "./cache-root.ts";
import { commonErrors } from "./error-codes.ts";
import { findOsUser, type OsUser } from "./os-user.ts";

/** Turns the path of a file of the installation into one that the user can read. Leaves other words as they are. */
export type Relocate = (word: string) => string;

/** The directory with the program and all its dependencies: a clone, a global package, or a project's node_modules. */
export function installationOf(file: string): string {
  for (let at = path.dirname(file); at !== path.dirname(at); at = path.dirname(at)) {
    if (fs.existsSync(path.join(at, "node_modules", "pino"))) {
      const modules = path.join(at, "node_modules");
      return file.startsWith(`${modules}/`) ? modules : at;
    }
  }
  throw commonErrors.error("no_rights", `${file} is in no installation of Quorate`);
}

function copyPlace(source: string, user: OsUser): string {
  const key = createHash("sha256").update(source).digest("hex").slice(0, 12);
  return path.join(cacheRoot(), "programs", `${key}-${user.uid}`);
}

const isSame = (from: fs.Stats, to: fs.Stats | undefined): boolean =>
  to?.size === from.size && Math.abs(to.mtimeMs - from.mtimeMs) < 1;

/** Hidden files of a clone may be secrets, and no program needs them or `build`. */
const isNeeded = (name: string, depth: number): boolean =>
  name !== ".cache" && (depth > 0 || (name !== "build" && !name.startsWith(".")));

/** npm writes its list whenever it changes node_modules, so these many files needn't be compared at each start. */
const npmList = ".package-lock.json";
const ownPackages = "@quorate";

function mirror(from: string, to: string, depth: number): void {
  const [source, target] = [fs.lstatSync(from), fs.lstatSync(to, { throwIfNoEntry: false })];
  if (target !== undefined && (target.mode ^ source.mode) & fs.constants.S_IFMT) {
    fs.rmSync(to, { recursive: true });
    mirror(from, to, depth);
  } else if (source.isDirectory()) {
    mirrorDirectory(from, to, depth);
  } else if (source.isSymbolicLink() && (target && fs.readlinkSync(to)) !== fs.readlinkSync(from)) {
    fs.rmSync(to, { force: true });
    fs.symlinkSync(fs.readlinkSync(from), to);
  } else if (source.isFile() && !isSame(source, target)) {
    // A running program keeps the file that it has opened.
    const draft = `${to}.quorate-new`;
    fs.copyFileSync(from, draft, fs.constants.COPYFILE_FICLONE);
    fs.chownSync(draft, 0, 0);
    fs.chmodSync(draft, source.mode & 0o100 ? 0o755 : 0o644);
    fs.utimesSync(draft, source.atimeMs / 1000, source.mtimeMs / 1000);
    fs.renameSync(draft, to);
  }
}

function mirrorDirectory(from: string, to: string, depth: number): void {
  const list = fs.statSync(path.join(from, npmList), { throwIfNoEntry: false });
  if (list !== undefined && isSame(list, fs.statSync(path.join(to, npmList), { throwIfNoEntry: false }))) {
    // The launcher repairs the links to our own packages without npm.
    if (fs.existsSync(path.join(from, ownPackages))) {
      mirror(path.join(from, ownPackages), path.join(to, ownPackages), depth + 1);
    }
    return;
  }
  fs.mkdirSync(to, { recursive: true });
  fs.chmodSync(to, 0o755);
  const names = new Set(fs.readdirSync(from).filter((name) => name !== npmList && isNeeded(name, depth)));
  for (const name of fs.readdirSync(to).filter((each) => !names.has(each))) {
    fs.rmSync(path.join(to, name), { recursive: true });
  }
  for (const name of [...names, ...(list === undefined ? [] : [npmList])]) {
    mirror(path.join(from, name), path.join(to, name), depth + 1);
  }
}

/** `source` is a directory or a file. Callers at the same time wait for each other. */
function copyFor(user: OsUser, source: string): string {
  const place = copyPlace(source, user);
  const umask = process.umask(0o022);
  fs.mkdirSync(place, { recursive: true });
  process.umask(umask);
  fs.chownSync(place, 0, user.gid);
  fs.chmodSync(place, 0o750);
  if (!canRead(user, place)) {
    throw commonErrors.error(
      "cache_closed",
      `the user ${user.name} can read neither ${source} nor the cache ${cacheRoot()}: set QUORATE_CACHE_DIR to a directory that every user can enter`,
    );
  }
  const copy = path.join(place, path.basename(source));
  const lock = fs.openSync(path.join(place, ".lock"), "w", 0o600);
  try {
    spawnSync("flock", ["3"], { stdio: ["ignore", "ignore", "inherit", lock] });
    mirror(source, copy, 0);
  } finally {
    fs.closeSync(lock);
  }
  return copy;
}

/** Only for root. `file` is any file of the installation. */
export function readableProgram(user: OsUser, file = import.meta.filename): Relocate {
  const installation = installationOf(file);
  const modules = path.basename(installation) === "node_modules" ? "." : "node_modules";
  // A strict umask may have closed only what was installed or pulled last.
  const probes = [file, path.join(installation, modules, "pino", "package.json")];
  const sources = probes.every((probe) => canRead(user, probe)) ? [] : [installation];
  if (!sources.some((each) => process.execPath.startsWith(`${each}/`)) && !canRead(user, process.execPath)) {
    sources.push(process.execPath);
  }
  const copies = sources.map((source) => ({ source, copy: copyFor(user, source) }));
  return (word) => {
    const found = copies.find(({ source }) => word === source || word.startsWith(`${source}/`));
    return found === undefined ? word : found.copy + word.slice(found.source.length);
  };
}

/** Before an upgrade: nodes that run from a copy look there for the installed release. */
export function refreshProgramCopy(): void {
  const user = process.getuid?.() === 0 ? findOsUser("postgres") : undefined;
  if (user !== undefined && fs.existsSync(copyPlace(installationOf(import.meta.filename), user))) {
    readableProgram(user);
  }
}
