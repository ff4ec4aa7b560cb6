/** The added extensions of simulated nodes. The file of such a bundle is its manifest, as JSON. */
import { type BundleManifest, bundleManifestSchema } from "@quorate/config/bundle.ts";
import { bundlesIn } from "@quorate/config/bundles/list.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { BundleContents, OperationHandlers } from "@quorate/proto/management.ts";
import type { SimulatedNode } from "./simulated-node.ts";

const major = 18;
/** The only bundle that needs a restart. */
export const preloadedName = "preloaded";

/** It has one extension of the same name, which can be updated from version 1. */
export function manifestOf(name: string, version: string): BundleManifest {
  const modules = name === preloadedName ? [name] : [];
  return {
    format: 1,
    name,
    version,
    major,
    builtFor: null,
    architecture: null,
    glibc: null,
    systemLibraries: [],
    systemPackages: [],
    extensions: [{ name, version }],
    modules,
    programs: [],
    preload: modules,
    settings: {},
    warnings: [],
    origin: { kind: "source" },
  };
}

export const preloadsOf = (settings: Settings): string | undefined =>
  bundlesIn(settings).find(({ name }) => name === preloadedName)?.sha256;

export function contentsOn({ id, machine }: SimulatedNode, sha256: string): BundleContents {
  const file = machine.bundles[sha256];
  if (file === undefined) {
    throw new Error(`${id} lacks the bundle ${sha256}`);
  }
  const manifest = bundleManifestSchema.parse(JSON.parse(atob(file)));
  return { ...manifest, sha256, updatesFrom: { [manifest.name]: ["1"] } };
}

/** `peers`: the nodes of its shard, from which it fetches the files that it lacks. */
export function bundleOperationsOf(
  node: SimulatedNode,
  peers: () => readonly SimulatedNode[],
  changed: () => void,
): Partial<OperationHandlers> {
  const { machine, shared } = node;
  const store = (sha256: string, file: string | undefined): void => {
    if (file !== undefined) {
      machine.bundles[sha256] = file;
      changed();
    }
  };
  return {
    async bundles() {
      const bundles = bundlesIn(shared.record.settings).map((each) =>
        each.sha256 in machine.bundles ? { ...each, contents: contentsOn(node, each.sha256) } : each,
      );
      return { major, bundles };
    },
    async readBundle({ sha256 }) {
      const data = machine.bundles[sha256];
      return data === undefined ? null : { data, totalBytes: atob(data).length };
    },
    async putBundle({ sha256, data }) {
      store(sha256, data);
      return {};
    },
    openBundle: async ({ sha256 }) => contentsOn(node, sha256),
    async tryBundles({ bundles }) {
      return bundles.map(({ sha256 }) => {
        store(sha256, peers().flatMap((peer) => peer.machine.bundles[sha256] ?? [])[0]);
        return contentsOn(node, sha256);
      });
    },
    async dropBundle({ sha256 }) {
      const { settings, previousSettings } = shared.record;
      if (![...bundlesIn(settings), ...bundlesIn(previousSettings)].some((each) => each.sha256 === sha256)) {
        delete machine.bundles[sha256];
        changed();
      }
      return {};
    },
  };
}
