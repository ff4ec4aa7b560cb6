/** What a node does in its repository for an operator. */

import { listBackups } from "@quorate/backup/archive-histories.ts";
import { type BackupWork, runBackup, runVerify } from "@quorate/backup/backup-work.ts";
import { nodeRepository } from "@quorate/backup/node-repositories.ts";
import { findPoints } from "@quorate/backup/point-files.ts";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import { formats, postgresUser, stamped } from "@quorate/common";
import type { RepositoryChoice } from "@quorate/config/backup-config.ts";
import type { Shared } from "@quorate/config/machine-files.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { resourceManagerLike } from "@quorate/config/resource-manager.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import { refuse } from "../cluster/record-store.ts";
import { checkpointOn, type PeerAddress } from "./peers.ts";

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

function backupWork(
  config: SidecarConfig,
  signal: AbortSignal,
  choice: RepositoryChoice = "first",
): BackupWork {
  const found = nodeRepository(config, choice, signal);
  if (found === undefined) {
    throw refuse(
      choice === "first"
        ? `${config.node.id} makes no backups: add them with "quorate backup set PLACE"`
        : `${config.node.id} has no second repository`,
    );
  }
  return {
    ...found,
    config: { ...config, backup: found.config },
    owner: postgresUser(config.postgres.osUser),
    signal,
    nodePaths: nodePaths(config.dir),
    onPercent: () => undefined,
  };
}

type Handlers = Pick<
  OperationHandlers,
  "listBackups" | "backUp" | "verifyBackups" | "findPoints" | "planRestore"
>;

export function backupHandlers(
  config: SidecarConfig,
  peers: () => readonly PeerAddress[] = () => [],
): Handlers {
  return {
    listBackups: async ({ repository }, signal) =>
      listBackups(backupWork(config, signal, repository).pgbackrest),
    backUp: async ({ type, other, from = config.node.id, fromLeader = false, repository }, signal) =>
      runBackup(
        backupWork(config, signal, repository),
        { type, from, fromLeader, reason: `requested by an operator, taken from ${from}` },
        other ?? "self",
        (node) => checkpointOn(peers(), node),
      ),
    verifyBackups: async ({ repository }, signal) => runVerify(backupWork(config, signal, repository)),
    findPoints: async ({ repository, ...query }, signal) =>
      findPoints(backupWork(config, signal, repository), query),
    async planRestore({ target, set, repository }, signal) {
      const { plan, isAbandoned } = await lookForRestore(
        backupWork(config, signal, repository).pgbackrest,
        target,
        set,
      );
      return {
        backup: plan.backup.label,
        segments: plan.segments,
        lastSegment: plan.lastSegment,
        archivedUntilMs: plan.archivedUntilMs,
        timeline: plan.timeline,
        abandoned: isAbandoned,
      };
    },
  };
}
