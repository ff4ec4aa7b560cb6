/** What a node does in its repository for an operator. */
import { type BackupWork, runBackup, runVerify } from "@quorate/backup/backup-work.ts";
import { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import { backupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { findPoints } from "@quorate/backup/point-files.ts";
import { allBackups } from "@quorate/backup/repository-info.ts";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import { formats, postgresUser, stamped } from "@quorate/common";
import type { Shared } from "@quorate/config/machine-files.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { resourceManagerLike } from "@quorate/config/resource-manager.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import { refuse } from "../cluster/record-keeper.ts";

/** What `quorate secret backup` prints. */
export function backupSecret(config: SidecarConfig, access: Pick<Shared, "backup" | "secrets">): string {
  const { cluster, app, dir, postgres } = config;
  const shared = {
    cluster,
    major: majorOfNode(dir),
    ...resourceManagerLike(nodePaths(dir).data),
    locale: postgres.locale,
    app: { user: app.user, database: app.database },
    ...access,
  };
  return JSON.stringify(stamped(formats.backupSecrets, shared), undefined, 2);
}

function backupWork(config: SidecarConfig, signal: AbortSignal): BackupWork {
  const { backup, host, dir } = config;
  if (backup === undefined) {
    throw refuse(`${config.node.id} makes no backups: add them with "quorate backup set PLACE"`);
  }
  const owner = postgresUser(config.postgres.osUser);
  const place = {
    stanza: backup.stanza ?? config.cluster,
    paths: backupPaths(dir, backup, host),
    owner,
    signal,
  };
  const pgbackrest = new Pgbackrest({ ...place, config: backup, host });
  return {
    ...place,
    pgbackrest,
    config: { ...config, backup },
    nodePaths: nodePaths(dir),
    onPercent: () => undefined,
  };
}

type Handlers = Pick<
  OperationHandlers,
  "listBackups" | "backUp" | "verifyBackups" | "findPoints" | "planRestore"
>;

export function backupHandlers(config: SidecarConfig): Handlers {
  return {
    async listBackups(_, signal) {
      const info = await backupWork(config, signal).pgbackrest.info();
      return allBackups(info);
    },
    backUp: async ({ type, other, from = config.node.id, fromLeader = false }, signal) =>
      runBackup(
        backupWork(config, signal),
        { type, from, fromLeader, reason: `requested by an operator, taken from ${from}` },
        other ?? "self",
      ),
    verifyBackups: async (_, signal) => runVerify(backupWork(config, signal)),
    findPoints: async (query, signal) => findPoints(backupWork(config, signal), query),
    async planRestore({ target, set }, signal) {
      const { plan } = await lookForRestore(backupWork(config, signal).pgbackrest, target, set);
      return { backup: plan.backup.label, segments: plan.segments, archivedUntilMs: plan.archivedUntilMs };
    },
  };
}
