/** The first release's modules below cluster/. package.json leads their paths here. */
import "../../../cli/src/compat/output.ts";
import { existsSync } from "node:fs";
import { formats, readJsonFile, readToEdit } from "@quorate/common";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import type { LocalShard } from "../../../lib/control/src/deployment/deployment.ts";
import { paths, writeJson } from "../../../lib/control/src/providers/local/files.ts";

export { backupSection, hasOwnKey, isUsual } from "@quorate/control/backups/backup-section.ts";
export { localBackup } from "../../../lib/control/src/backups/backup-section.ts";
export type { BackupSource } from "../../../lib/control/src/backups/backup-source.ts";
export {
  giveNewIdentity,
  type NewIdentity,
  type NewIdentityOptions,
  writeFirstPromise,
} from "../../../lib/control/src/backups/new-identity.ts";
export {
  accessOf,
  type ClusterNode,
  type ClusterOrchestrator,
  findNode,
  type LocalShard as OpenCluster,
} from "../../../lib/control/src/deployment/deployment.ts";
export { defaultNodes, defaultZones } from "../../../lib/control/src/deployment/places.ts";
export type { NodeSpec as NewNode, Replacement } from "../../../lib/control/src/deployment/provider.ts";
export { chooseSuccessor, type SuccessorInput } from "../../../lib/control/src/leader/successor.ts";
export { begunNode, type Seen } from "../../../lib/control/src/nodes/begun-node.ts";
export {
  type BringUpInput,
  type BringUpStep,
  bringUpStep,
  leaderAmong,
} from "../../../lib/control/src/nodes/bring-up-step.ts";
export { backupConfigOf, withBackupSource } from "../../../lib/control/src/providers/local/backups.ts";
export {
  appUrl,
  checkReachable,
  closedParent,
  clusterExists,
  gatewayUrl,
  letPostgresRead,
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
} from "../../../lib/control/src/providers/local/files.ts";
export {
  addNodeFiles,
  markAdded,
  planNode,
  readReplacement,
  removeNodeData,
  removeNodeFiles,
  removeReplacement,
  setPolicy,
  tellSupervisor,
  writeReplacement,
} from "../../../lib/control/src/providers/local/membership.ts";
export {
  allPorts,
  contradiction,
  defaultBasePort,
  defaultPolicy,
  maxNodes,
  type PlanInput,
  parseBasePort,
  parseNodeCount,
  parseZones,
  planCluster,
  portStride,
  sidecarConfigFor,
  type UpOptions,
} from "../../../lib/control/src/providers/local/plan.ts";
export { commandLine, isPortFree, livePid } from "../../../lib/control/src/providers/local/processes.ts";
export {
  gatewayMain,
  orchestratorMain,
  sidecarMain,
  supervisorMain,
} from "../../../lib/control/src/providers/local/programs.ts";
export {
  type ClusterPicture,
  formatPicture,
  isStreaming,
  isWhole,
  type NodePicture,
  pictureOf,
  type Sighting,
} from "../../../lib/control/src/status/cluster-status.ts";
export { isRoot } from "../../../lib/control/src/upgrades/installation.ts";

export type { Settings };

/** Those in the node's own sidecar.json. */
export function settingsOf(dir: string, id: string): Settings {
  const file = paths.sidecarConfig(dir, id);
  return existsSync(file) ? (readJsonFile<SidecarConfigInput>(file).postgres.settings ?? {}) : {};
}

export function writeSettings({ dir, file: { nodes } }: LocalShard, change: Settings): void {
  for (const file of nodes.map(({ id }) => paths.sidecarConfig(dir, id))) {
    const config = readToEdit<SidecarConfigInput>(formats.sidecarConfig, file);
    const settings = { ...config.postgres.settings, ...change };
    writeJson(file, { ...config, postgres: { ...config.postgres, settings } });
  }
}
