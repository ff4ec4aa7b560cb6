/** What an unpacked bundle holds, whether its files may go into a view, and the settings that follow from bundles. */
import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import type { BundleStore } from "@quorate/config/bundles/store.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { BundleContents } from "@quorate/proto/management.ts";
import { libraryNames } from "../checks/machine-probes.ts";

/** Returns the versions from which the scripts "NAME--FROM--TO.sql" lead to `target`, including that one. Pure. */
export function versionsLeadingTo(files: readonly string[], extension: string, target: string): string[] {
  const steps = files
    .filter((file) => file.endsWith(".sql"))
    .map((file) => file.slice(0, -".sql".length).split("--"))
    .filter((parts) => parts.length === 3 && parts[0] === extension);
  const reached = new Set([target]);
  // A set also visits the members that are added meanwhile.
  for (const version of reached) {
    for (const [, from = ""] of steps.filter(([, , to]) => to === version)) {
      reached.add(from);
    }
  }
  return [...reached];
}

/** The paths of the files, relative to the bundle's directory. */
export async function filesIn(tree: string): Promise<string[]> {
  const entries = await readdir(tree, { recursive: true, withFileTypes: true });
  return entries
    .filter((each) => each.isFile() && each.parentPath !== tree)
    .map((each) => join(each.parentPath, each.name).slice(tree.length + 1));
}

export async function readContents(
  store: BundleStore,
  sha256: string,
  shownAs?: string,
): Promise<BundleContents> {
  const manifest = await store.unpacked(sha256, shownAs);
  const scripts = (await filesIn(store.treeOf(sha256))).map((file) => file.slice(file.lastIndexOf("/") + 1));
  const updatesFrom = manifest.extensions.map(({ name, version }) => [
    name,
    version === null ? [] : versionsLeadingTo(scripts, name, version),
  ]);
  return { ...manifest, sha256, updatesFrom: Object.fromEntries(updatesFrom) };
}

/** Replication, failover and the sidecar's own sessions depend on these. */
const ownFile =
  /^(lib\/(quorate|plpgsql\.|pgoutput\.|libpq\.|libpqwalreceiver\.)[^/]*|share\/extension\/(quorate|plpgsql\.|plpgsql--)[^/]*|bin\/(postgres|initdb|psql|pg_(ctl|config|basebackup|controldata|checksums|resetwal|upgrade|amcheck|dump|dumpall|restore)))$/;

/** Returns why these files can't join those of the other bundles, which are given by name. Pure. */
export function whyFilesClash(
  files: readonly string[],
  others: ReadonlyMap<string, readonly string[]>,
): string | undefined {
  const own = files.find((file) => ownFile.test(file));
  if (own !== undefined) {
    return `it would replace ${own}, which belongs to Quorate or PostgreSQL`;
  }
  const mine = new Set(files);
  for (const [name, theirs] of others) {
    const both = theirs.find((file) => mine.has(file) && !file.startsWith("share/doc/"));
    if (both !== undefined) {
      return `it has the file ${both}, which ${name} has, too. Remove ${name} first`;
    }
  }
  return undefined;
}

/** A restore replays the WAL before it can read any bundle, so it would stop at the first record of such a library. */
export async function whyNotRestorable(
  tree: string,
  modules: readonly string[],
): Promise<string | undefined> {
  for (const name of modules) {
    if ((await readFile(join(tree, "lib", `${name}.so`))).includes("\0RegisterCustomRmgr\0")) {
      return `its library ${name} writes WAL records of its own kind, so the cluster's backups could not be restored`;
    }
  }
  return undefined;
}

export type Needs = Pick<BundleContents, "preload" | "settings">;

/**
 * Adds what the bundles need to the operator's settings, which win over the defaults. `leftOut` are libraries that
 * must not be preloaded. Pure.
 */
export function settingsWith(
  given: Settings,
  bundles: readonly Needs[],
  app: { readonly database: string; readonly user: string },
  leftOut: readonly string[] = [],
): Settings {
  // A bundle can't know what the cluster's first database and its owner are called.
  const appIn = (name: string): string =>
    /\.(database_name|dbname)$/.test(name) ? app.database : name.endsWith(".role") ? app.user : "app";
  const defaults = bundles
    .flatMap(({ settings }) => Object.entries(settings))
    .map(([name, value]) => [name, value === "app" ? appIn(name) : value]);
  const own = libraryNames(given["shared_preload_libraries"]).filter((name) => !leftOut.includes(name));
  const preloads = new Set([...own, ...bundles.flatMap(({ preload }) => preload)]);
  return { ...Object.fromEntries(defaults), ...given, shared_preload_libraries: [...preloads].join() };
}
