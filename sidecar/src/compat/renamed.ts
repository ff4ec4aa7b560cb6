/** The modules of release 0.2 in which an export has been renamed since. package.json leads their paths here. */
export {
  ArchiveManager as ArchiveKeeper,
  type ArchiveManagerOptions as ArchiveKeeperOptions,
  roomForRepair,
} from "../backup/archive-manager.ts";
export {
  fixForLogin as mendOfLogin,
  gatewayLogin,
  replicationLogin,
  sidecarLogin,
} from "../checks/login-probes.ts";
export {
  admit,
  badToken,
  checkNodeName as checkWish,
  markNode,
  orchestrating,
  withoutGateway,
} from "../cluster/admission.ts";
export {
  admitToCohort as enrol,
  bootstrapCluster as found,
  openSession,
  pendingMembers as awaited,
  rulesetOf,
} from "../cluster/cohort-changes.ts";
export {
  RecordStore as RecordKeeper,
  type RecordStoreOptions as RecordKeeperOptions,
  refuse,
  type Stored,
} from "../cluster/record-store.ts";
export {
  decides,
  holds,
  isAboutOwnColumns,
  isAboutPrepared,
  maxSilenceMs as mostSilenceMs,
  ownStep,
  whatHasChanged,
  withoutOwnColumns,
} from "../in-place/rules.ts";
export { UpgradeWorkspace as Workshop } from "../in-place/workspace.ts";
export { LeadershipReport as ToldDecisions } from "../leadership/leadership-report.ts";
export { bindToNode as atHome, type ProcessHost as Home, type WakeTurn } from "../process-host.ts";
export {
  type Lack,
  nextPoint,
  type PointShards,
  RestorePointScheduler as PointKeeper,
  type RestorePointSchedulerOptions as PointKeeperOptions,
  type SeenShard,
} from "../shards/restore-point-scheduler.ts";
export { blameNode, SharedNodes as Residents } from "../shared/shared-nodes.ts";
export { maxTurnMs as longestTurnMs, WakeTurns } from "../shared/wake-turns.ts";
export { SuspendQueries as Questions } from "../sleep/suspend-queries.ts";
export { SlotSync as SlotKeeper } from "../slots/slot-sync.ts";
export {
  asOperator,
  CertificateManager as TrustKeeper,
  ofMachine,
  type TrustHandlers,
} from "../trust/certificate-manager.ts";
export { checkpoint, checkpointMs, LimitSync as LimitKeeper } from "../tuning/limit-sync.ts";
