/** The first machine of a cluster, or of a shard, gets its data from a backup. */
import { mkdirSync } from "node:fs";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { withOrigin } from "../../backups/backup-origin.ts";
import { type Filled, fillFirstNode } from "../../backups/origin.ts";
import { say } from "../../report.ts";
import type { NodeOrigin } from "../../shards/node-origin.ts";
import type { WithMajor } from "./node-files.ts";

export function restoreMachine(
  { origin, target, backupSet, cut }: NodeOrigin,
  config: SidecarConfig,
  withMajor: WithMajor,
): Promise<Filled> {
  mkdirSync(nodePaths(config.dir).log, { recursive: true });
  return withOrigin(origin, config, async (source) => {
    const found = await lookForRestore(source.pgbackrest, cut?.target ?? target, backupSet);
    const { backup: used, segments, archivedUntilMs } = found.plan;
    say(
      `restoring backup ${used.label} and up to ${segments} segments of WAL; the archive reaches ${new Date(archivedUntilMs).toISOString()}`,
    );
    // After an upgrade in place, the repository has backups of two versions.
    const into = await withMajor(used.major);
    return fillFirstNode({ kind: "backup", source, found, check: false, say, cut }, into);
  });
}
