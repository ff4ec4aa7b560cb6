/** The first machine of a cluster, or of a shard, gets its data from a backup. */
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { lookForRestore } from "@quorate/backup/restore-data.ts";
import { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { accessFile, accessOfHba } from "@quorate/config/stock-hba.ts";
import { withOrigin } from "../../backups/backup-origin.ts";
import { type Filled, fillFirstNode } from "../../backups/origin.ts";
import { say, warn } from "../../report.ts";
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
    const filled = await fillFirstNode({ kind: "backup", source, found, check: false, say, cut }, into);
    // Backups of release 0.3 and earlier lack the file.
    const rules = path.join(nodePaths(config.dir).data, accessFile);
    const access = existsSync(rules) ? accessOfHba(readFileSync(rules, "utf8")) : undefined;
    if (access !== undefined && config.pooler.access === undefined) {
      if (gatewayConfigSchema.shape.access.safeParse(access).success) {
        await withMajor(used.major, { ...config.pooler, access });
        say('The gateways have the access rules from the time of the backup: see "pooler" in sidecar.json.');
      } else {
        await withMajor(used.major, { ...config.pooler, access: [{ address: "samehost", action: "allow" }] });
        warn(
          `The backup's access rules are ambiguous or too many, so each gateway admits only clients on its own machine. Write your rules into "pooler" in sidecar.json. The old ones are:\n${readFileSync(rules, "utf8").trimEnd()}`,
        );
      }
    }
    return filled;
  });
}
