/** quorate restore into a new local cluster. The original is only read. */
import { accessSync, constants, existsSync, mkdirSync, readdirSync, rmSync } from "node:fs";
import path from "node:path";
import { lookForRestore, type RestoreSource } from "@quorate/backup/restore-data.ts";
import { codeOf, needServers, removeDurable, writeCheckedJson, writeDurable } from "@quorate/common";
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import { type ClusterRecord, emptyRecord } from "@quorate/config/cluster-record.ts";
import { usable } from "@quorate/config/gateway-section.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { backupOfCopy, type InheritedBackup } from "../../backups/backup-section.ts";
import type { BackupSource } from "../../backups/backup-source.ts";
import { afterArchiveRepair } from "../../backups/newest-commits.ts";
import { type Filled, fillFirstNode, type Origin } from "../../backups/origin.ts";
import {
  archiveNow,
  checkEnd,
  checkEra,
  type RestoreRequest,
  runningCluster,
  showPlan,
  targetOf,
} from "../../backups/restore.ts";
import type { LocalShard, Shard } from "../../deployment/deployment.ts";
import { bad, cliErrors } from "../../error-codes.ts";
import { betweenSteps } from "../../interrupt.ts";
import { note, shellWord } from "../../report.ts";
import { sectionsInFile } from "../../settings/gateway-settings.ts";
import { programsForBackup } from "../../upgrades/installation.ts";
import { withBackupSource } from "./backups.ts";
import { checkReachable, openDirToPostgres, paths, writeCluster } from "./files.ts";
import { allPorts, basePortOf, planCluster, shardStride } from "./plan.ts";
import { isPortFree } from "./processes.ts";
import { introduce } from "./shard-files.ts";

const portDistance = 100;

export async function restore(original: LocalShard, word: string | undefined, request: RestoreRequest) {
  const target = targetOf(word, request);
  if (request.dryRun !== true) {
    await checkInto(request, [newPlan(original, request)]);
  }
  return withBackupSource(original, async (source) => {
    const closed = request.dryRun === true ? undefined : await archiveNow(original, target);
    const running = request.dryRun === true ? await runningCluster(original) : undefined;
    const found = await afterArchiveRepair(closed, () =>
      lookForRestore(source.pgbackrest, target, request.backupSet, running),
    );
    checkEnd(target, found.plan.lastSegment, found.isAbandoned === true ? undefined : closed);
    checkEra(found.plan.timeline, closed);
    const plan = showPlan(found, request);
    if (request.dryRun === true) {
      if (running !== undefined) {
        note("Before the restore, the running cluster archives the WAL that is not there yet.");
      }
      return plan;
    }
    const shard = original.file.shards === undefined ? undefined : original.file.cluster;
    return restoreInto(newPlan(original, request), source, found, request, shard);
  });
}

/** Returns the directory. */
export async function checkInto(request: RestoreRequest, plans: readonly ClusterFile[]): Promise<string> {
  needServers("a restore into a directory");
  const { into } = request;
  if (into === undefined) {
    throw bad(
      "the directory of the new cluster is missing: add --into DIR, or --dry-run to only check the target",
    );
  }
  const dir = path.resolve(into);
  if (existsSync(dir) && readdirSync(dir).length > 0) {
    throw cliErrors.error(
      "directory_in_use",
      `${dir} is not empty: choose an empty or new directory with --into`,
    );
  }
  checkReachable(dir);
  for (const { port, purpose } of plans.flatMap(allPorts)) {
    if (await isPortFree("127.0.0.1", port)) {
      continue;
    }
    throw cliErrors.error(
      "port_taken",
      `port ${port} (${purpose}) is used by another program: choose other ports with --base-port`,
    );
  }
  return dir;
}

/** A copy has all its nodes in one region. */
export const policyOfCopy = ({ policy }: ClusterFile): string =>
  /^(standby|cross)-region\b/.test(policy) ? "majority" : policy;

export function newPlan(original: Shard, request: RestoreRequest): ClusterFile {
  const { file } = original;
  const oldBase = basePortOf(file);
  const plan = planCluster({
    cluster: request.name ?? `${file.cluster}-restored`,
    binDir: file.binDir,
    nodes: request.nodes ?? file.nodes.length,
    zones: [...new Set(file.nodes.map(({ zone }) => zone))],
    policy: policyOfCopy(file),
    basePort:
      request.basePort ??
      oldBase + portDistance + (file.shards?.length ?? 0) * shardStride(file.nodes.length),
    gateway: file.shards === undefined && (file.gateways.length > 0 || file.joined === true),
  });
  return { ...plan, app: { ...plan.app, user: file.app.user, database: file.app.database } };
}

