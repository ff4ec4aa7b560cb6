/** A pgbackrest.conf with which pgBackRest and stock PostgreSQL restore the backups, without Quorate. Pure. */
import { backupConfigSchema, type RepositoryChoice, secondOf } from "@quorate/config/backup-config.ts";
import { type Secrets, type Shared, secretFiles } from "@quorate/config/machine-files.ts";
import { bucketLines, type Lines, type Variables } from "./bucket-conf.ts";
import { repositoryPath } from "./pgbackrest-conf.ts";

export type PlainConf = { readonly stanza: string; readonly text: string };

/** pgBackRest takes a certificate and a key of GCS only from files. The configuration expects them here. */
const filesDirectory = "/etc/pgbackrest";

/**
 * A backup has the settings of the node that made it, and these override them. The restored server must not load our
 * library, and must not touch the original's archive or slots. It admits the superuser without a password on its
 * socket, so that socket is in the data directory, and no application can mistake the copy for the original.
 */
const restoredSettings: Readonly<Record<string, string>> = {
  shared_preload_libraries: "",
  listen_addresses: "",
  port: "5432",
  unix_socket_directories: ".",
  ssl: "off",
  max_logical_replication_workers: "0",
  // Otherwise replay pauses where the cluster has raised a limit such as max_connections.
  hot_standby: "off",
  recovery_min_apply_delay: "0",
};

/** The file's contents as comments, after the command that extracts them. */
const embedded = (name: string, contents: string): string[] => [
  "",
  `# Create ${filesDirectory}/${name} from the next lines, readable for the user that restores:`,
  `#   sed -n 's/^#${name} //p' pgbackrest.conf > ${filesDirectory}/${name}`,
  ...contents
    .trim()
    .split(/\r?\n/)
    .map((line) => `#${name} ${line}`),
];

const textOf = (lines: Lines): string[] => lines.map(([name, value]) => `${name}=${value}`);

/** `origin` is what `quorate secret backup` prints. Returns undefined if it has no such repository. */
export function plainConf(
  origin: Pick<Shared, "cluster" | "backup" | "secrets">,
  choice: RepositoryChoice,
  env: Variables,
): PlainConf | undefined {
  if (origin.backup === undefined) {
    return undefined;
  }
  // The secret names no certificates, so a repository on one node's disk can only be read there.
  const { host, port: _, ...local } = origin.backup["repository"] as Record<string, unknown>;
  const section = {
    ...origin.backup,
    ...(host !== undefined && { repository: local }),
    pgbackrest: "pgbackrest",
  };
  const first = backupConfigSchema.parse(section);
  const config = choice === "first" ? first : secondOf(first);
  if (config === undefined) {
    return undefined;
  }
  const secret = (file: string | null | undefined): string | null => {
    if (file === null || file === undefined) {
      return null;
    }
    const name = Object.keys(secretFiles).find((each) => secretFiles[each as keyof Secrets] === file);
    const value = origin.secrets[name as keyof Secrets];
    if (value === undefined) {
      throw new RangeError(`the backups need the secret ${name ?? file}, which is missing`);
    }
    return value.trim();
  };

  const { repository } = config;
  const stanza = config.stanza ?? origin.cluster;
  const files: string[] = [];
  let place: Lines = [["repo1-path", repositoryPath(config)]];
  if (repository.type !== "posix") {
    const [key, authority] = [secret(repository.keyFile), secret(repository.caFile)];
    const [keyName, authorityName] = [`${stanza}-gcs-key.json`, `${stanza}-storage-ca.pem`];
    const keys =
      repository.type === "s3"
        ? { s3Key: key, s3KeySecret: secret(repository.keySecretFile) }
        : { s3Key: null, s3KeySecret: null, storageKey: key };
    place = bucketLines(
      { ...repository, ...(authority !== null && { caFile: `${filesDirectory}/${authorityName}` }) },
      { keys, keyFile: `${filesDirectory}/${keyName}`, env },
    );
    files.push(
      ...(repository.type === "gcs" && key !== null ? embedded(keyName, key) : []),
      ...(authority === null ? [] : embedded(authorityName, authority)),
    );
  }
  const cipherKey = secret(config.cipherKeyFile);
  const text = [
    `# Restores the backups of ${origin.cluster} with pgBackRest and stock PostgreSQL. Keep it secret, because it has their keys.`,
    `#   pgbackrest --stanza=${stanza} info`,
    `#   pgbackrest --stanza=${stanza} --pg1-path=DIRECTORY --target-timeline=0xTIMELINE restore`,
    '# TIMELINE is the first 8 digits of the last WAL segment that "info" shows.',
    ...(host !== undefined && choice === "first" ? [`# The repository is a directory on ${host}.`] : []),
    "[global]",
    ...textOf(place),
    ...(cipherKey === null ? [] : ["repo1-cipher-type=aes-256-cbc", `repo1-cipher-pass=${cipherKey}`]),
    "log-level-file=off",
    "",
    "[global:restore]",
    "archive-mode=off",
    ...Object.entries(restoredSettings).map(([name, value]) => `recovery-option=${name}=${value}`),
    ...files,
  ].join("\n");
  return { stanza, text };
}
