/** What pgBackRest reads: its configuration file and the scripts that Postgres calls. Pure; secrets come as values. */
import { libpqHost } from "@quorate/common";
import { type BackupConfig, type RepositoryChoice, remoteRepository } from "@quorate/config/backup-config.ts";
import { shellQuote } from "./archive-command.ts";
import { asOfOptions, type BucketKeys, bucketLines, type Lines, type Variables } from "./bucket-conf.ts";
import { type Machine, processesFor } from "./processes.ts";

export { shellQuote } from "./archive-command.ts";

/** `former`: the one that the backups have left. It gets WAL until the new one has a backup. */
export type RepositoryRole = RepositoryChoice | "former";

export type BackupPaths = {
  /** nodes/<id>/backup, or for another than the first repository a directory in it: everything below belongs to Postgres's owner. */
  readonly root: string;
  readonly conf: string;
  /** archive_command. Its name must contain "pgbackrest", or pgBackRest refuses to make a backup. */
  readonly pushScript: string;
  /** With several repositories: what archive_command runs for this one. */
  readonly ownPushScript: string;
  /** With several repositories: copies of the WAL that another one has taken, and this one hasn't. */
  readonly queue: string;
  readonly storageKey: string;
  /** The repository has a place for this cluster; without it nothing is pushed. */
  readonly readyFile: string;
  /** Which repository this node has seen this cluster's backups in. */
  readonly seenFile: string;
  /** Exit code and words of the last push that failed. */
  readonly errorFile: string;
  /** WAL was dropped because too much of it waited. */
  readonly droppedFile: string;
  readonly log: string;
  readonly spool: string;
  /** Of the commands that change the list of backups. */
  readonly lock: string;
  /** Of archiving and restores. They must not depend on the repository, nor keep out another node. */
  readonly localLock: string;
  /** Copies of the certificates (`backup.tls`) that Postgres's owner can read. */
  readonly tls: CertificatePaths;
  /** Where a restore test happens; removed afterwards. */
  readonly scratch: string;
};

export type CertificatePaths = {
  readonly directory: string;
  readonly cert: string;
  readonly key: string;
  readonly ca: string;
};

export const backupRoot = (nodeRoot: string, role: RepositoryRole): string =>
  role === "first" ? `${nodeRoot}/backup` : `${nodeRoot}/backup/${role}`;

export const queueOf = (nodeRoot: string, role: RepositoryRole): string =>
  `${backupRoot(nodeRoot, role)}/queue`;

/** `host`: of this node. */
export function backupPaths(
  nodeRoot: string,
  config: BackupConfig,
  host: string,
  role: RepositoryRole = "first",
): BackupPaths {
  const root = backupRoot(nodeRoot, role);
  const { repository } = config;
  const local = repository.type === "posix" && remoteRepository(config, host) === null;
  const tls = `${root}/tls`;
  return {
    root,
    conf: `${root}/pgbackrest.conf`,
    pushScript: `${root}/pgbackrest-archive-push`,
    ownPushScript: `${root}/push-here`,
    queue: queueOf(nodeRoot, role),
    storageKey: `${root}/storage.key`,
    readyFile: `${root}/stanza.ready`,
    seenFile: `${root}/repository.seen`,
    errorFile: `${root}/push.error`,
    droppedFile: `${root}/push.dropped`,
    log: `${root}/log`,
    spool: `${root}/spool`,
    // Nodes that share a directory share the lock. The lock that a backup holds on the leader doesn't cover expiry.
    lock: local ? `${repository.path}/lock` : `${root}/lock`,
    localLock: `${root}/lock`,
    tls: { directory: tls, cert: `${tls}/cert.pem`, key: `${tls}/key.pem`, ca: `${tls}/ca.pem` },
    scratch: `${backupRoot(nodeRoot, "first")}/restore-test`,
  };
}

export type LocalPostgres = {
  readonly dataDirectory: string;
  readonly socketDirectory: string;
  readonly port: number;
};

export type BackupSecrets = BucketKeys & { readonly cipherKey: string | null };

