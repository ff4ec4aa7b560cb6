/** How many nodes share this machine, as far as the files of this node's cluster or fleet tell. */
import { existsSync } from "node:fs";
import path from "node:path";
import { loadClusterFile } from "@quorate/config/cluster-file.ts";
import { isLoopback } from "@quorate/config/config-file.ts";
import { hostPaths, loadHostConfig } from "@quorate/config/host-config.ts";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { ShardList } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { Neighbours } from "@quorate/config/sizing.ts";

/** A file that can't be read must not keep Postgres from starting. */
function ifReadable<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

/** `recorded`: the nodes in the cluster's record. */
export function neighboursOf(
  config: SidecarConfig,
  recorded: readonly { readonly host: string }[],
): Neighbours {
  const dir = config.isTwin === true ? path.dirname(config.dir) : config.dir;
  const isDoubled = existsSync(nodePaths(dir).twin);
  const isHere = (host: string): boolean =>
    host === config.host || (isLoopback(host) && isLoopback(config.host));
  // Local clusters and fleets' hosts have their nodes in nodes/.
  const above = path.basename(path.dirname(dir)) === "nodes" ? path.resolve(dir, "../..") : undefined;
  if (above !== undefined && existsSync(hostPaths(above).config)) {
    const hosts =
      ifReadable(() => loadHostConfig(above).hosts.filter(({ address }) => isHere(address))) ?? [];
    // A tenant keeps its memory while it runs, so it must leave room for those that come later.
    const slots = hosts.reduce((sum, host) => sum + host.slots, 0);
    return { nodes: slots || 10_000, isTenant: true, isDoubled };
  }
  const local =
    above === undefined ? undefined : ifReadable(() => loadClusterFile(path.join(above, "cluster.json")));
  const shards = new ShardList(path.join(dir, machineFiles.config), config).others();
  const count = (nodes: typeof recorded): number => nodes.filter(({ host }) => isHere(host)).length;
  const own = Math.max(1, count(local?.nodes ?? recorded));
  return { nodes: own + count(shards.flatMap(({ sidecars }) => sidecars)), isTenant: false, isDoubled };
}
