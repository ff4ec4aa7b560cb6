/** The backup section of a new cluster's sidecar.json: the local default, or what a file of the operator's says. */
import path from "node:path";
import { messageOf, readJsonFile } from "@quorate/common";
import {
  type BackupConfigInput,
  backupConfigSchema,
  filesOfRepository,
} from "@quorate/config/backup-config.ts";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";

/** The default: a directory of the cluster, encrypted. Relative to a node's directory, like all in sidecar.json. */
export function localBackup(pgbackrest: string): BackupConfigInput {
  return {
    pgbackrest,
    repository: { type: "posix", path: "../../backup" },
    cipherKeyFile: "../../secrets/repository.key",
  };
}

/** What a copy's backups take over from those of its original. */
export type InheritedBackup = Pick<BackupConfigInput, "pgbackrest" | "retention">;

/** A local copy has a repository of its own, and keeps backups as long as its original does. */
export const backupOfCopy = ({ pgbackrest, retention }: InheritedBackup): BackupConfigInput => ({
  ...localBackup(pgbackrest),
  ...(retention && { retention }),
});

/** `file`: the parts of the section that are not as usual; its paths are absolute. Undefined: all as usual. */
export function backupSection(file: string | undefined, pgbackrest: string): BackupConfigInput {
  const usual = localBackup(pgbackrest);
  if (file === undefined) {
    return usual;
  }
  const bad = (what: string): Error =>
    orchestratorErrors.error(
      "bad_option",
      `the backup settings in ${file} are wrong: ${what}. See "Configuration" in docs/backup.md`,
    );
  let given: Partial<BackupConfigInput>;
  try {
    given = readJsonFile(file);
  } catch (error) {
    throw bad(messageOf(error));
  }
  const parsed = backupConfigSchema.safeParse({ ...usual, ...given });
  if (!parsed.success) {
    const faults = parsed.error.issues.map(({ path: field, message }) =>
      field.length === 0 ? message : `${field.join(".")}: ${message}`,
    );
    throw bad(faults.join("; "));
  }
  const relative = pathsOf(given).find((each) => !path.isAbsolute(each));
  if (relative !== undefined) {
    throw bad(`${relative} is not an absolute path`);
  }
  return { ...usual, ...given };
}

function pathsOf({
  pgbackrest,
  repository,
  second,
  cipherKeyFile,
  tls,
  restoreTestDirectory,
}: Partial<BackupConfigInput>): string[] {
  const files = [repository, second?.repository].flatMap((each) =>
    each?.type === "posix" ? [each.path] : filesOfRepository(each).map(([, file]) => file),
  );
  return [
    pgbackrest,
    cipherKeyFile,
    restoreTestDirectory,
    tls?.certFile,
    tls?.keyFile,
    tls?.caFile,
    ...files,
  ].filter((each) => typeof each === "string");
}

/** Whether they are encrypted with the key that is generated. */
export function hasOwnKey({ cipherKeyFile }: BackupConfigInput): boolean {
  return cipherKeyFile === localBackup("").cipherKeyFile;
}

/** Whether backups go into a directory of the cluster's own. */
export function isUsual({ repository }: BackupConfigInput): boolean {
  const usual = localBackup("").repository;
  return repository.type === "posix" && usual.type === "posix" && repository.path === usual.path;
}
