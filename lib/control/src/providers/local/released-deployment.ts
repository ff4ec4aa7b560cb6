/** The module `deployment/deployment.ts` as release 0.2 published it, when one object stood for all of a cluster's files. */
import path from "node:path";
import { readPasswordFile } from "@quorate/common";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { accessOf, type ClusterNode, type Deployment, isLocal } from "../../deployment/deployment.ts";
import type {
  ClusterFiles,
  NodeLog,
  PostgresPrograms,
  ProcessLog,
  StandaloneProcesses,
} from "../../deployment/provider.ts";
import { localLog } from "./cluster-files.ts";
import { appUrl, gatewayUrl, paths } from "./files.ts";

export * from "../../deployment/deployment.ts";

interface ReleasedFiles extends ClusterFiles, StandaloneProcesses, PostgresPrograms {
  binDirOf(id: string): string;
  appLogin(): { readonly password: string; readonly ca: string | undefined };
  gatewayUrl(): string | undefined;
  nodeUrl(node: ClusterNode): string;
  logOf(part: NodeLog | ProcessLog, id: string): string;
}

/** Returns undefined unless the cluster's files are on this machine. */
export function filesOf(deployment: Deployment): ReleasedFiles | undefined {
  if (!isLocal(deployment)) {
    return undefined;
  }
  const { provider, dir, file } = deployment;
  return {
    ...provider.files(deployment),
    ...provider.processes(deployment),
    ...provider.programs(deployment),
    binDirOf: (id) => loadSidecarConfig(paths.sidecarConfig(dir, id)).postgres.binDir,
    appLogin: () => ({
      password: readPasswordFile(path.resolve(dir, file.app.passwordFile)),
      ca: accessOf(deployment).tls?.ca,
    }),
    gatewayUrl: () => gatewayUrl(deployment),
    nodeUrl: (node) => appUrl(deployment, node),
    logOf: (part, id) => localLog(deployment, part, id),
  };
}
