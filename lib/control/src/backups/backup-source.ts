/**
 * The backups of a cluster as the CLI reaches them: with a pgBackRest configuration of its own in a temporary
 * directory, so that nothing of the cluster's own files is touched.
 */

import { mkdtempSync, rmSync } from "node:fs";
import { chown, mkdir } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { prepareBackup } from "@quorate/backup/backup-environment.ts";
import { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { type BackupPaths, backupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { postgresUser } from "@quorate/common";
import type { BackupConfig } from "@quorate/config/backup-config.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";

export type BackupSource = {
  readonly config: SidecarConfig & { readonly backup: BackupConfig };
  readonly stanza: string;
  readonly paths: BackupPaths;
  readonly owner: ReturnType<typeof postgresUser>;
  readonly pgbackrest: Pgbackrest;
};

/** `work` may use the repository; its temporary directory is gone afterwards. */
export async function withRepository<T>(
  config: BackupSource["config"],
  work: (source: BackupSource) => Promise<T>,
  { isOwnersConfig = false } = {},
): Promise<T> {
  const owner = postgresUser(config.postgres.osUser);
  const temporary = mkdtempSync(path.join(tmpdir(), "quorate-backup-"));
  try {
    const own = path.join(temporary, "node");
    await mkdir(own);
    if (owner !== undefined) {
      await chown(own, owner.uid, owner.gid);
    }
    const stanza = config.backup.stanza ?? config.cluster;
    const at = backupPaths(own, config.backup, config.host);
    const postgres = {
      dataDirectory: path.join(config.dir, "data"),
      socketDirectory: path.join(config.dir, "run"),
      port: config.ports.postgres,
    };
    prepareBackup({ config, paths: at, stanza, postgres, owner, isOwnersConfig });
    // Only now: until here root has written where that user could have put links.
    if (owner !== undefined) {
      await chown(temporary, owner.uid, owner.gid);
    }
    const pgbackrest = new Pgbackrest({
      config: config.backup,
      stanza,
      paths: at,
      host: config.host,
      owner,
    });
    return await work({ config, stanza, paths: at, owner, pgbackrest });
  } finally {
    rmSync(temporary, { recursive: true, force: true });
  }
}
