/** Tries all rights in a bucket from a machine that may have no data directory yet. */
import path from "node:path";
import { trialPlace, tryRights } from "@quorate/backup/rights-trial.ts";
import { cleanEnvironment, runAsPostgres } from "@quorate/common";
import { type BackupSource, withRepository } from "./backup-source.ts";

const initdbTimeoutMs = 120_000;
/** Huge pages can crash initdb in a container that has none. */
const initdbOptions = [
  "--no-sync",
  "--no-locale",
  "--auth=reject",
  "--wal-segsize=1",
  "--set=huge_pages=off",
];

/** Does nothing if the repository is a directory. */
export async function tryBucket(config: BackupSource["config"]): Promise<void> {
  const { backup, node, postgres } = config;
  if (backup.repository.type === "posix") {
    return;
  }
  await withRepository({ ...config, backup: trialPlace(backup, node.id) }, async ({ pgbackrest, paths }) => {
    // pgBackRest writes only for a data directory, so it gets an empty temporary one.
    const data = path.join(paths.root, "data");
    await runAsPostgres(
      path.join(postgres.binDir, "initdb"),
      [`--pgdata=${data}`, ...initdbOptions],
      { cwd: "/", env: cleanEnvironment(), timeoutMs: initdbTimeoutMs },
      postgres.osUser,
    );
    await tryRights(pgbackrest, data);
  });
}
