/** Before anything starts: pgBackRest's directories, configuration and scripts, with the owner and rights they need. */
import { createPrivateKey, X509Certificate } from "node:crypto";
import {
  accessSync,
  chmodSync,
  chownSync,
  constants,
  existsSync,
  mkdirSync,
  readFileSync,
  renameSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { hasText, messageOf, type PostgresOwner, pgbackrestRange } from "@quorate/common";
import { type BackupConfig, checkedGoogleKey, remoteRepository } from "@quorate/config/backup-config.ts";
import { ConfigError, readSecret } from "@quorate/config/config-file.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { pushScript } from "./archive-command.ts";
import {
  type BackupPaths,
  type BackupSecrets,
  type LocalPostgres,
  pgbackrestConf,
  repositoryPath,
  servedConf,
} from "./pgbackrest-conf.ts";
import { repositoryAccess } from "./repository-access.ts";
import { sharedPushScript } from "./shared-archive.ts";

export type PrepareOptions = {
  readonly config: Pick<SidecarConfig, "host" | "listen"> & { readonly backup: BackupConfig };
  readonly paths: BackupPaths;
  readonly stanza: string;
  readonly postgres: LocalPostgres;
  readonly owner: PostgresOwner;
  /** `owner` may have written the configuration, so root makes no directory that it names. */
  readonly isOwnersConfig?: boolean;
  /** The caller writes the scripts of all repositories, with `writePushScripts`. */
  readonly isOneOfSeveral?: boolean;
};

/** A node that reaches the repository through another one needs none: that one encrypts. */
export function readBackupSecrets(config: BackupConfig, host: string): BackupSecrets {
  const { repository, cipherKeyFile } = config;
  if (remoteRepository(config, host) !== null) {
    return { cipherKey: null, s3Key: null, s3KeySecret: null };
  }
  const secret = (file: string | null | undefined, what: string): string | null =>
    file === null || file === undefined ? null : readSecret(file, `backup.${what}`);
  const s3 = repository.type === "s3" ? repository : undefined;
  return {
    cipherKey: secret(cipherKeyFile, "cipherKeyFile"),
    s3Key: secret(s3?.keyFile, "repository.keyFile"),
    s3KeySecret: secret(s3?.keySecretFile, "repository.keySecretFile"),
    ...(repository.type === "azure" && { storageKey: secret(repository.keyFile, "repository.keyFile") }),
    ...(repository.type === "gcs" &&
      repository.keyFile !== undefined && { storageKey: readGoogleKey(repository.keyFile) }),
  };
}

function readGoogleKey(file: string): string {
  try {
    return checkedGoogleKey(readFileSync(file, "utf8"));
  } catch (error) {
    throw new ConfigError(`${file} (backup.repository.keyFile): ${messageOf(error)}`);
  }
}

/** Throws ConfigError. The repository may be out of reach or hang, so its directories are made at its first use. */
export function prepareBackup(options: PrepareOptions): void {
  const { config, paths, stanza, owner } = options;
  const { backup } = config;
  try {
    accessSync(backup.pgbackrest, constants.X_OK);
  } catch {
    throw new ConfigError(
      `${backup.pgbackrest} is not an executable: set backup.pgbackrest to pgBackRest ${pgbackrestRange}`,
    );
  }
  const secrets = readBackupSecrets(backup, config.host);
  try {
    for (const directory of [paths.root, paths.log, paths.spool, paths.localLock, paths.queue]) {
      makeDirectory(directory, owner);
    }
    copyCertificates(backup, paths, owner);
    writeOwned(paths.conf, confText(options, secrets), 0o600, owner);
    if (backup.repository.type === "gcs" && secrets.storageKey) {
      writeOwned(paths.storageKey, secrets.storageKey, 0o600, owner);
    }
    if (options.isOneOfSeveral !== true) {
      writePushScripts([{ config: backup, stanza, paths }], owner);
    }
  } catch (error) {
    throw new ConfigError(`can't prepare ${paths.root}: ${messageOf(error)}`);
  }
  const { repository } = backup;
  if (repository.type === "posix" && remoteRepository(backup, config.host) === null) {
    const directories = [repository.path, repositoryPath(backup), paths.lock];
    const maker = options.isOwnersConfig === true ? owner : undefined;
    repositoryAccess(paths.root).prepare(makeMissing, [chownArgument(owner), ...directories], "", maker);
  }
}

export type Archive = { readonly config: BackupConfig; readonly stanza: string; readonly paths: BackupPaths };

/** archive_command, for a Postgres that may be running. The first repository comes first. */
export function writePushScripts(
  [first, ...others]: readonly [Archive, ...Archive[]],
  owner: PostgresOwner,
): void {
  for (const { config, stanza, paths } of others.length === 0 ? [] : [first, ...others]) {
    writeOwned(paths.ownPushScript, pushScript(config, stanza, paths, true), 0o700, owner);
  }
  const text =
    others.length === 0
      ? pushScript(first.config, first.stanza, first.paths)
      : sharedPushScript(first.config, [first.paths, ...others.map(({ paths }) => paths)]);
  writeOwned(first.paths.pushScript, text, 0o700, owner);
}

const chownArgument = (owner: PostgresOwner): string =>
  owner === undefined ? "" : `${owner.uid}:${owner.gid}`;

/**
 * Only what we make ourselves gets an owner: a mounted repository keeps its. Parents are not made: where they are
 * missing, something isn't mounted.
 */
const makeMissing = `owner=$1; shift
for directory; do
  [ -e "$directory" ] || { mkdir -m 700 -- "$directory" && { [ -z "$owner" ] || chown -- "$owner" "$directory"; }; }
done`;

const replaceFile = `umask 077
cat > "$2.new" && { [ -z "$1" ] || chown -- "$1" "$2.new"; } && mv -- "$2.new" "$2"`;

function confText({ config, paths, stanza, postgres }: PrepareOptions, secrets: BackupSecrets): string {
  const { backup, host, listen } = config;
  return pgbackrestConf({ config: backup, stanza, paths, postgres, secrets, host, listen, env: process.env });
}

/** On the node that has the repository, for those that reach it over TLS. Only its sidecar does this. */
export function serveRepository(options: PrepareOptions): void {
  const { config, owner } = options;
  const file = servedConf(config.backup);
  if (file === null || remoteRepository(config.backup, config.host) !== null) {
    return;
  }
  const text = confText(options, readBackupSecrets(config.backup, config.host));
  repositoryAccess(options.paths.root).prepare(replaceFile, [chownArgument(owner), file], text);
}

/**
 * True: the certificates have changed. They are copied, because the keys must belong to the user that the sidecar
 * runs as. Throws if key and certificate don't belong together: they are replaced one after the other, and
 * pgBackRest's server would end.
 */
export function copyCertificates({ tls }: BackupConfig, paths: BackupPaths, owner: PostgresOwner): boolean {
  if (tls === undefined) {
    return false;
  }
  const [ca, cert, key] = [tls.caFile, tls.certFile, tls.keyFile].map((file) => readFileSync(file, "utf8"));
  if (ca === undefined || cert === undefined || key === undefined) {
    return false;
  }
  const files = [
    [ca, paths.tls.ca],
    [cert, paths.tls.cert],
    [key, paths.tls.key],
  ] as const;
  const outdated = files.filter(([content, to]) => !existsSync(to) || readFileSync(to, "utf8") !== content);
  // This is called every few seconds. On a disk that hangs, even a mkdir would stop the sidecar from reporting that.
  if (outdated.length === 0) {
    return false;
  }
  if (!new X509Certificate(cert).checkPrivateKey(createPrivateKey(key))) {
    throw new Error(`${tls.keyFile} is not the key of ${tls.certFile}`);
  }
  makeDirectory(paths.tls.directory, owner);
  for (const [content, to] of outdated) {
    writeOwned(to, content, 0o600, owner);
  }
  return true;
}

function makeDirectory(directory: string, owner: PostgresOwner): void {
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  if (owner !== undefined && statSync(directory).uid !== owner.uid) {
    chownSync(directory, owner.uid, owner.gid);
  }
}

/** A shell reads its script while it runs, so a file is replaced, and not written over. */
function writeOwned(file: string, content: string, mode: number, owner: PostgresOwner): void {
  const written = hasText(file, content) ? file : `${file}.new`;
  if (written !== file) {
    writeFileSync(written, content, { mode });
  }
  chmodSync(written, mode);
  if (owner !== undefined) {
    chownSync(written, owner.uid, owner.gid);
  }
  if (written !== file) {
    renameSync(written, file);
  }
}
