/** Through which directory the web page's server reaches its cluster. */
import { statSync } from "node:fs";
import path from "node:path";
import { clusterExists, paths } from "@quorate/control/providers/local/files.ts";

export type ServerPlace = {
  readonly dir: string;
  /** Set if the page can change neither nodes nor policy. */
  readonly whyNodesAreFixed: string | undefined;
};

/** A node of root's local cluster runs as another user. That one can use only the node's own certificate. */
export function placeOfServer(ownDir: string, id: string): ServerPlace {
  const above = path.resolve(ownDir, "../..");
  const isLocal = [paths.node(above, id), paths.orchestrator(above, id)].includes(ownDir);
  if (!isLocal || !clusterExists(above)) {
    const isPod = process.env["QUORATE_POD"] !== undefined;
    const why = "on Kubernetes the cluster's resource decides about nodes and policy: change that";
    return { dir: ownDir, whyNodesAreFixed: isPod ? why : undefined };
  }
  return statSync(paths.clusterFile(above)).uid === process.geteuid?.()
    ? { dir: above, whyNodesAreFixed: undefined }
    : {
        dir: ownDir,
        whyNodesAreFixed: "only root can change this cluster's nodes and policy: use the command line",
      };
}
