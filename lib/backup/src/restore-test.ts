/** Restores the newest backup into a scratch directory, replays the archive, and checks the result. It never fills a disk. */
import { mkdir, rm } from "node:fs/promises";
import { join } from "node:path";
import { codeOf, messageOf } from "@quorate/common";
import { BundleStore } from "@quorate/config/bundles/store.ts";
import { viewedPrograms } from "@quorate/config/bundles/view.ts";
import type { ReplayClient } from "./archive-replay.ts";
import type { BackupWork } from "./backup-work.ts";
import { BackupError, backgroundNiceness } from "./pgbackrest.ts";
import { lookForRestore, restoreData } from "./restore-data.ts";

const todo =
  process.env["QUORATE_POD"] === undefined
    ? "set backup.restoreTestDirectory in sidecar.json to a directory on another disk, or enlarge this one"
    : "give it a volume of its own with spec.backup.restoreTestSize";

/** Several nodes may share the configured directory, and it may hold other files. */
export function scratchOf({
  config,
  paths,
  stanza,
}: Pick<BackupWork, "config" | "paths" | "stanza">): string {
  const directory = config.backup.restoreTestDirectory;
  return directory === undefined ? paths.scratch : join(directory, `${stanza}-${config.node.id}`);
}

/** Programs that were just ended may still be writing. */
export const removeScratch = (scratch: string): Promise<void> =>
  rm(scratch, { recursive: true, force: true, maxRetries: 10 });

export async function testRestore(
  work: BackupWork,
  check: (client: ReplayClient, signal: AbortSignal) => Promise<void>,
): Promise<string> {
  const { paths, config, owner, signal, nodePaths } = work;
  const scratch = scratchOf(work);
  await removeScratch(scratch);
  const source = await lookForRestore(work.pgbackrest, { kind: "latest" });
  try {
    // Not its parents: where they are missing, a disk isn't mounted.
    await mkdir(scratch, { mode: 0o711 }).catch((error: unknown) => {
      const message = `its directory can't be made (${messageOf(error)})`;
      const todo = "make backup.restoreTestDirectory, and let the user postgres write there";
      throw new BackupError({ code: "restore_test_failed", message, todo }, "the restore test");
    });
    await restoreData({
      pgbackrest: work.pgbackrest,
      config: config.backup,
      stanza: work.stanza,
      conf: paths.conf,
      // The check compares values of the types that added extensions bring.
      binDir: await viewedPrograms(new BundleStore(config.dir).view, config.postgres.binDir),
      osUser: config.postgres.osUser,
      owner,
      source,
      data: join(scratch, "data"),
      tablespaces: join(scratch, "tablespaces"),
      logFile: join(nodePaths.log, "restore-test.log"),
      signal,
      niceness: backgroundNiceness,
      room: { what: "the restore test", isOptional: true, todo: "The backups are not tested" },
      onProgress: (progress) => {
        if (progress.kind === "files") {
          work.onPercent(progress.totalBytes === 0 ? 0 : (100 * progress.doneBytes) / progress.totalBytes);
        }
      },
      work: check,
    });
  } catch (error) {
    throw codeOf(error) === "no_room"
      ? new BackupError({ code: "restore_test_failed", message: messageOf(error), todo }, "the restore test")
      : error;
  } finally {
    await removeScratch(scratch);
  }
  return `${source.plan.backup.label} restored to the end of the archive, amcheck finds nothing`;
}
