/** quorate restore: a new cluster from the backups of another one. The original is only read. */

import { existsSync, mkdirSync, readdirSync, rmSync } from "node:fs";
import path from "node:path";
import type { ReplayTarget } from "@quorate/backup/archive-replay.ts";
import { formatBytes } from "@quorate/backup/backup-report.ts";
import { localQuery } from "@quorate/backup/local-sql.ts";
import { shellQuote } from "@quorate/backup/pgbackrest-conf.ts";
import { lookForRestore, type RestoreSource } from "@quorate/backup/restore-data.ts";
import type { RunningCluster } from "@quorate/backup/restore-plan.ts";
import { defaultSegmentBytes, lsnOf, segmentNumber } from "@quorate/backup/wal-archive.ts";
import {
  formatMoment,
  messageOf,
  momentExamples,
  parseMoment,
  poll,
  removeDurable,
  writeCheckedJson,
  writeDurable,
} from "@quorate/common";
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import { emptyRecord, type RecordedBackup } from "@quorate/config/cluster-record.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { Settings } from "@quorate/config/postgres-settings.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { orchestratorErrors } from "@quorate/orchestrator/error-codes.ts";
import { manage } from "@quorate/proto/management.ts";
import { isLocal, type Shard } from "../deployment/deployment.ts";
import { anyNode, grpcAddress, needsWake, takeAwakePicture, takePicture } from "../deployment/observe.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import {
  checkReachable,
  localBackup,
  openDirToPostgres,
  paths,
  writeCluster,
} from "../providers/local/files.ts";
import { allPorts, basePortOf, planCluster, shardStride } from "../providers/local/plan.ts";
import { isPortFree } from "../providers/local/processes.ts";
import { note, shellWord, warn } from "../report.ts";
import { programsForBackup } from "../upgrades/installation.ts";
import { type BackupSource, withBackupSource } from "./backup-source.ts";
import { type Filled, fillFirstNode, type Origin } from "./origin.ts";

export type RestoreRequest = {
  readonly into?: string;
  readonly toTime?: string | undefined;
  readonly toLsn?: string | undefined;
  readonly toName?: string | undefined;
  /** This backup and no other. */
  readonly backupSet?: string | undefined;
  readonly nodes?: number;
  readonly basePort?: number;
  readonly name?: string;
  readonly check?: boolean;
  readonly dryRun?: boolean;
  /** The original lives on, and the copy is started at once. */
  readonly isBranch?: boolean;
};

const archiveWaitMs = 30_000;
const portDistance = 100;

function bad(message: string): Error {
  return orchestratorErrors.error("bad_option", message);
}

/** "2 hours ago" counts from the start of the command, however often it is read. */
export function targetOf(
  word: string | undefined,
  request: RestoreRequest,
  nowMs = Math.floor(performance.timeOrigin),
): ReplayTarget {
  const { toTime, toLsn, toName } = request;
  const given = [word, toTime, toLsn, toName].filter((each) => each !== undefined);
  if (given.length !== 1) {
    throw bad(
      'the target is missing: use "latest", --to-time, --to-lsn or --to-name, like: quorate restore latest --into DIR',
    );
  }
  if (word !== undefined && word !== "latest") {
    throw bad(`"${word}" is not a target: write "latest", or use --to-time, --to-lsn or --to-name`);
  }
  if (toTime !== undefined) {
    const moment = parseMoment(toTime, nowMs);
    if (moment === undefined) {
      throw bad(
        `--to-time ${toTime} is no moment: check that the day exists, and write it like ${momentExamples}`,
      );
    }
    return { kind: "time", time: formatMoment(moment) };
  }
  if (toLsn !== undefined) {
    try {
      lsnOf(toLsn);
    } catch {
      throw bad(`--to-lsn ${toLsn}: write it like 0/16B3740`);
    }
    return { kind: "lsn", lsn: toLsn };
  }
  if (toName !== undefined) {
    return { kind: "name", name: toName };
  }
  return { kind: "latest" };
}

function describe(target: ReplayTarget): string {
  switch (target.kind) {
    case "standby":
    case "latest":
      return "the end of the archive";
    case "time":
      return `the moment ${target.time}`;
    case "lsn":
      return `position ${target.lsn}`;
    case "name":
      return `restore point "${target.name}"`;
  }
}

