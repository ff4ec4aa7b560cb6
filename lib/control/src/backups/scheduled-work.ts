/**
 * A copy runs no scheduled work until its operator says so, because that work could drop the data that the restore has
 * saved, or write to other systems beside the original. Such work needs a background worker of a preloaded library, so
 * every library that can start one is paused.
 */
import { readFile, realpath } from "node:fs/promises";
import path from "node:path";
import { bundlesIn } from "@quorate/config/bundles/list.ts";
import { BundleStore } from "@quorate/config/bundles/store.ts";
import { libraryNames, moduleName, pausedSetting } from "@quorate/config/paused-libraries.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { findInCatalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { shellWord, warn } from "../report.ts";

/** These stay loaded, because their data can't be read or their jobs changed without them. A setting stops the jobs. */
const switches: ReadonlyMap<string, readonly [name: string, off: string]> = new Map([
  ["pg_cron", ["cron.launch_active_jobs", "off"]],
  ["timescaledb", ["timescaledb.max_background_workers", "0"]],
]);

/** Their workers run no jobs. */
const harmless = ["quorate", "pg_prewarm"];

/** A file that can't be read can't be preloaded either. */
async function startsWorkers(file: string): Promise<boolean> {
  const code = await readFile(`${file.replace(/\.so$/, "")}.so`).catch(() => Buffer.alloc(0));
  return ["RegisterBackgroundWorker\0", "RegisterDynamicBackgroundWorker\0"].some((name) =>
    code.includes(name),
  );
}

/** Returns the names of the preloaded libraries that may run scheduled work. */
async function schedulersOf(settings: Settings, { dir, postgres }: SidecarConfig): Promise<string[]> {
  const store = new BundleStore(dir);
  const preloads = libraryNames({ ...postgres.settings, ...settings }["shared_preload_libraries"]);
  const places = [path.join(await realpath(postgres.binDir), "../lib")];
  const found = new Set<string>();
  for (const { name, sha256 } of bundlesIn(settings)) {
    const manifest = await store.unpacked(sha256).catch(() => undefined);
    if (manifest === undefined) {
      // The copy lacks the files, and must not begin the work when it gets them.
      for (const library of findInCatalogue(name)?.preload ?? [name]) {
        found.add(library);
      }
      continue;
    }
    preloads.push(...manifest.preload);
    places.push(path.join(store.treeOf(sha256), "lib"));
  }
  for (const library of preloads) {
    const name = moduleName(library);
    const files = places.map((place) => path.resolve(place, library.replace(/^\$libdir\//, "")));
    if (switches.has(name) || (await Promise.all(files.map(startsWorkers))).includes(true)) {
      found.add(name);
    }
  }
  return [...found].filter((name) => !harmless.includes(name)).sort();
}

/** Returns the copy's settings, and tells the operator how to resume the work. The copy must have its bundles. */
export async function pauseScheduledWork(settings: Settings, into: SidecarConfig): Promise<Settings> {
  const schedulers = await schedulersOf(settings, into);
  if (schedulers.length === 0) {
    return settings;
  }
  const unloaded = schedulers.filter((name) => !switches.has(name));
  const changes = schedulers.map((name) => switches.get(name)).filter((each) => each !== undefined);
  if (unloaded.length > 0) {
    changes.push([pausedSetting, unloaded.join()]);
  }
  const undo = changes.map(([name, off]) => {
    const before = String(settings[name] ?? off);
    return before === off || name === pausedSetting
      ? `--unset ${name}`
      : `--value ${shellWord(`${name}=${before}`)}`;
  });
  const effects = schedulers.map(
    (name) => `${name} ${switches.has(name) ? "starts no jobs" : "is not loaded"}`,
  );
  warn(
    `Scheduled work is paused: ${effects.join(", ")}. When you have checked the data and the jobs, run "quorate cluster set ${undo.join(" ")}" on the new cluster. Name that with --dir or --at, or the command may reach the original.`,
  );
  return { ...settings, ...Object.fromEntries(changes) };
}
