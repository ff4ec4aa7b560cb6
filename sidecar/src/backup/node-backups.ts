/** The backup service of a node that a sidecar runs. */
import { hash } from "node:crypto";
import { readFileSync } from "node:fs";
import path from "node:path";
import { readBackupCopy, repositoryPlace } from "@quorate/config/cluster-backup.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { BackupService, type BackupServiceOptions } from "./backup-service.ts";

/** Postgres notes its command line at each start. Without the note, pgBackRest's own check has to do. */
function startedWithArchive(data: string): boolean {
  try {
    return readFileSync(path.join(data, "postmaster.opts"), "utf8").includes('"archive_mode=on"');
  } catch {
    return true;
  }
}

/** Undefined: it makes no backups. Throws ConfigError. */
export function prepareBackups(
  config: SidecarConfig,
  options: Pick<BackupServiceOptions, "paths" | "owner" | "logger">,
): BackupService | undefined {
  const { backup, dir, cluster } = config;
  if (backup === undefined) {
    return undefined;
  }
  // Machines may mount one repository at different paths. Pods don't, and they move when their spec changes.
  const repositoryId =
    process.env["QUORATE_POD"] === undefined
      ? readBackupCopy(dir)?.repositoryId
      : hash("sha256", repositoryPlace(backup, cluster)).slice(0, 16);
  const archives = (): boolean => startedWithArchive(options.paths.data);
  const service = new BackupService({ ...options, config: { ...config, backup }, repositoryId, archives });
  service.prepare();
  return service;
}
