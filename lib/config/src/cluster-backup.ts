/**
 * The backup settings of a whole cluster ("quorate backup set"), and how they combine with a node's sidecar.json. They
 * are in the cluster's record. Each node keeps a copy, with the secrets as files, which it reads at its start.
 */
import { existsSync } from "node:fs";
import path from "node:path";
import { isDeepStrictEqual } from "node:util";
import { formats, readJsonFile } from "@quorate/common";
import { z } from "zod";
import {
  absoluteBackupConfig,
  type BackupConfig,
  backupConfigSchema,
  placeOf,
  type RepositoryChoice,
} from "./backup-config.ts";
import type { RecordedBackup } from "./cluster-record.ts";
import { parseConfigFile } from "./config-file.ts";
import { secretFiles } from "./machine-files.ts";
import { nodePaths } from "./node-paths.ts";
import { loadSidecarConfig, type SidecarConfig, withinRightsOfOwner } from "./sidecar-config.ts";

/** Checked where it is used, so that the section of a newer release can be passed on. */
const sectionSchema = z.record(z.string(), z.unknown());
export type BackupSection = z.infer<typeof sectionSchema>;

/** A `backup` section whose files are named as in `secretFiles`, and their contents by those keys. */
export const backupAccessSchema = z.object({
  settings: sectionSchema,
  secrets: z.record(z.string(), z.string()),
});
export type BackupAccess = z.infer<typeof backupAccessSchema>;

export const clusterBackupsSchema = z.object({
  /** Null: the record has no settings, so these are the leader's own. */
  revision: z.string().nullable(),
  /** Null: the cluster makes no backups. */
  present: backupAccessSchema.nullable(),
  /** Repositories that the cluster has left, the last one first. */
  former: z.array(backupAccessSchema.extend({ until: z.string() })),
  /** For the first repository. It is stored before it is used, so an interrupted command finds it again. */
  firstKey: z.string().optional(),
});
export type ClusterBackups = z.infer<typeof clusterBackupsSchema>;

/** They describe a machine, so a node's file always decides them. */
export const machineFields: readonly string[] = ["pgbackrest", "tls", "processes", "restoreTestDirectory"];

export const backupCopySchema = z.looseObject({
  revision: z.string(),
  repositoryId: z.string().optional(),
  settings: sectionSchema,
  /** Program and certificates, for a node whose file has no section. */
  machine: sectionSchema,
  /** The file's section as it was when the cluster's settings first replaced it. Only later edits override them. */
  superseded: sectionSchema,
});
export type BackupCopy = z.infer<typeof backupCopySchema>;

/** The names in the settings are relative to it. */
export const backupCopyDir = (nodeDir: string): string => path.dirname(nodePaths(nodeDir).backupSettings);

export function readBackupCopy(nodeDir: string): BackupCopy | undefined {
  const file = nodePaths(nodeDir).backupSettings;
  return existsSync(file) ? parseConfigFile(file, backupCopySchema, formats.backupSettings) : undefined;
}

/** Without defaults, which may change with the release. */
export const writtenSection = (file: string): BackupSection =>
  readJsonFile<{ backup?: BackupSection }>(file).backup ?? {};

/** The fields in which a node's file overrides the cluster, besides those of its machine. Pure. */
export const overriddenFields = (written: BackupSection, { superseded }: BackupCopy): string[] =>
  Object.keys(written).filter(
    (name) => !machineFields.includes(name) && !isDeepStrictEqual(written[name], superseded[name]),
  );

/** `own`: the file's section, as it is loaded and as it is written. `directory`: of the copy. Pure. */
export function combinedBackup(
  own: { readonly loaded: BackupConfig | undefined; readonly written: BackupSection },
  copy: BackupCopy,
  directory: string,
): BackupConfig {
  const ofCluster = backupConfigSchema.parse({ ...copy.settings, ...copy.machine });
  const winning = [...machineFields, ...overriddenFields(own.written, copy)];
  return {
    ...absoluteBackupConfig(ofCluster, (name) => path.resolve(directory, name)),
    ...Object.fromEntries(Object.entries(own.loaded ?? {}).filter(([name]) => winning.includes(name))),
  };
}

/** sidecar.json, with the backup settings that count on this node. */
export function loadNodeConfig(file: string): SidecarConfig {
  const config = loadSidecarConfig(file);
  const copy = readBackupCopy(config.dir);
  if (copy === undefined) {
    return config;
  }
  const own = { loaded: config.backup, written: writtenSection(file) };
  return withinRightsOfOwner(file, {
    ...config,
    backup: combinedBackup(own, copy, backupCopyDir(config.dir)),
  });
}

/** The same for two sections that lead to the same backups, whatever their keys and schedules. Pure. */
export function repositoryPlace(settings: BackupSection, cluster: string): string {
  const { repository, stanza = cluster } = settings as Partial<BackupConfig>;
  return JSON.stringify([stanza, ...(repository === undefined ? [] : placeOf(repository))]);
}

/** The settings of one repository, as if it were the only one. Undefined: there is no such one. Pure. */
export function sectionOf(
  { second, ...first }: BackupSection,
  choice: RepositoryChoice,
): BackupSection | undefined {
  return choice === "first" ? first : second ? { ...first, ...(second as BackupSection) } : undefined;
}

/** Home's settings, for a new shard. Their secrets open with the password that all shards share. Pure. */
export const backupOfShard = (
  { movedAt: _, ...recorded }: RecordedBackup,
  stanza: string | undefined,
): RecordedBackup => ({ ...recorded, settings: recorded.settings && { ...recorded.settings, stanza } });

/** For people. Pure. */
export function repositoryName(settings: BackupSection): string {
  const { repository } = settings as Partial<BackupConfig>;
  if (repository === undefined || repository.type === "posix") {
    return [repository?.host, repository?.path].filter(Boolean).join(":");
  }
  const bucket =
    repository.type === "azure" ? `${repository.account}/${repository.container}` : repository.bucket;
  return `${repository.type === "gcs" ? "gs" : repository.type}://${bucket}${repository.path ?? ""}`;
}

/** Those of `secrets` whose files the settings name. Pure. */
export function namedSecrets(
  settings: BackupSection,
  secrets: BackupAccess["secrets"],
): BackupAccess["secrets"] {
  const text = JSON.stringify(settings);
  const named = Object.entries(secretFiles).filter(([, file]) => text.includes(JSON.stringify(file)));
  return Object.fromEntries(Object.entries(secrets).filter(([name]) => named.some(([key]) => key === name)));
}
