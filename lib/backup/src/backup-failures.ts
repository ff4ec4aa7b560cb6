/** What a failure of pgBackRest means and what to do about it: by its exit code and its words. Pure. */
import type { BackupErrorCode } from "./error-codes.ts";
import { storageFailure } from "./storage-failures.ts";

export type BackupFailure = {
  readonly code: BackupErrorCode;
  readonly message: string;
  readonly todo: string;
};

type Pattern = {
  readonly code: BackupErrorCode;
  readonly match: RegExp;
  readonly says: string;
  readonly todo: string;
};

/** What pgBackRest says about a file that it has read with another key than the one it was written with. */
export const ofOtherKey =
  /key\/value found outside of section|unable to (?:decrypt|flush)|CryptoError|cipher (?:header|type)|invalid checksum, actual .* but expected/i;

/** The first that matches counts. */
const patterns: readonly Pattern[] = [
  {
    code: "repository_full",
    match:
      /No space left on device|Disk quota exceeded|ENOSPC|EntityTooLarge|QuotaExceeded|XMinioStorageFull/i,
    says: "the repository is full",
    todo: 'free some space there, or keep fewer days (backup.retention.days) with "quorate backup set"; archiving then continues by itself',
  },
  {
    code: "certificate_refused",
    match:
      /unable to verify certificate|certificate verify failed|unable to find hostname .* in certificate|access denied for client|TLS error.*(?:certificate|unknown ca)/i,
    says: "one side of a TLS connection doesn't accept the other's certificate",
    todo: "for a bucket, check its endpoint, and give \"quorate backup set\" a private authority in STORAGE_CA_BUNDLE or in the repository's caFile; between machines, check that both have certificates of one authority (backup.tls.caFile) and that backup.tls.clients contains the client's name",
  },
  {
    code: "wrong_repository_key",
    match: ofOtherKey,
    says: "the repository can't be read with this key",
    todo: "put the key that the repository was made with into backup.cipherKeyFile",
  },
  {
    code: "version_mismatch",
    match:
      /do(?:es)? not match (?:the )?(?:database|stanza|repo\d+ stanza)|ArchiveMismatchError|BackupMismatchError|unexpected control version|VersionNotSupported|is this version of PostgreSQL supported|expects? format \d+/i,
    says: "the repository belongs to another cluster or another version of PostgreSQL",
    todo: "give this cluster its own repository path or backup.stanza; after a major upgrade run pgbackrest stanza-upgrade",
  },
  {
    code: "archive_gap",
    match:
      /WAL segment .* was not archived before|unable to find WAL|missing WAL|WAL segment .* not found|archive gap|ArchiveTimeoutError/i,
    says: "the archive lacks WAL",
    todo: 'see "archive" in "quorate status": if a segment is lost, a new backup is made automatically, and restores work from there on',
  },
  {
    code: "nothing_to_restore",
    match:
      /no backup sets? (?:found )?to restore|backup set .* is not valid|automatic backup set selection cannot be performed/i,
    says: "no backup can be restored to this target",
    todo: 'choose a later target: "quorate status" shows the restorable range',
  },
  {
    code: "backup_running",
    // The lock's file may be in the repository. pgBackRest has the same words if it can't be opened.
    match:
      /^(?!.*lock on file '[^\n]*': (?:Permission denied|Read-only|Input\/output|Stale file|Operation not permitted)).*(?:unable to acquire (?:lock|pgBackRest advisory lock)|LockAcquireError)/is,
    says: "another backup or restore holds the lock",
    todo: "wait until it ends; pgBackRest allows only one at a time",
  },
  {
    code: "repository_unreachable",
    match:
      /HostConnectError|TLS error|unable to connect|timeout connecting|Connection refused|unable to get address|ServiceError|unable to find a valid repository|FileMissingError|PathMissingError|unable to (?:open|create|list|sync|get info for) (?:missing )?(?:file|path)|Permission denied|Operation not permitted|Input\/output error|Stale file handle|Read-only file system/i,
    says: "the repository can't be reached",
    // Frozen text: the last clause is removed where it is quoted (docs/internals/formats.md#errors-in-code).
    todo: "check that the path, host or bucket of backup.repository exists and that Postgres's user may write there; Quorate keeps trying",
  },
];

/** If the repository's host gives no answer, then paths and rights aren't the cause. */
const ofNetwork = /HostConnectError|unable to connect|timeout connecting|unable to get address/i;
// Frozen text: the last clause is removed where it is quoted (docs/internals/formats.md#errors-in-code).
const checkNetwork =
  "check the repository's endpoint or host, and the network between this node and it; Quorate keeps trying";

/** The system's error for a file in a data directory. No file of a repository has such a path. */
const ofDataFile =
  /\/data(?:\.new)?\/(?:base|global|pg_\w+)\/[^'\n]*'[\w ]*: \[\d+\] (Input\/output error|Permission denied|No space left)/;

/** pgBackRest's exit codes, for messages in other words. */
const byExitCode: Readonly<Record<number, BackupErrorCode>> = {
  28: "version_mismatch",
  38: "version_mismatch",
  44: "version_mismatch",
  49: "repository_unreachable",
  50: "backup_running",
  55: "repository_unreachable",
  75: "nothing_to_restore",
  82: "archive_gap",
  95: "wrong_repository_key",
};

/** pgBackRest's ERROR lines, without time stamps, hints and bytes of a file that was read with a wrong key. */
export function errorLines(output: string): string {
  const lines = output
    .split("\n")
    .filter((line) => !/P\d\d +(?:INFO|DETAIL|DEBUG):/.test(line))
    .map((line) => line.replace(/^.*P\d\d\s+(?:ERROR|WARN): */, "").trim())
    .filter((line) => line !== "" && !line.startsWith("HINT"));
  const text = lines.slice(0, 4).join("; ");
  // biome-ignore lint/suspicious/noControlCharactersInRegex: they are what is to be removed
  return text.replace(/at line \d+: .*?(?=;|$)/gs, "").replace(/[\x00-\x1f\x7f-\uffff]+/g, "?");
}

/** `freeBytes`: of the repository's disk; pgBackRest reports a full disk under other names. */
export function explainFailure(
  exitCode: number,
  output: string,
  freeBytes: number | null = null,
): BackupFailure {
  const full =
    freeBytes !== null && freeBytes < 32 * 1024 ** 2 && /unable to (?:write|create|move|sync)/.test(output);
  const detail = errorLines(output);
  const ofStorage = storageFailure(output, detail);
  if (ofStorage !== undefined) {
    return ofStorage;
  }
  const [, errno] = ofDataFile.exec(output) ?? [];
  if (errno !== undefined) {
    return {
      code: "backup_failed",
      message: `a file in the node's own data directory can't be used: ${detail}`,
      todo:
        errno === "Permission denied"
          ? "give the file to Postgres's user"
          : "check the node's disk; the repository isn't at fault",
    };
  }
  const found =
    (full ? patterns.find(({ code }) => code === "repository_full") : undefined) ??
    patterns.find(({ match }) => match.test(output)) ??
    patterns.find(({ code }) => code === byExitCode[exitCode]);
  if (found === undefined) {
    return {
      code: "backup_failed",
      message: `pgBackRest failed (exit code ${exitCode}): ${detail}`,
      todo: "read the log in the node's backup/log directory",
    };
  }
  const todo = found.code === "repository_unreachable" && ofNetwork.test(output) ? checkNetwork : found.todo;
  return { code: found.code, message: `${found.says}: ${detail}`, todo };
}
