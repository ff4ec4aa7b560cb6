/** The nodes that a host's shared sidecar serves. */
import { existsSync, readdirSync } from "node:fs";
import path from "node:path";
import { type hostPaths, registerClusterName } from "@quorate/config/host-config.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";

type Paths = ReturnType<typeof hostPaths>;

/** Names with a dot are left out, because they are the temporary files of durable writes. */
export const servedIn = (paths: Paths): string[] =>
  readdirSync(paths.served).filter((name) => !name.includes("."));

/**
 * Orders the nodes for a start, so that the map's node and those that were running don't wait for thousands of
 * suspended ones.
 */
export function urgentFirst(paths: Paths): string[] {
  const { urgent = [], other = [] } = Object.groupBy(servedIn(paths), (cluster) =>
    cluster === registerClusterName ||
    existsSync(path.join(nodePaths(paths.node(cluster)).data, "postmaster.pid"))
      ? "urgent"
      : "other",
  );
  return [...urgent, ...other];
}
