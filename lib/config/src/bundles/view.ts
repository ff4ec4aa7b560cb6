/**
 * A view is a directory that looks like an installation of PostgreSQL with bundles in it. It consists of symbolic links
 * to the real installation and to the unpacked bundles, so the installation may be read-only and shared.
 */
import { createHash } from "node:crypto";
import * as fs from "node:fs";
import { copyFile, open, rename, rm } from "node:fs/promises";
import path from "node:path";
import { hasText, writeDurable } from "@quorate/common";

/**
 * These programs look for their files relative to their own place, after resolving links. So they are copied. A hard
 * link would do, but only the owner of a file may make one.
 */
const copiedPrograms = ["postgres", "pg_ctl", "pg_config"];
const copiedFile = "copied-from";

/**
 * The view's directory `share`, as a node's PostgreSQL finds it from its data directory. It replaces the path that an
 * extension was built with. It leads through a link so that it is no longer than Debian's, and fits into a library.
 */
export const sharedFilesPath = "../bundles/postgres/data";

/** A target of a link, or a directory with its entries. */
type Tree = Map<string, string | Tree>;

/** It changes when the installation's server does, also if a package has replaced it in place. */
export function installationPrint(binDir: string): string {
  const { size, mtimeMs, ino } = fs.statSync(path.join(binDir, "postgres"));
  return createHash("sha256").update(`${binDir} ${size} ${mtimeMs} ${ino}`).digest("hex");
}

const isDirectory = (file: string): boolean =>
  fs.statSync(file, { throwIfNoEntry: false })?.isDirectory() === true;

const entriesOf = (directory: string): Tree =>
  new Map(fs.readdirSync(directory).map((name) => [name, path.join(directory, name)]));

/** Turns an entry into a directory of links, so that more can be added to it. */
function opened(tree: Tree, name: string): Tree {
  const before = tree.get(name);
  const entries = typeof before === "string" ? (isDirectory(before) ? entriesOf(before) : undefined) : before;
  const after: Tree = entries ?? new Map();
  tree.set(name, after);
  return after;
}

/** A later file replaces an earlier one of the same name. */
function overlay(tree: Tree, name: string, source: string): void {
  if (!isDirectory(source)) {
    tree.set(name, source);
    return;
  }
  const inner = opened(tree, name);
  for (const entry of fs.readdirSync(source)) {
    overlay(inner, entry, path.join(source, entry));
  }
}

/** Changes only what differs, so a server that runs from the view never misses a file that stays. */
function writeTree(directory: string, tree: Tree, kept: readonly string[] = []): void {
  fs.mkdirSync(directory, { recursive: true, mode: 0o755 });
  const present = new Map(
    fs.readdirSync(directory, { withFileTypes: true }).map((each) => [each.name, each]),
  );
  for (const name of present.keys()) {
    if (!tree.has(name) && !kept.includes(name)) {
      fs.rmSync(path.join(directory, name), { recursive: true, force: true });
    }
  }
  for (const [name, wanted] of tree) {
    const [file, has] = [path.join(directory, name), present.get(name)];
    const isRight =
      typeof wanted === "string"
        ? has?.isSymbolicLink() === true && fs.readlinkSync(file) === wanted
        : has?.isDirectory() === true;
    if (!isRight && has !== undefined) {
      fs.rmSync(file, { recursive: true, force: true });
    }
    if (typeof wanted !== "string") {
      writeTree(file, wanted, name === "bin" ? [...copiedPrograms, copiedFile] : []);
    } else if (!isRight) {
      fs.symlinkSync(wanted, file);
    }
  }
}

/** `unpacked` are the directories of bundles. This may be repeated while a server runs from the view. */
export function linkView(view: string, binDir: string, unpacked: readonly string[]): void {
  const tree = entriesOf(path.dirname(fs.realpathSync(binDir)));
  const programs = opened(tree, "bin");
  // These two are always directories of links, so that adding a bundle never has to replace them.
  opened(tree, "lib");
  opened(opened(tree, "share"), "extension");
  for (const directory of unpacked) {
    for (const name of ["bin", "lib", "share"].filter((each) => isDirectory(path.join(directory, each)))) {
      overlay(tree, name, path.join(directory, name));
    }
  }
  tree.set(path.basename(sharedFilesPath), "share");
  for (const name of copiedPrograms) {
    programs.delete(name);
  }
  writeTree(view, tree);
}

/** Makes a view or brings it up to date, while no server runs from it. Returns its bin directory. */
export async function makeView(view: string, binDir: string, unpacked: readonly string[]): Promise<string> {
  linkView(view, binDir, unpacked);
  const bin = path.join(view, "bin");
  const [marker, print] = [path.join(bin, copiedFile), installationPrint(binDir)];
  if (hasText(marker, print) && copiedPrograms.every((name) => fs.existsSync(path.join(bin, name)))) {
    return bin;
  }
  await rm(marker, { force: true });
  for (const name of copiedPrograms) {
    const copy = path.join(bin, name);
    await copyFile(path.join(binDir, name), `${copy}.new`, fs.constants.COPYFILE_FICLONE);
    await using handle = await open(`${copy}.new`, "r");
    await handle.sync();
    await rename(`${copy}.new`, copy);
  }
  await writeDurable(marker, print, { mode: 0o644 });
  return bin;
}

/** Whether the view was made from the server that this installation has now. */
export function isViewOf(view: string, binDir: string): boolean {
  const isInstalled = fs.existsSync(path.join(binDir, "postgres"));
  return isInstalled && hasText(path.join(view, "bin", copiedFile), installationPrint(binDir));
}

/** Returns the bin directory of the view if that was made from these programs, and otherwise `binDir`. */
export async function viewedPrograms(view: string, binDir: string): Promise<string> {
  return isViewOf(view, binDir) ? path.join(view, "bin") : binDir;
}
