/** After an online major upgrade, the old cluster's backups stay, but their latest state isn't the cluster's any more. */
import { noteOptions } from "./backup-notes.ts";
import { backupErrors } from "./error-codes.ts";
import type { Pgbackrest } from "./pgbackrest.ts";
import { allBackups, type RepositoryInfo } from "./repository-info.ts";

/** The note goes on the newest backup, which nothing expires any more. */
export async function markSuperseded(pgbackrest: Pgbackrest, supersededBy: string): Promise<void> {
  const newest = allBackups(await pgbackrest.info()).at(-1);
  if (newest !== undefined) {
    const args = [`--set=${newest.label}`, ...noteOptions({ supersededBy }), "annotate"];
    await pgbackrest.command("noting the upgrade", args);
  }
}

export function refuseSuperseded(info: RepositoryInfo): void {
  const marked = allBackups(info).findLast(({ supersededBy }) => supersededBy !== undefined);
  if (marked !== undefined) {
    throw backupErrors.error(
      "nothing_to_restore",
      `these backups end at a major upgrade, and lack all later writes. For the latest data, set "stanza": "${marked.supersededBy}" in the file that describes the backups. For the old cluster, add --backup-set ${marked.label}, or with shards --to-name`,
    );
  }
}
