/** Writes a node's copy of the cluster's backup settings (lib/config/src/cluster-backup.ts). */
import { existsSync } from "node:fs";
import path from "node:path";
import {
  formats,
  makeDirectoryDurable,
  pgbackrestRange,
  pgbackrestVersion,
  pgbackrestVersionProblem,
  readStored,
  stamped,
  writeDurable,
} from "@quorate/common";
import { pgbackrestCandidates } from "@quorate/config/builds.ts";
import {
  type BackupAccess,
  type BackupCopy,
  type BackupSection,
  backupCopyDir,
  combinedBackup,
  namedSecrets,
  readBackupCopy,
  writtenSection,
} from "@quorate/config/cluster-backup.ts";
import { clusterRecordSchema, type RecordedBackup } from "@quorate/config/cluster-record.ts";
import { machineBackupTls, secretFiles } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { refuse } from "../cluster/record-store.ts";
import { openSecrets } from "./recorded-settings.ts";

/** A damaged copy counts as missing, so that it is written again. */
function usableCopy(dir: string): BackupCopy | undefined {
  try {
    return readBackupCopy(dir);
  } catch {
    return undefined;
  }
}

async function programOf({ backup, postgres, node }: SidecarConfig): Promise<string> {
  if (backup !== undefined) {
    return backup.pgbackrest;
  }
  for (const program of pgbackrestCandidates(postgres.binDir).filter((each) => existsSync(each))) {
    const version = await pgbackrestVersion(program);
    if (version !== undefined && pgbackrestVersionProblem(version) === null) {
      return program;
    }
  }
  throw refuse(`${node.id} lacks pgBackRest ${pgbackrestRange}: run "quorate prepare" on its machine`);
}

/** A machine has kept the port behind its others free for pgBackRest. */
function tlsOf({ backup, machine, ports, dir }: SidecarConfig): unknown {
  if (backup !== undefined || machine === undefined) {
    return backup?.tls;
  }
  return machineBackupTls(ports.http + 1, (name) => path.join(dir, name));
}

/** Returns the copy that the node would keep for these settings. `file` is the path of sidecar.json. */
export async function planCopy(file: string, settings: BackupSection, revision: string): Promise<BackupCopy> {
  const config = loadSidecarConfig(file);
  const before = usableCopy(config.dir);
  const machine = { pgbackrest: await programOf(config), tls: tlsOf(config) };
  return { ...before, revision, settings, machine, superseded: before?.superseded ?? writtenSection(file) };
}

export async function writeSecretFiles(
  directory: string,
  { settings, secrets }: BackupAccess,
): Promise<void> {
  await makeDirectoryDurable(path.join(directory, "secrets"));
  for (const [name, text] of Object.entries(namedSecrets(settings, secrets))) {
    await writeDurable(path.join(directory, secretFiles[name as keyof typeof secretFiles]), text);
  }
}

/**
 * The settings are written last, so that the next start of the sidecar writes everything again if this is
 * interrupted.
 */
export async function writeCopy(file: string, recorded: RecordedBackup): Promise<void> {
  const { settings, revision, repositoryId } = recorded;
  if (settings === undefined || revision === undefined) {
    return;
  }
  const config = loadSidecarConfig(file);
  const secrets = openSecrets(config, recorded)?.secrets;
  if (secrets === undefined) {
    throw new Error("its password of replication doesn't open their secrets");
  }
  const directory = backupCopyDir(config.dir);
  const copy = { ...(await planCopy(file, settings, revision)), repositoryId };
  // Throws for the settings of a newer release, with which the sidecar couldn't start.
  combinedBackup({ loaded: config.backup, written: writtenSection(file) }, copy, directory);
  await writeSecretFiles(directory, { settings, secrets });
  const text = JSON.stringify(stamped(formats.backupSettings, copy), undefined, 2);
  await writeDurable(nodePaths(config.dir).backupSettings, `${text}\n`);
}

/**
 * Runs before a sidecar reads its configuration. If it fails, the sidecar starts with the last copy, and says why
 * when it tries again. A twin's file has the settings already.
 */
export async function refreshCopy(file: string): Promise<void> {
  const { dir, isTwin } = loadSidecarConfig(file);
  const read = await readStored(formats.record, clusterRecordSchema, nodePaths(dir).record);
  const recorded = read.kind === "ok" ? read.value.backup : undefined;
  if (recorded === undefined || isTwin === true) {
    return;
  }
  const copy = usableCopy(dir);
  // An upgrade of Quorate may have taken the program away.
  if (copy?.revision !== recorded.revision || !existsSync(String(copy?.machine["pgbackrest"]))) {
    await writeCopy(file, recorded).catch(() => undefined);
  }
}
