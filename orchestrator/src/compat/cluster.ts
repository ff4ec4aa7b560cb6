/** The first release's modules below cluster/. package.json leads their paths here. */
import { existsSync } from "node:fs";
import { formats, readJsonFile, readToEdit } from "@quorate/common";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import { type OpenCluster, paths, writeJson } from "../../cli/src/cluster/files.ts";

export {
  accessOf,
  appUrl,
  type ClusterNode,
  type ClusterOrchestrator,
  checkReachable,
  closedParent,
  clusterExists,
  findNode,
  gatewayUrl,
  isRoot,
  letPostgresRead,
  localBackup,
  type OpenCluster,
  openCluster,
  openDirToPostgres,
  paths,
  resolveDir,
  tellGateways as writeGatewayConfigs,
  updateBinDir,
  writeCluster,
  writeClusterFile,
  writeJson,
  writeOrchestratorConfigs,
} from "../../cli/src/cluster/files.ts";
export {
  addNodeFiles,
  markAdded,
  type NewNode,
  planNode,
  type Replacement,
  readReplacement,
  removeNodeData,
  removeNodeFiles,
  removeReplacement,
  setPolicy,
  tellSupervisor,
  writeReplacement,
} from "../../cli/src/cluster/membership.ts";

export type { Settings };

/** Those in the node's own sidecar.json. */
export function settingsOf(dir: string, id: string): Settings {
  const file = paths.sidecarConfig(dir, id);
  return existsSync(file) ? (readJsonFile<SidecarConfigInput>(file).postgres.settings ?? {}) : {};
}

export function writeSettings({ dir, file: { nodes } }: OpenCluster, change: Settings): void {
  for (const file of nodes.map(({ id }) => paths.sidecarConfig(dir, id))) {
    const config = readToEdit<SidecarConfigInput>(formats.sidecarConfig, file);
    const settings = { ...config.postgres.settings, ...change };
    writeJson(file, { ...config, postgres: { ...config.postgres, settings } });
  }
}