/** The repository's own directory. The lock is beside it. */
export function repositoryPath(config: BackupConfig): string {
  const { repository } = config;
  return repository.type === "posix" ? `${repository.path}/repository` : repository.path;
}

/**
 * The configuration of pgBackRest's server, for other nodes that use this node's repository: they know only its path.
 */
export function servedConf(config: BackupConfig): string | null {
  const { repository } = config;
  return repository.type === "posix" && repository.host !== undefined
    ? `${repository.path}/served.conf`
    : null;
}

function hostLines(
  prefix: string,
  place: { host: string; port: number },
  conf: string,
  tls: CertificatePaths,
) {
  return [
    [`${prefix}-host`, place.host],
    [`${prefix}-host-type`, "tls"],
    [`${prefix}-host-port`, place.port],
    [`${prefix}-host-config`, conf],
    [`${prefix}-host-cert-file`, tls.cert],
    [`${prefix}-host-key-file`, tls.key],
    [`${prefix}-host-ca-file`, tls.ca],
  ] as const;
}

function repositoryLines({ config, secrets, host, paths, env = {} }: ConfInput): Lines {
  const { repository } = config;
  const remote = remoteRepository(config, host);
  const conf = servedConf(config);
  if (remote !== null && conf !== null) {
    return hostLines("repo1", remote, conf, paths.tls);
  }
  if (repository.type !== "posix") {
    return bucketLines(repository, { keys: secrets, keyFile: paths.storageKey, env });
  }
  return [["repo1-path", repositoryPath(config)]];
}

/** pgBackRest would count damaged backups, so expiry.ts says what goes. The largest number means "for ever". */
const retentionLines: Lines = [
  ["expire-auto", "n"],
  ["repo1-retention-full", 9_999_999],
];

function serverLines({ config, host, listen = host, paths }: ConfInput): Lines {
  const { tls } = config;
  if (tls === undefined) {
    return [];
  }
  return [
    ["tls-server-address", listen],
    ["tls-server-port", tls.port],
    ["tls-server-cert-file", paths.tls.cert],
    ["tls-server-key-file", paths.tls.key],
    ["tls-server-ca-file", paths.tls.ca],
    ...tls.clients.map((client) => ["tls-server-auth", `${client}=${"*"}`] as const),
  ];
}

export type ConfInput = {
  readonly config: BackupConfig;
  readonly stanza: string;
  readonly paths: BackupPaths;
  readonly postgres: LocalPostgres;
  readonly secrets: BackupSecrets;
  readonly host: string;
  readonly listen?: string | undefined;
  /** Default: this one. */
  readonly machine?: Machine;
  /** They tell which identity this pod or machine has. */
  readonly env?: Variables;
};

export function pgbackrestConf(input: ConfInput): string {
  const { config, stanza, paths, postgres, secrets, host } = input;
  const here = remoteRepository(config, host) === null;
  const archiveAsync = config.archive.async ?? config.repository.type !== "posix";
  const processes = processesFor(config, input.machine);
  const cipher: Lines =
    secrets.cipherKey === null || !here
      ? []
      : [
          ["repo1-cipher-type", "aes-256-cbc"],
          ["repo1-cipher-pass", secrets.cipherKey],
        ];
  const global: Lines = [
    ...repositoryLines(input),
    ...cipher,
    ...retentionLines,
    // One file for many small ones, and only the changed parts of big ones.
    ...(here
      ? ([
          ["repo1-bundle", "y"],
          ["repo1-block", "y"],
        ] as const)
      : []),
    ["log-path", paths.log],
    ["spool-path", paths.spool],
    ["lock-path", paths.lock],
    ["log-level-file", "info"],
    ["log-level-console", "warn"],
    ["compress-type", "zst"],
    ["compress-level", 1],
    ["process-max", processes.backup],
    ["start-fast", "y"],
    ["archive-async", archiveAsync ? "y" : "n"],
    ["archive-timeout", 60],
    ...serverLines(input),
  ];
  const local: Lines = [
    ["pg1-path", postgres.dataDirectory],
    ["pg1-port", postgres.port],
    ["pg1-socket-path", libpqHost(postgres.socketDirectory)],
    ["pg1-user", "postgres"],
    ["pg1-database", "postgres"],
  ];
  return [
    "# Written by the sidecar at its start: change the backup section of sidecar.json instead.",
    "[global]",
    ...global.map(([name, value]) => `${name}=${value}`),
    "",
    ...["archive-push", "archive-get", "restore"].flatMap((command) => [
      `[global:${command}]`,
      `lock-path=${paths.localLock}`,
      `process-max=${command === "restore" ? processes.restore : processes.archive}`,
      "",
    ]),
    `[${stanza}]`,
    ...local.map(([name, value]) => `${name}=${value}`),
    "",
  ].join("\n");
}

