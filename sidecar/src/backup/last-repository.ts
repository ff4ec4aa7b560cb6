/**
 * The settings of the last repository in which this node has seen a sound backup. When the first repository is another
 * one, the backups have moved. The former one then gets all WAL until the new one has a backup, so that no commit is
 * without one. This holds however the settings were changed: by a command, a spec, or by hand.
 */
import { existsSync, mkdirSync, readdirSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import path from "node:path";
import { backupRoot, queueOf } from "@quorate/backup/pgbackrest-conf.ts";
import { formats, hasText, parseStored, stamped, writeDurable } from "@quorate/common";
import {
  absoluteBackupConfig,
  type BackupConfig,
  backupConfigSchema,
  remoteRepository,
  repositoryChoices,
  secondOf,
} from "@quorate/config/backup-config.ts";
import { backupAccessSchema, repositoryPlace } from "@quorate/config/cluster-backup.ts";
import { portableBackup, secretFiles } from "@quorate/config/machine-files.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { z } from "zod";

type Node = Pick<SidecarConfig, "cluster" | "dir" | "host"> & { readonly backup: BackupConfig };

export type Former = {
  readonly backup: BackupConfig;
  /** The end of the newest backup that was seen there. */
  readonly backupAt: string;
};

const lastSchema = backupAccessSchema.extend({ backupAt: z.string(), dir: z.string() });
type Last = z.infer<typeof lastSchema>;

const fileOf = ({ dir }: Node): string => path.join(backupRoot(dir, "first"), "last-repository.json");

export async function keepLast(node: Node, backupAt: string): Promise<void> {
  // A node that reaches the repository through another one may lack the key.
  const key = remoteRepository(node.backup, node.host) === null ? {} : { cipherKeyFile: null };
  const { backup: settings = {}, secrets } = portableBackup({ ...node.backup, ...key, second: undefined });
  const text = `${JSON.stringify(stamped(formats.backupSettings, { settings, secrets, backupAt, dir: node.dir }))}\n`;
  if (!hasText(fileOf(node), text)) {
    await writeDurable(fileOf(node), text, { mode: 0o600 });
  }
}

function readLast(node: Node): Last | undefined {
  const file = fileOf(node);
  return existsSync(file)
    ? parseStored(formats.backupSettings, lastSchema, JSON.parse(readFileSync(file, "utf8")), file).data
    : undefined;
}

function moveQueue(from: string, to: string): void {
  for (const name of existsSync(from) ? readdirSync(from) : []) {
    mkdirSync(to, { recursive: true, mode: 0o700 });
    renameSync(path.join(from, name), path.join(to, name));
  }
}

/**
 * Returns the former repository, or undefined if the backups haven't moved. It writes that repository's keys, and
 * gives it the WAL that still waits for it.
 */
export function prepareFormer(node: Node): Former | undefined {
  const { backup, cluster, dir } = node;
  const last = readLast(node);
  const present = [backup, secondOf(backup)].map((each) => each && repositoryPlace(each, cluster));
  if (last === undefined) {
    return undefined;
  }
  const role = repositoryChoices[present.indexOf(repositoryPlace(last.settings, cluster))];
  if (role !== undefined) {
    // The backups may have come back to it.
    moveQueue(queueOf(dir, "former"), queueOf(dir, role));
    return undefined;
  }
  // A copy of a cluster's directory must not archive into the original's repository, nor a new major version into the
  // stanza of the old one.
  if (last.dir !== dir || (last.settings["stanza"] ?? cluster) !== (backup.stanza ?? cluster)) {
    return undefined;
  }
  const root = backupRoot(dir, "former");
  const section = backupConfigSchema.parse({
    ...last.settings,
    pgbackrest: backup.pgbackrest,
    tls: backup.tls,
  });
  // A pod no longer has the former claim.
  if (section.repository.type === "posix" && process.env["QUORATE_POD"] !== undefined) {
    return undefined;
  }
  const former = absoluteBackupConfig(section, (name) => path.resolve(root, name));
  mkdirSync(path.join(root, "secrets"), { recursive: true, mode: 0o700 });
  for (const [name, file] of Object.entries(secretFiles)) {
    const text = last.secrets[name];
    if (text !== undefined) {
      writeFileSync(path.join(root, file), text, { mode: 0o600 });
    }
  }
  const [from, to] = [queueOf(dir, "first"), queueOf(dir, "former")];
  if (existsSync(from) && !existsSync(to)) {
    renameSync(from, to);
  }
  return { backup: former, backupAt: last.backupAt };
}
