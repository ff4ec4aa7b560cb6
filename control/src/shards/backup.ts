/** quorate backup now | list, for all shards together. */

import type { BackupType } from "@quorate/config/backup-config.ts";
import type { Point } from "@quorate/config/restore-points.ts";
import { nodePrefixOf } from "@quorate/config/topology.ts";
import { makeBackup } from "../backups/backup.ts";
import { backupsAt } from "../deployment/backups.ts";
import { isLocal, type Shard } from "../deployment/deployment.ts";
import { memberShards } from "../deployment/shard-set.ts";
import { say, warn } from "../report.ts";
import { restorablePoints } from "./point-list.ts";
import { makePoint } from "./points.ts";

/** Besides those that a command has made. A year has half a million. */
export const listedPoints = 100;

export type ShownPoint = Pick<Point, "name" | "at" | "backups">;

export const shown = ({ name, at, backups }: Point): ShownPoint => ({ name, at, backups });

export function howToRestore({ name, at, backups }: Point): string {
  return [
    `To restore all shards to ${at}, give each a new machine, and the output of "quorate secret backup":`,
    ...Object.entries(backups).map(
      ([shard, label]) =>
        `  quorate node init --cluster ${shard} --id ${nodePrefixOf(shard)}1 --from-backup backup.json --to-name ${name} --backup-set ${label} --no-start`,
    ),
    Object.keys(backups).length > 1
      ? 'Then start them with a shardsFile, and run "quorate shard join" (docs/scale-out.md).'
      : 'No other shard had data then. Start it with "quorate node run".',
  ].join("\n");
}

export async function backUpShards(home: Shard, type?: BackupType): Promise<ShownPoint> {
  for (const shard of await memberShards(home)) {
    const { cluster } = shard.file;
    const made = await makeBackup(shard, type).catch((error: unknown) => {
      warn(`${cluster} has no new backup, so no restore point was made`);
      throw error;
    });
    say(`${cluster}: ${made.message}`);
  }
  const point = await makePoint(home);
  say(
    !isLocal(home)
      ? howToRestore(point)
      : `All shards can be restored to one moment with: quorate restore --to-name ${point.name} --into DIR`,
  );
  return shown(point);
}

export async function listPoints(home: Shard): Promise<ShownPoint[]> {
  return (await restorablePoints(backupsAt(home), { count: listedPoints })).map(shown);
}
