/** The first release's modules below backup/. package.json leads their paths here. */
export {
  type ReplayClient,
  type ReplayOptions,
  type ReplayTarget,
  reasonIn,
  replayArchive,
  targetSettings,
} from "@quorate/backup/archive-replay.ts";
export {
  copyCertificates,
  type PrepareOptions,
  prepareBackup,
  readBackupSecrets,
  serveRepository,
} from "@quorate/backup/backup-environment.ts";
export { type BackupFailure, errorLines, explainFailure } from "@quorate/backup/backup-failures.ts";
export {
  type Alarm,
  type BackupPicture,
  type BackupReport,
  backupPicture,
  backupReportSchema,
  formatBackupPicture,
  formatBytes,
  type ReportedProblem,
  readReport,
  shownBackup,
} from "@quorate/backup/backup-report.ts";
export {
  type BackupWork,
  checkContents,
  judgeVerify,
  type Outcome,
  runBackup,
  runRestoreTest,
  runVerify,
} from "@quorate/backup/backup-work.ts";
export {
  crc32c,
  newSystemIdentifier,
  systemIdentifierOf,
  withSystemIdentifier,
} from "@quorate/backup/control-file.ts";
export {
  BackupError,
  backgroundNiceness,
  type CommandOptions,
  Pgbackrest,
  type PgbackrestOptions,
  pgbackrestEnvironment,
} from "@quorate/backup/pgbackrest.ts";
export {
  type BackupPaths,
  type BackupSecrets,
  backupPaths,
  type CertificatePaths,
  type ConfInput,
  getScript,
  type LocalPostgres,
  otherNodeOptions,
  pgbackrestConf,
  pushScript,
  type RemotePostgres,
  repositoryPath,
  servedConf,
  shellQuote,
} from "@quorate/backup/pgbackrest-conf.ts";
export { placeOf } from "@quorate/backup/place.ts";
export {
  type ArchivedSegment,
  type ArchiveListing,
  type Backup,
  emptyListing,
  parseInfo,
  parseListing,
  type RepositoryInfo,
} from "@quorate/backup/repository-info.ts";
export {
  lookForRestore,
  lookIntoArchive,
  parsePercent,
  type ReplayFromArchiveOptions,
  type RestoreDataOptions,
  type RestoreProgress,
  type RestoreSource,
  replayFromArchive,
  restoreData,
  restoreFiles,
} from "@quorate/backup/restore-data.ts";
export { type PlanInput, parseTime, planRestore, type RestorePlan } from "@quorate/backup/restore-plan.ts";
export {
  type ArchiveRange,
  checkRange,
  defaultSegmentBytes,
  historyFileName,
  lsnOf,
  newestTimeline,
  parseHistory,
  segmentInHistory,
  segmentName,
  segmentNumber,
  type Timeline,
  timelineOf,
} from "@quorate/backup/wal-archive.ts";
export {
  type LocalServer,
  type LocalSqlOptions,
  localQuery,
  readsWithoutProof,
} from "@quorate/common/internal/local-sql.ts";
export {
  absoluteBackupConfig,
  type BackupConfig,
  type BackupConfigInput,
  type BackupType,
  backupConfigSchema,
  cronSchema,
  defaultTlsPort,
  remoteRepository,
} from "@quorate/config/backup-config.ts";
export { gapOfLeader, newestSeenMs, seenNodes, streamsFrom, whoSeesBackups } from "../backup/seen-nodes.ts";
