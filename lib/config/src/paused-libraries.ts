/** The libraries that a restored cluster doesn't preload, so that their background workers don't run. Pure. */
import type { Settings } from "./postgres-settings.ts";

/** Its value is a list like that of shared_preload_libraries. Only sidecars read it. */
export const pausedSetting = "quorate_extensions.paused";

export function libraryNames(setting: unknown): string[] {
  return String(setting ?? "")
    .split(",")
    .map((name) => name.trim().replace(/^"(.*)"$/, "$1"))
    .filter((name) => name !== "");
}

/** A library may be named with a directory and a suffix. */
export const moduleName = (library: string): string => library.replace(/^.*\/|\.so$/g, "");

export function withoutPaused(settings: Settings): Settings {
  const paused = libraryNames(settings[pausedSetting]);
  if (paused.length === 0) {
    return settings;
  }
  const preloads = libraryNames(settings["shared_preload_libraries"]);
  const kept = preloads.filter((library) => !paused.includes(moduleName(library)));
  return { ...settings, shared_preload_libraries: kept.join() };
}
