/**
 * Tries the rights that backups need in a bucket: to list, write, read and delete. Otherwise a key that can't write would
 * show only when archiving has stopped, and one that can't delete only at the first expiry.
 *
 * pgBackRest has no command that stores any file. So this makes a stanza in a directory of its own, and removes it again.
 */
import path from "node:path";
import type { BackupConfig } from "@quorate/config/backup-config.ts";
import { backupErrors } from "./error-codes.ts";
import type { Pgbackrest } from "./pgbackrest.ts";

const limits = { timeoutMs: 60_000 };

/**
 * The same bucket and keys, with a path in which no backups are. It is the same each time, so that what a key without
 * the right to delete leaves behind doesn't pile up. Pure.
 */
export const trialPlace = (config: BackupConfig, node: string): BackupConfig => ({
  ...config,
  repository: {
    ...config.repository,
    path: path.posix.join(config.repository.path, "quorate-rights-trial", node),
  },
});

/**
 * `pgbackrest` must be configured for the `trialPlace`. It reads the version of PostgreSQL from a data directory, which
 * by default is the node's.
 */
export async function tryRights(pgbackrest: Pgbackrest, dataDirectory?: string): Promise<void> {
  const data = dataDirectory === undefined ? [] : [`--pg1-path=${dataDirectory}`];
  const remove = async (): Promise<void> => {
    const what = "deleting from the repository";
    // These two only make and remove a file in the lock directory of that configuration.
    await pgbackrest.command(what, ["stop"], limits);
    await pgbackrest.command(what, [...data, "--force", "stanza-delete"], limits);
    await pgbackrest.command(what, ["start"], limits);
  };
  // With the files of an earlier trial in place, nothing would be written.
  await remove();
  await pgbackrest.command("writing to the repository", [...data, "--no-online", "stanza-create"], limits);
  if ((await pgbackrest.info()).kind !== "ok") {
    throw backupErrors.error("repository_forbidden", "a file that was just written can't be read back");
  }
  await remove();
}
