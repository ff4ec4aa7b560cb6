/** The modules of c1ecebb3 that are now in control/ and web-server/. package.json leads their paths here. */

export { writeSecrets } from "@quorate/config/machine-files.ts";
export { shardSettings } from "@quorate/config/postgres-settings.ts";
export { maxShards } from "@quorate/config/topology.ts";
export { backupOption } from "@quorate/control/backups/backup-option.ts";
export { planShard, planShards, type ShardsOptions } from "@quorate/control/providers/local/plan-shards.ts";
export { backupsOf, makeBackup } from "../../../lib/control/src/backups/backup.ts";
export { localBackup } from "../../../lib/control/src/backups/backup-section.ts";
export { type BackupSource, withRepository } from "../../../lib/control/src/backups/backup-source.ts";
export { archiveNow, targetOf } from "../../../lib/control/src/backups/restore.ts";
export {
  accessOf,
  type ClusterNode,
  type ClusterOrchestrator,
  findNode,
  type LocalShard as OpenCluster,
} from "../../../lib/control/src/deployment/deployment.ts";
export {
  anyNode,
  askLeader,
  describeAll,
  grpcAddress,
  isDown,
  isLeaderKnown,
  leaderNode,
  needsWake,
  notRunning,
  sightingOf,
  takeAwakePicture,
  takeLivePicture,
  takePicture,
  takeSightings,
} from "../../../lib/control/src/deployment/observe.ts";
export { defaultNodes, defaultZones } from "../../../lib/control/src/deployment/places.ts";
export { type BroughtUp, bringUp, cohortNodes } from "../../../lib/control/src/nodes/bring-up.ts";
export { backupConfigOf, withBackupSource } from "../../../lib/control/src/providers/local/backups.ts";
export {
  type CertsOptions,
  certsFor,
  defaultDays,
  giveCertificates,
  hasCerts,
} from "../../../lib/control/src/providers/local/certs.ts";
export {
  appUrl,
  checkReachable,
  closedParent,
  clusterExists,
  gatewayUrl,
  homeDirOf,
  letPostgresRead,
  localServer,
  openCluster,
  openDirToPostgres,
  openWhole,
  paths,
  resolveDir,
  shardDir,
  shardsOf,
  tellGateways,
  updateBinDir,
  writeCluster,
  writeClusterFile,
  writeJson,
  writeOrchestratorConfigs,
} from "../../../lib/control/src/providers/local/files.ts";
export {
  allPorts,
  basePortOf,
  contradiction,
  defaultBasePort,
  defaultPolicy,
  maxNodes,
  type PlanInput,
  parseBasePort,
  parseNodeCount,
  parseShardCount,
  parseZones,
  planCluster,
  portStride,
  shardStride,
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
  checkInto,
  fillDirectory,
  newPlan,
  type RestoredCluster,
  writeRecords,
} from "../../../lib/control/src/providers/local/restore.ts";
export {
  checkSetting,
  type InitRequest,
  initNode,
  newSecrets,
  planFirstNode,
  writeFirstNode,
} from "../../../lib/control/src/providers/machines/init.ts";
export {
  checkEmpty,
  checkMachine,
  configText,
  inNewDirectory,
  listenOf,
  type Machine,
  type WithMajor,
  writeNode,
} from "../../../lib/control/src/providers/machines/node-files.ts";
export {
  checkSystemd,
  giveToPostgres,
  runInForeground,
  startBySystemd,
} from "../../../lib/control/src/providers/machines/service.ts";
export {
  dismiss,
  enlist,
  type Members,
  shareRanges,
  untilUnused,
} from "../../../lib/control/src/shards/members.ts";
export {
  ableNodes,
  adviceOn,
  alarmsOn,
  isLeaderUnknown,
  isNeeded,
  isSuspended,
  lacksBytes,
  localHint,
  whyKeepAside,
  whyNotPutBack,
} from "../../../lib/control/src/status/advice.ts";
export {
  type ClusterPicture,
  formatPicture,
  formatTable,
  isStreaming,
  isWhole,
  type NodePicture,
  noteOf,
  pictureJson,
  pictureOf,
  type Sighting,
} from "../../../lib/control/src/status/cluster-status.ts";
export {
  collectEvents,
  recordEvent,
} from "../../../lib/control/src/status/events.ts";
export { followPicture } from "../../../lib/control/src/status/watch.ts";
export {
  checkPostgresUser,
  isRoot,
  packaged,
  pgbackrestProgram,
  postgresPrograms,
  programsForBackup,
} from "../../../lib/control/src/upgrades/installation.ts";
export { detailsOf } from "../../../services/web-server/src/details.ts";
export * from "./printing.ts";
