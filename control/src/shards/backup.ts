/** quorate backup now | list, for all shards together. */

import type { BackupType } from "@quorate/config/backup-config.ts";
import type { Point } from "@quorate/config/restore-points.ts";
import { type JsonOption, makeBackup } from "../backups/backup.ts";
import { memberShards } from "../deployment/shard-set.ts";
import type { OpenCluster } from "../providers/local/files.ts";
import { backupsOfShards, restorablePoints } from "./point-list.ts";
import { makePoint } from "./points.ts";

/** Besides those that a command has made. A year has half a million. */
const listedPoints = 100;

export const speaker = ({ json }: JsonOption) => (json === true ? console.error : console.log);
export const shown = ({ name, at, backups }: Point) => ({ name, at, backups });

export function howToRestore({ name, at, backups }: Point): string {
  return [
    `To restore all shards to ${at}, give each a new machine, and the output of "quorate secret backup":`,
    ...Object.entries(backups).map(
      ([shard, label]) =>
        `  quorate node init --cluster ${shard} --id ${shard}n1 --from-backup backup.json --to-name ${name} --backup-set ${label} --no-start`,
    ),
    'Then start them with a shardsFile, and run "quorate shard join" (docs/scale-out.md).',
  ].join("\n");
}

export async function backUpShards(
  home: OpenCluster,
  options: JsonOption & { readonly type?: BackupType },
): Promise<void> {
  const say = speaker(options);
  for (const shard of await memberShards(home)) {
    const { cluster } = shard.file;
    const made = await makeBackup(shard, options.type).catch((error: unknown) => {
      console.error(`${cluster} has no new backup, so no restore point was made`);
      throw error;
    });
    say(`${cluster}: ${made.message}`);
  }
  const point = await makePoint(home);
  say(
    home.remote === true
      ? howToRestore(point)
      : `All shards can be restored to one moment with: quorate restore --to-name ${point.name} --into DIR`,
  );
  if (options.json === true) {
    console.log(JSON.stringify(shown(point), undefined, 2));
  }
}

export async function listPoints(home: OpenCluster, { json }: JsonOption): Promise<void> {
  const points = await restorablePoints(backupsOfShards(home), { count: listedPoints });
  if (json === true) {
    console.log(JSON.stringify(points.map(shown), undefined, 2));
    return;
  }
  const lines = points.map(({ name, at }) => `${name}  ${at.slice(0, 19)}Z`);
  console.log(
    lines.length > 0
      ? lines.join("\n")
      : 'no restore point of all shards yet: "quorate status" says why, and "quorate backup now" makes one',
  );
  if (points.length >= listedPoints) {
    console.error('There may be earlier points that are not shown: "quorate restore --to-time" finds them.');
  }
  console.error("Add --shard for the backups of one shard.");
}
