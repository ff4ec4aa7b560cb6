/** The modules of c1ecebb3 that are now in control/ and web-server/. package.json leads their paths here. */

export { maxShards } from "@quorate/config/topology.ts";
export {
  backupsOf,
  localServer,
  makeBackup,
} from "../../../../control/src/backups/backup.ts";
export {
  type BackupSource,
  backupConfigOf,
  withBackupSource,
  withRepository,
} from "../../../../control/src/backups/backup-source.ts";
export {
  archiveNow,
  checkInto,
  fillDirectory,
  newPlan,
  type RestoredCluster,
  targetOf,
  writeRecords,
} from "../../../../control/src/backups/restore.ts";
export {
  accessOf,
  type ClusterNode,
  type ClusterOrchestrator,
  findNode,
  type LocalShard as OpenCluster,
} from "../../../../control/src/deployment/deployment.ts";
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
} from "../../../../control/src/deployment/observe.ts";
export { type BroughtUp, bringUp, cohortNodes } from "../../../../control/src/nodes/bring-up.ts";
export {
  type CertsOptions,
  certsFor,
  defaultDays,
  giveCertificates,
  hasCerts,
} from "../../../../control/src/providers/local/certs.ts";
export {
  appUrl,
  checkPostgresUser,
  checkReachable,
  closedParent,
  clusterExists,
  gatewayUrl,
  homeDirOf,
  isRoot,
  letPostgresRead,
  localBackup,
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
} from "../../../../control/src/providers/local/files.ts";
export {
  allPorts,
  basePortOf,
  contradiction,
  defaultBasePort,
  defaultNodes,
  defaultPolicy,
  defaultZones,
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
} from "../../../../control/src/providers/local/plan.ts";
export { commandLine, isPortFree, livePid } from "../../../../control/src/providers/local/processes.ts";
export {
  gatewayMain,
  orchestratorMain,
  sidecarMain,
  supervisorMain,
} from "../../../../control/src/providers/local/programs.ts";
export { backupOption } from "../../../../control/src/providers/machines/backup-option.ts";
export {
  checkSetting,
  type InitRequest,
  initNode,
  newSecrets,
  planFirstNode,
  writeFirstNode,
} from "../../../../control/src/providers/machines/init.ts";
export {
  checkEmpty,
  checkMachine,
  configText,
  inNewDirectory,
  listenOf,
  type Machine,
  type WithMajor,
  writeNode,
  writeSecrets,
} from "../../../../control/src/providers/machines/node-files.ts";
export {
  checkSystemd,
  giveToPostgres,
  runInForeground,
  startBySystemd,
} from "../../../../control/src/providers/machines/service.ts";
export {
  dismiss,
  enlist,
  type Members,
  shareRanges,
  untilUnused,
} from "../../../../control/src/shards/members.ts";
export {
  planShard,
  planShards,
  type ShardsOptions,
  shardSettings,
} from "../../../../control/src/shards/plan.ts";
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
} from "../../../../control/src/status/advice.ts";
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
} from "../../../../control/src/status/cluster-status.ts";
export {
  collectEvents,
  recordEvent,
} from "../../../../control/src/status/events.ts";
export { followPicture } from "../../../../control/src/status/watch.ts";
export {
  packaged,
  pgbackrestProgram,
  postgresPrograms,
  programsForBackup,
} from "../../../../control/src/upgrades/installation.ts";
export { detailsOf } from "../../../../web-server/src/details.ts";
export * from "./printing.ts";
