/** Whether this node can use a repository, before the cluster's settings name it. The node's own files stay as they are. */
import { mkdtemp, rm } from "node:fs/promises";
import { prepareBackup } from "@quorate/backup/backup-environment.ts";
import { Pgbackrest, type PgbackrestOptions } from "@quorate/backup/pgbackrest.ts";
import { backupPaths } from "@quorate/backup/pgbackrest-conf.ts";
import type { RepositoryInfo } from "@quorate/backup/repository-info.ts";
import { trialPlace, tryRights } from "@quorate/backup/rights-trial.ts";
import { postgresUser } from "@quorate/common";
import { type BackupConfig, remoteRepository, secondOf } from "@quorate/config/backup-config.ts";
import {
  backupCopyDir,
  combinedBackup,
  overriddenFields,
  writtenSection,
} from "@quorate/config/cluster-backup.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { ReplyOf, RequestOf } from "@quorate/proto/management.ts";
import { refuse } from "../cluster/record-store.ts";
import { planCopy, writeSecretFiles } from "./settings-copy.ts";

type Request = RequestOf<"checkBackups">;

const createTimeoutMs = 60_000;

/** `own` is the system identifier of this node's data, if it has any. */
export function whyNotUsable(
  info: RepositoryInfo,
  step: Request["step"],
  own: string | null,
): string | undefined {
  if (step !== "keep" && info.kind === "ok" && own !== null && info.systemIdentifier !== own) {
    return 'another cluster of the same name has its backups there: choose another place, or set "stanza" in a .json file';
  }
  return step === "find" && info.kind !== "ok"
    ? "it doesn't see what another node has written there: all machines must share that directory"
    : undefined;
}

/** `file` is the path of sidecar.json. */
export async function checkRepository(
  file: string,
  systemIdentifier: string | null,
  { step, repository, allRights, ...access }: Request,
  signal: AbortSignal,
): Promise<ReplyOf<"checkBackups">> {
  const config = loadSidecarConfig(file);
  const { dir, host, cluster, ports } = config;
  const written = writtenSection(file);
  const copy = await planCopy(file, access.settings, "");
  const overrides = overriddenFields(written, copy);
  const stays = overrides.find(
    (name) => name === "cipherKeyFile" || name === (repository === "second" ? "second" : "repository"),
  );
  if (step !== "keep" && stays !== undefined) {
    throw refuse(`${file} overrides backup.${stays}, so this node wouldn't move: remove its backup section`);
  }
  // The scratch directory lies beside the copy, so that relative file names mean the same.
  const scratch = await mkdtemp(`${backupCopyDir(dir)}.check-`);
  try {
    await writeSecretFiles(scratch, access);
    const combined = combinedBackup({ loaded: config.backup, written }, copy, scratch);
    const backup = (repository === "second" && secondOf(combined)) || combined;
    if (remoteRepository(backup, host) !== null) {
      return { canCreate: false, overrides };
    }
    const { data, run } = nodePaths(dir);
    const postgres = { dataDirectory: data, socketDirectory: run, port: ports.postgres };
    const prepare = (section: BackupConfig): PgbackrestOptions => {
      const place = {
        stanza: section.stanza ?? cluster,
        paths: backupPaths(scratch, section, host),
        owner: postgresUser(config.postgres.osUser),
      };
      prepareBackup({ ...place, config: { ...config, backup: section }, postgres });
      return { ...place, config: section, host, signal };
    };
    const pgbackrest = new Pgbackrest(prepare(backup));
    const why = whyNotUsable(await pgbackrest.info(), step, systemIdentifier);
    if (why !== undefined) {
      throw refuse(why);
    }
    // If the stanza exists, this only takes the lock. In a directory, that also proves that this node may write.
    if ((step === "create" || step === "find") && systemIdentifier !== null) {
      await pgbackrest.command("writing to the repository", ["--no-online", "stanza-create"], {
        timeoutMs: createTimeoutMs,
      });
    }
    // The lock of a bucket is on the node's own disk, so it shows nothing.
    if (allRights === true && backup.repository.type !== "posix" && systemIdentifier !== null) {
      await tryRights(new Pgbackrest(prepare(trialPlace(backup, config.node.id))));
    }
    return { canCreate: systemIdentifier !== null, overrides };
  } finally {
    await rm(scratch, { recursive: true, force: true });
  }
}
