/** From the `backup` section of a fleet to that of one of its clusters. Pure. */
import path from "node:path";
import { type BackupConfig, backupConfigSchema, type Repository } from "@quorate/config/backup-config.ts";
import type { BackupSection } from "@quorate/config/cluster-backup.ts";

/** Each cluster has its own repository and key, and its own minute, so that not all backups begin at once. */
export function clusterSection(
  backup: BackupSection,
  cluster: string,
  own: { readonly pgbackrest: string | undefined; readonly cipherKeyFile: string },
): BackupConfig {
  const spread = Number.parseInt(cluster.slice(-6), 36);
  const at = (hoursLater: number, days: string) =>
    `${spread % 60} ${(Math.floor(spread / 60) + hoursLater) % 24} * * ${days}`;
  const times = {
    schedule: { full: at(0, "0"), diff: at(0, "1-6") },
    restoreTest: at(2, "6"),
    verify: at(3, "*"),
  };
  const section = backupConfigSchema.parse({ ...times, processes: 1, ...backup, ...own });
  const { repository, second } = section;
  const below = (each: Repository): Repository => ({ ...each, path: path.join(each.path, cluster) });
  return {
    ...section,
    repository: below(repository),
    ...(second && { second: { ...second, repository: below(second.repository) } }),
  };
}
