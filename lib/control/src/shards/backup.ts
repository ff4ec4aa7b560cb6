/** quorate backup now | list, for all shards together. */

import type { BackupType } from "@quorate/config/backup-config.ts";
import type { Point } from "@quorate/config/restore-points.ts";
import { makeBackup } from "../backups/backup.ts";
import { choiceAsOption } from "../backups/chosen-repository.ts";
import { adviceFor } from "../deployment/advice.ts";
import { backupsAt } from "../deployment/backups.ts";
import type { Shard } from "../deployment/deployment.ts";
import { memberShards } from "../deployment/shard-set.ts";
import { say, warn } from "../report.ts";
import { describeGoal, type Goal, recoveredBetween } from "./point-choice.ts";
import { restorablePoints } from "./point-list.ts";
import { makePoint } from "./points.ts";

/** Besides those that a command has made. A year has half a million. */
export const listedPoints = 100;

export type ShownPoint = Pick<Point, "name" | "at" | "backups"> & {
  /** Only in a list: the shards that were recovered or promoted since. The point may have commits that they have lost. */
  readonly recoveredSince?: readonly string[];
};

export const shown = ({ name, at, backups }: Point): ShownPoint => ({ name, at, backups });

export function howToRestore(goal: Goal): string {
  const { name, backups, window } = goal;
  const isLatest = window?.kind === "alone" && window.target.kind === "latest";
  const others = Object.keys(backups).slice(1);
  return [
    `To restore all shards to ${describeGoal(goal)}, give a new machine the output of "quorate secret backup", and run there:`,
    `  quorate node init --address ADDRESS --backup NEW_PLACE --from-backup backup.json${choiceAsOption()}${isLatest ? "" : ` --to-name ${name}`}`,
    others.length > 0
      ? `That is home. "quorate shard add" then prints tokens for the machines of ${others.join(", ")}.`
      : "No other shard had data then.",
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
  say(adviceFor(home).restoreAllShards?.(point.name) ?? howToRestore(point));
  return shown(point);
}

export async function listPoints(home: Shard): Promise<ShownPoint[]> {
  const points = await restorablePoints(backupsAt(home), { count: listedPoints });
  return points.map((point) => {
    const recoveredSince = recoveredBetween(point, points.at(-1) ?? point);
    return { ...shown(point), ...(recoveredSince.length > 0 && { recoveredSince }) };
  });
}