export async function writeRecords(
  dir: string,
  { nodes, gateways }: ClusterFile,
  settings: Settings,
  more: Partial<ClusterRecord> = {},
): Promise<void> {
  for (const { id } of nodes) {
    const { state, record } = nodePaths(paths.node(dir, id));
    mkdirSync(state, { recursive: true, mode: 0o700 });
    await writeCheckedJson(record, { ...emptyRecord, version: 1, settings, ...more });
  }
  for (const { id } of gateways) {
    sectionsInFile(paths.gatewayConfig(dir, id), {}, usable(more.gateway ?? {})).write();
  }
}

/** A failure removes what `work` has made. After a signal the mark stays, or `up` would make empty nodes there. */
export async function fillDirectory<T>(dir: string, work: () => Promise<T>): Promise<T> {
  const fresh = !existsSync(dir);
  try {
    mkdirSync(dir, { recursive: true, mode: 0o755 });
    accessSync(dir, constants.W_OK);
  } catch (error) {
    throw ["EACCES", "EPERM", "EROFS"].includes(codeOf(error) ?? "")
      ? bad(
          `you may not write to ${dir}: choose another directory with --into, or have root create it for your user`,
        )
      : error;
  }
  try {
    await writeDurable(paths.restoring(dir), "");
    const made = await work();
    await removeDurable(paths.restoring(dir));
    return made;
  } catch (error) {
    if (process.env["QUORATE_KEEP"] === undefined) {
      for (const name of fresh ? ["."] : readdirSync(dir)) {
        rmSync(path.join(dir, name), { recursive: true, force: true });
      }
    }
    throw error;
  }
}

export type RestoredCluster = {
  readonly cluster: string;
  readonly dir: string;
  readonly systemIdentifier: string;
  readonly timeline: number;
  readonly backup: string;
};

/** What a copy takes over from its original's nodes. Without `backup` it makes no backups. */
export type Like = { readonly settings: Settings; readonly backup: InheritedBackup | undefined };

/** A new local cluster whose first node has the data of `origin`. `recorded`: more settings for its record. */
export function makeLocalCopy(
  dir: string,
  plan: ClusterFile,
  like: Like,
  origin: Origin,
  recorded: Settings = {},
): Promise<Filled["identity"]> {
  return fillDirectory(dir, async () => {
    writeCluster(dir, plan, like.settings, like.backup && backupOfCopy(like.backup));
    openDirToPostgres(dir);
    betweenSteps();
    const into = loadSidecarConfig(paths.sidecarConfig(dir, plan.nodes[0]?.id ?? "n1"));
    const { identity, settings, section, isOnlyShard } = await fillFirstNode(origin, into);
    await writeRecords(dir, plan, { ...settings, ...recorded }, section);
    if (isOnlyShard) {
      introduce([{ dir, file: plan }]);
    }
    return identity;
  });
}

/** `shard`: the name of the original, if it is one shard of several. */
export async function restoreInto(
  model: ClusterFile,
  source: BackupSource,
  found: RestoreSource,
  request: RestoreRequest,
  shard?: string,
): Promise<RestoredCluster> {
  const dir = path.resolve(request.into ?? "");
  const { postgres, backup } = source.config;
  const { check = false, isBranch } = request;
  // Not the node's binDir: root would run what that node's user has chosen.
  const plan = { ...model, binDir: await programsForBackup(model.binDir, found.plan.backup.major) };
  const identity = await makeLocalCopy(
    dir,
    plan,
    { settings: postgres.settings, backup: request.isTemporary === true ? undefined : backup },
    { kind: "backup", source, found, check, isBranch, say: note },
    // Who restores one shard has asked for its rows.
    shard === undefined ? {} : { "quorate_sharding.one_shard": "on" },
  );
  if (isBranch !== true) {
    note("");
    note(
      `The new cluster ${plan.cluster} (system identifier ${identity.systemIdentifier}) is ready. Start it with`,
    );
    note(`  quorate up --dir ${shellWord(dir)}`);
    note("A local copy has no TLS, and accepts connections only from this machine.");
  }
  if (shard !== undefined) {
    note(
      `It has only the rows of ${shard}, and can't take that shard's place. Without --shard, all shards are restored.`,
    );
  }
  return { cluster: plan.cluster, dir, backup: found.plan.backup.label, ...identity };
}
