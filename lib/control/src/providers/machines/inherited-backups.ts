/** What the backups of a cluster that is restored on machines take over from those of its original. */
import path from "node:path";
import { messageOf } from "@quorate/common";
import type { BackupConfig } from "@quorate/config/backup-config.ts";
import { type BackupSection, namedSecrets, repositoryName } from "@quorate/config/cluster-backup.ts";
import type { Shared } from "@quorate/config/machine-files.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { withOrigin } from "../../backups/backup-origin.ts";
import { withChoice } from "../../backups/chosen-repository.ts";
import { say, warn } from "../../report.ts";
import { postgresPrograms } from "../../upgrades/installation.ts";
import { anyNodeConfig } from "../local/restore-shards.ts";
import { checkShared } from "./join.ts";

/**
 * The second repository is shared with the original, like a bucket that both name. One that can't be used must not hold
 * up a restore, so it is left out. `check` throws if a new cluster can't use a configuration's repositories.
 */
export async function withSecondOf(
  origin: Shared,
  shared: Shared,
  check: (config: SidecarConfig) => Promise<void>,
): Promise<Shared> {
  const { second: old } = (origin.backup ?? {}) as Partial<BackupConfig>;
  if (!old || shared.backup === undefined || "second" in shared.backup) {
    return shared;
  }
  // Shards keep their names, so they need another path.
  const below = shared.cluster === origin.cluster ? "restored" : "";
  const second = { ...old, repository: { ...old.repository, path: path.join(old.repository.path, below) } };
  const backup: BackupSection = { ...shared.backup, second };
  const both = { ...shared, backup, secrets: { ...shared.secrets, ...namedSecrets(old, origin.secrets) } };
  const place = repositoryName(second);
  try {
    if (old.repository.type === "posix") {
      await checkShared(old.repository.path);
    }
    const any = anyNodeConfig();
    const node = { ...any, postgres: { ...any.postgres, binDir: await postgresPrograms(shared.major) } };
    await withChoice("second", () => withOrigin(both, node, ({ config }) => check(config)));
  } catch (error) {
    warn(
      `The new cluster has NO SECOND REPOSITORY, because it can't use ${place}: ${messageOf(error)}. Add one later with "quorate backup set --second".`,
    );
    return shared;
  }
  say(`Like its original, the new cluster also keeps backups in ${place}.`);
  return both;
}
