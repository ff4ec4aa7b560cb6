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
import { type BackupConfig, remoteRepository } from "@quorate/config/backup-config.ts";
import { loadNodeConfig } from "@quorate/config/cluster-backup.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { LocalShard } from "../deployment/deployment.ts";
import { cliErrors } from "../error-codes.ts";
import { paths } from "../providers/local/files.ts";
import { withInstalledPgbackrest } from "../upgrades/installation.ts";

export type BackupSource = {
  readonly config: SidecarConfig & { readonly backup: BackupConfig };
  readonly stanza: string;
  readonly paths: BackupPaths;
  readonly owner: ReturnType<typeof postgresUser>;
  readonly pgbackrest: Pgbackrest;
};

/** The first node that has backups configured and the repository in its reach, as its files say. */
export function backupConfigOf(cluster: LocalShard): BackupSource["config"] {
  const all = cluster.file.nodes.flatMap(({ id }) => {
    const config = loadNodeConfig(paths.sidecarConfig(cluster.dir, id));
    return config.backup === undefined ? [] : [{ ...config, backup: config.backup }];
  });
  const found = all.find(({ backup, host }) => remoteRepository(backup, host) === null) ?? all[0];
  if (found !== undefined) {
    return found;
  }
  throw cliErrors.error(
    "no_backups",
    `the cluster in ${cluster.dir} makes no backups: add them with "quorate backup set PLACE"`,
  );
}

export async function withBackupSource<T>(
  cluster: LocalShard,
  work: (source: BackupSource) => Promise<T>,
): Promise<T> {
  const config = backupConfigOf(cluster);
  return withRepository({ ...config, backup: await withInstalledPgbackrest(config.backup) }, work, {
    isOwnersConfig: true,
  });
}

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