export async function restore(original: Shard, word: string | undefined, request: RestoreRequest) {
  const target = targetOf(word, request);
  if (!isLocal(original)) {
    return prepareForMachines(original, target, request);
  }
  if (request.dryRun !== true) {
    await checkInto(request, [newPlan(original, request)]);
  }
  return withBackupSource(original, async (source) => {
    const closed = request.dryRun === true ? undefined : await archiveNow(original);
    const running = request.dryRun === true ? await runningCluster(original) : undefined;
    const found = await lookForRestore(source.pgbackrest, target, request.backupSet, running);
    if (target.kind === "latest" && endsBefore(found.plan.lastSegment, closed)) {
      warn(
        `The archive ends before the cluster's last WAL (${closed}), so the newest commits may be missing: see "quorate status".`,
      );
    }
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

/** The data goes from the repository to the new machine. From here: the last WAL, the plan, and the command. */
async function prepareForMachines(original: Shard, target: ReplayTarget, request: RestoreRequest) {
  if ((request.into ?? request.nodes ?? request.basePort ?? request.check) !== undefined) {
    throw bad("--into, --nodes, --base-port and --check are for local clusters: leave them out");
  }
  await archiveNow(original);
  const plan = await manage(grpcAddress(await anyNode(original)), "planRestore", {
    target,
    set: request.backupSet,
  });
  const flags = {
    "to-time": request.toTime,
    "to-lsn": request.toLsn,
    "to-name": request.toName,
    "backup-set": request.backupSet,
    cluster: request.name,
  };
  const given = Object.entries(flags).flatMap(([name, value]) =>
    value === undefined ? [] : [`--${name} ${shellQuote(value)}`],
  );
  const command = [
    "quorate node init --address ADDRESS --backup PLACE --from-backup backup.json",
    ...given,
  ].join(" ");
  note(
    `Backup ${plan.backup} and up to ${plan.segments} segments of WAL lead to ${describe(target)}. Nothing is restored yet.`,
  );
  note('Save "quorate secret backup" as backup.json on the first new machine, and run there:');
  note(`  ${command}`);
  note(
    "ADDRESS is that machine's. PLACE is for the new cluster's backups, and may be the old one. Add --systemd if it has the package.",
  );
  return { ...plan, command };
}

/** Returns the directory. */
export async function checkInto(request: RestoreRequest, plans: readonly ClusterFile[]): Promise<string> {
  const { into } = request;
  if (into === undefined) {
    throw bad("the directory of the new cluster is missing: add --into DIR");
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

export function newPlan(original: Shard, request: RestoreRequest): ClusterFile {
  const { file } = original;
  const oldBase = basePortOf(file);
  const plan = planCluster({
    cluster: request.name ?? `${file.cluster}-restored`,
    binDir: file.binDir,
    nodes: request.nodes ?? file.nodes.length,
    zones: [...new Set(file.nodes.map(({ zone }) => zone))],
    policy: file.policy,
    basePort:
      request.basePort ??
      oldBase + portDistance + (file.shards?.length ?? 0) * shardStride(file.nodes.length),
    gateway: file.shards === undefined && (file.gateways.length > 0 || file.joined === true),
  });
  return { ...plan, app: { ...plan.app, user: file.app.user, database: file.app.database } };
}

/** The archive of a suspended cluster ends before its sleep. Only a leader can show that nothing has happened since. */
async function pictureAfterWake(original: Shard): ReturnType<typeof takePicture> {
  const picture = await takePicture(original);
  return needsWake(picture) ? takeAwakePicture(original).catch(() => picture) : picture;
}

async function runningCluster(original: Shard): Promise<RunningCluster | undefined> {
  const { leader, commitLsn } = await pictureAfterWake(original);
  return leader === null || commitLsn === null ? undefined : { nowMs: Date.now(), lsn: commitLsn };
}

/** Postgres also calls a segment archived that was damaged or dropped. Pure. */
export const endsBefore = (lastSegment: string, closed: string | undefined): boolean =>
  closed !== undefined &&
  segmentNumber(lastSegment, defaultSegmentBytes) < segmentNumber(closed, defaultSegmentBytes);

/** If the original runs, its last WAL is archived first, so that "latest" is what it says. Returns that segment. */
export async function archiveNow(original: Shard): Promise<string | undefined> {
  const picture = await pictureAfterWake(original);
  const leader = original.file.nodes.find(({ id }) => id === picture.leader);
  if (leader === undefined) {
    warn("The cluster has no leader that could archive its last WAL, so the newest commits may be missing.");
    return undefined;
  }
  return await withSocketOf(leader, async (postgres) => {
    const [row] = await localQuery(
      postgres,
      // A switch right behind another one does nothing and names a segment that is never complete.
      "select pg_walfile_name(pg_create_restore_point('quorate restore')) as file, pg_switch_wal()",
    );
    const file = String(row?.["file"]);
    let archived = 0;
    await poll(
      async () => {
        const [stat] = await localQuery(
          postgres,
          "select last_archived_wal as wal, archived_count from pg_stat_archiver",
        );
        archived = Number(stat?.["archived_count"]);
        // Null until a new leader has archived anything.
        return String(stat?.["wal"] ?? "") >= file || undefined;
      },
      { what: `${file} to be archived`, timeoutMs: archiveWaitMs, progress: () => archived, intervalMs: 200 },
    );
    return file;
  }).catch((error: unknown) => {
    warn(
      `The cluster could not archive its last WAL (${messageOf(error)}), so the newest commits may be missing.`,
    );
    return undefined;
  });
}

export function showPlan({ plan }: RestoreSource, request: RestoreRequest) {
  const { backup } = plan;
  note(
    `backup ${backup.label} (${backup.type}, ${formatBytes(backup.databaseBytes)}) of ${new Date(backup.stoppedAtMs).toISOString()}${backup.damaged ? ", DAMAGED" : ""}`,
  );
  note(
    `WAL ${plan.firstSegment} … ${plan.lastSegment} (${plan.segments} segments), timeline ${plan.timeline}`,
  );
  note(`to ${describe(plan.target)}; the archive reaches ${new Date(plan.archivedUntilMs).toISOString()}`);
  return {
    backup: backup.label,
    type: backup.type,
    databaseBytes: backup.databaseBytes,
    timeline: plan.timeline,
    firstSegment: plan.firstSegment,
    lastSegment: plan.lastSegment,
    segments: plan.segments,
    archivedUntil: new Date(plan.archivedUntilMs).toISOString(),
    target: plan.target,
    into: request.into ?? null,
  };
}

export async function writeRecords(
  dir: string,
  { nodes }: ClusterFile,
  settings: Settings,
  backup?: RecordedBackup,
): Promise<void> {
  for (const { id } of nodes) {
    const { state, record } = nodePaths(paths.node(dir, id));
    mkdirSync(state, { recursive: true, mode: 0o700 });
    await writeCheckedJson(record, { ...emptyRecord, version: 1, settings, backup });
  }
}

/** A failure removes what `work` has made. After a signal the mark stays, or `up` would make empty nodes there. */
export async function fillDirectory<T>(dir: string, work: () => Promise<T>): Promise<T> {
  const fresh = !existsSync(dir);
  try {
    mkdirSync(dir, { recursive: true, mode: 0o755 });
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

/** What a copy takes over from its original's nodes. Without `pgbackrest` it makes no backups. */
export type Like = { readonly settings: Settings; readonly pgbackrest: string | undefined };

/** A new local cluster whose first node has the data of `origin`. `recorded`: more settings for its record. */
export function makeLocalCopy(
  dir: string,
  plan: ClusterFile,
  like: Like,
  origin: Origin,
  recorded: Settings = {},
): Promise<Filled["identity"]> {
  return fillDirectory(dir, async () => {
    writeCluster(
      dir,
      plan,
      like.settings,
      like.pgbackrest === undefined ? undefined : localBackup(like.pgbackrest),
    );
    openDirToPostgres(dir);
    betweenSteps();
    const into = loadSidecarConfig(paths.sidecarConfig(dir, plan.nodes[0]?.id ?? "n1"));
    const { identity, settings, isOnlyShard } = await fillFirstNode(origin, into);
    await writeRecords(dir, plan, { ...settings, ...recorded });
    if (isOnlyShard) {
      (await import("../providers/local/shard-files.ts")).introduce([{ dir, file: plan }]);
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
    { settings: postgres.settings, pgbackrest: backup.pgbackrest },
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
  }
  if (shard !== undefined) {
    note(
      `It has only the rows of ${shard}, and can't take that shard's place. Without --shard, all shards are restored.`,
    );
  }
  return { cluster: plan.cluster, dir, backup: found.plan.backup.label, ...identity };
}
