/**
 * Restores a node's data directory from the newest backup and the archive. That puts no load on the leader, apart
 * from the streaming at the end.
 */
import { rm } from "node:fs/promises";
import type { Pgbackrest } from "@quorate/backup/pgbackrest.ts";
import type { BackupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import { lookForRestore, restoreData } from "@quorate/backup/restore-data.ts";
import { defaultSegmentBytes, lsnOf, segmentNumber } from "@quorate/backup/wal-archive.ts";
import { type Logger, messageOf, type PostgresOwner } from "@quorate/common";
import type { BackupConfig } from "@quorate/config/backup-config.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { newTablespaces } from "./tablespaces.ts";

export type NodeRestoreOptions = {
  readonly config: SidecarConfig & { readonly backup: BackupConfig };
  readonly stanza: string;
  readonly paths: BackupPaths;
  readonly nodePaths: NodePaths;
  readonly owner: PostgresOwner;
  readonly pgbackrest: Pgbackrest;
  readonly logger: Logger;
};

/** Progress is reported first for the files of the backup, and then for the WAL in the archive. */
export type CloneProgressHandler = (
  from: "backup" | "archive",
  progress: { doneBytes: number; totalBytes: number },
) => void;

export type NodeRestore =
  | { readonly kind: "restored"; readonly label: string; readonly segments: number }
  /** There is nothing to restore from, or it failed: the caller should copy from another node. */
  | { readonly kind: "impossible"; readonly reason: string };

function startOf(segment: string): bigint {
  return segmentNumber(segment, defaultSegmentBytes) * BigInt(defaultSegmentBytes);
}

/** What is needed to replay the archive into this node's data, in any directory. */
export function replayPlace({ config, stanza, paths, nodePaths, owner }: NodeRestoreOptions) {
  return {
    config: config.backup,
    stanza,
    conf: paths.conf,
    binDir: config.postgres.binDir,
    osUser: config.postgres.osUser,
    owner,
    logFile: `${nodePaths.log}/restore.log`,
  };
}

export function replayProgress(
  { firstSegment, segments }: { readonly firstSegment: string; readonly segments: number },
  lsn: string,
  onProgress: CloneProgressHandler,
): void {
  const doneBytes = Math.max(0, Number(lsnOf(lsn) - startOf(firstSegment)));
  onProgress("archive", { doneBytes, totalBytes: segments * defaultSegmentBytes });
}

/** Fills `directory`. Throws only when it is aborted. */
export async function restoreNode(
  options: NodeRestoreOptions,
  directory: string,
  systemIdentifier: string | null,
  onProgress: CloneProgressHandler,
  signal: AbortSignal,
): Promise<NodeRestore> {
  const { pgbackrest, logger } = options;
  const tablespaces = newTablespaces(options.nodePaths.root);
  try {
    const source = await lookForRestore(pgbackrest, { kind: "standby" });
    const { backup, segments } = source.plan;
    if (systemIdentifier === null || backup.systemIdentifier !== systemIdentifier) {
      return { kind: "impossible", reason: "it is unknown whether the backup belongs to this cluster" };
    }
    logger.info({ backup: backup.label, segments }, "restoring from the backup");
    await restoreData({
      pgbackrest,
      ...replayPlace(options),
      source,
      data: directory,
      tablespaces,
      signal,
      room: { what: "the node's data", growsVolume: true },
      onProgress: (progress) => {
        if (progress.kind === "files") {
          return onProgress("backup", progress);
        }
        replayProgress(source.plan, progress.lsn, onProgress);
      },
    });
    return { kind: "restored", label: backup.label, segments };
  } catch (error) {
    await rm(tablespaces, { recursive: true, force: true });
    if (signal.aborted) {
      throw error;
    }
    return { kind: "impossible", reason: messageOf(error) };
  }
}