/** Of WAL that is fetched ahead. It waits beside the data directory. */
const prefetchBytes = 256 * 1024 ** 2;

/**
 * Spool and lock are in the script's own directory, so two replays on a node don't meet. Only a segment that arrives
 * counts: every other answer is asked for again without prefetch.
 */
function prefetchLines(program: string): string[] {
  const place = '--spool-path="$here/spool" --lock-path="$here/lock" --log-level-file=off';
  return [
    'here=$(cd "$(dirname "$0")" && pwd)',
    `${program} ${place} --archive-async=y --archive-get-queue-max=${prefetchBytes} archive-get "$1" "$2" >/dev/null 2>&1 && exit 0`,
  ];
}

/** restore_command of a server that replays the archive: fetches segments, and only the histories that exist. */
export function getScript(
  config: BackupConfig,
  stanza: string,
  conf: string,
  dataDirectory: string,
  histories: readonly string[],
  prefetches = false,
): string {
  const options = [
    `--config=${shellQuote(conf)} --stanza=${shellQuote(stanza)} --pg1-path=${shellQuote(dataDirectory)}`,
    ...asOfOptions(config).map(shellQuote),
  ].join(" ");
  const known = histories.length === 0 ? "none" : histories.join("|");
  return [
    "#!/bin/sh",
    "# restore_command. Terms are sparse: Postgres asks for each timeline's history, most of which never existed.",
    'case "$1" in',
    `  ${known}) ;;`,
    "  *.history) exit 1 ;;",
    "esac",
    ...(prefetches ? prefetchLines(`${shellQuote(config.pgbackrest)} ${options}`) : []),
    "for pause in 0 1 2; do",
    "  [ $pause -eq 0 ] || sleep $pause",
    `  ${shellQuote(config.pgbackrest)} ${options} --archive-async=n archive-get "$1" "$2"`,
    "  code=$?",
    "  [ $code -gt 1 ] || exit $code",
    "done",
    "# Postgres takes any code up to 125 for the end of the archive.",
    "exit 126",
    "",
  ].join("\n");
}

export type RemotePostgres = LocalPostgres & {
  /** Unset: on this machine. `conf`: of its pgBackRest, there. */
  readonly tls?: { readonly host: string; readonly port: number; readonly conf: string };
};

/**
 * Another node that a backup needs. For a backup by a follower that is the leader. For a leader that has the
 * repository, it is the follower whose files are copied. `fromLeader`: the leader's files are copied after all.
 * Nothing secret: this is on the command line.
 */
export function otherNodeOptions(paths: BackupPaths, other: RemotePostgres, fromLeader = false): string[] {
  const { tls } = other;
  const host = tls === undefined ? [] : hostLines("pg2", tls, tls.conf, paths.tls);
  return [
    `--pg2-path=${other.dataDirectory}`,
    `--pg2-port=${other.port}`,
    `--pg2-socket-path=${libpqHost(other.socketDirectory)}`,
    "--pg2-user=postgres",
    "--pg2-database=postgres",
    `--backup-standby=${fromLeader ? "n" : "y"}`,
    ...host.map(([name, value]) => `--${name}=${value}`),
  ];
}
