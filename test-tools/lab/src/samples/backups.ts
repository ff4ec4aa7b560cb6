/** Configurations, backups and reports with only what a test cares for. */

import type { BackupReport } from "@quorate/backup/backup-report.ts";
import type { Backup } from "@quorate/backup/repository-info.ts";
import { type BackupConfig, backupConfigSchema } from "@quorate/config/backup-config.ts";

export function testBackupConfig(change: object = {}): BackupConfig {
  return backupConfigSchema.parse({
    pgbackrest: "/usr/bin/pgbackrest",
    repository: { type: "posix", path: "/srv/backup" },
    cipherKeyFile: "/srv/key",
    ...change,
  });
}

export function testReport(change: Partial<BackupReport> = {}): BackupReport {
  return {
    place: { dataDirectory: "/d", socketDirectory: "/s", tlsPort: null, conf: null, backsUp: true },
    running: null,
    lastRun: null,
    repository: null,
    archive: null,
    restoreTest: null,
    verify: null,
    alarms: [],
    ...change,
  };
}

export function testBackup(change: Partial<Backup> = {}): Backup {
  const startedAtMs = change.startedAtMs ?? Date.parse("2026-11-15T01:00:05Z");
  return {
    label: "20261115-010005F",
    type: "full",
    startedAtMs,
    stoppedAtMs: startedAtMs + 60_000,
    walStart: "000000020000000000000005",
    walStop: "000000020000000000000005",
    lsnStart: "0/5000028",
    lsnStop: "0/5000120",
    databaseBytes: 1000,
    repositoryBytes: 100,
    damaged: false,
    systemIdentifier: "1",
    ...change,
  };
}
