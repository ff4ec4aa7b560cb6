/** The addon of the native transport. Without it the gateway runs on Node's own sockets. */
import { fileURLToPath } from "node:url";
import { type AddonBuild, buildAddon } from "@quorate/common";

const ownSources = fileURLToPath(new URL("../../native/", import.meta.url));

export type NativeBuild = AddonBuild;

/** Finds the built addon that belongs to these sources, or makes it: in the cache, unless `directory` is given. */
export function buildNative(sources = ownSources, directory?: string): NativeBuild {
  return buildAddon(sources, directory);
}
