/** quorate up: from nothing, or from a stopped cluster, to a running one. */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import {
  checkFileFormat,
  formats,
  guardedGet,
  isAlive,
  poll,
  readToEdit,
  runningRelease,
  sendSignal,
} from "@quorate/common";
import { type BackupConfigInput, backupConfigSchema, withFiles } from "@quorate/config/backup-config.ts";
import { repositoryName } from "@quorate/config/cluster-backup.ts";
import { checkLocale } from "@quorate/config/locale.ts";
import { type Secrets, writeSecrets } from "@quorate/config/machine-files.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { checkNodeFormats } from "@quorate/config/node-formats.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import { ignoredLimits } from "@quorate/config/postgres-settings.ts";
import type { SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import { budgetIn } from "@quorate/config/sizing.ts";
import { twinDir } from "@quorate/config/twin.ts";
import { standbyOf } from "@quorate/consensus";
import { localLink } from "../../access/web-logins.ts";
import { backupOption } from "../../backups/backup-option.ts";
import { backupSection, hasOwnKey, isUsual, localBackup } from "../../backups/backup-section.ts";
import { bucketUrl } from "../../backups/bucket-option.ts";
import { accessOf, findNode, type LocalShard } from "../../deployment/deployment.ts";
import { describeAll, takeSightings } from "../../deployment/observe.ts";
import { bad, cliErrors } from "../../error-codes.ts";
import { type BroughtUp, bringUp, cohortNodes } from "../../nodes/bring-up.ts";
import { changePolicy } from "../../nodes/membership.ts";
import { needSync } from "../../nodes/region-checks.ts";
import { counted, reporter, say, shellWord, warn } from "../../report.ts";
import { securityWarnings } from "../../status/postgres-security.ts";
import { watchUntilSignal } from "../../status/watch.ts";
import {
  checkPostgresUser,
  pgbackrestProgram,
  postgresPrograms,
  withInstalledPgbackrest,
} from "../../upgrades/installation.ts";
import { initLocally, joinLocally } from "./as-machines.ts";
import { purge, supervisorPid } from "./down.ts";
import {
  appUrl,
  checkReachable,
  clusterExists,
  gatewayUrl,
  nodeGatewaysUrl,
  openCluster,
  openDirToPostgres,
  openWhole,
  paths,
  shardsOf,
  updateBinDir,
  writeCluster,
  writeJson,
} from "./files.ts";
import { nodesWithoutGateway } from "./gateway-ports.ts";
import { allPorts, contradiction, defaultPolicy, planCluster, type UpOptions } from "./plan.ts";
import { isPortFree } from "./processes.ts";
import { deployLocally } from "./provider.ts";
import { chooseForGood, localeDifference, resourceManagerDifference } from "./resource-manager.ts";
import { startSupervisor, supervisorStartTimeoutMs } from "./start-supervisor.ts";

export type UpRequest = UpOptions & {
  readonly dir: string;
  readonly detach: boolean;
  readonly major?: number;
  readonly resourceManagerId?: number;
  readonly locale?: string;
  /** False: without backups; a file: with this section instead of the usual one. */
  readonly backup?: boolean | string;
  readonly settings?: Readonly<Record<string, string>>;
};

const clusterName = "main";
const lookAtSupervisorsMs = 500;
const stopTimeoutMs = 120_000;
const gatewayStartTimeoutMs = 20_000;
const healthTimeoutMs = 2_000;

const progress = say;
const withShards = () => import("./up-shards.ts");

/** Undefined: no node has data. Near the end of an upgrade the nodes differ, and the earlier version never runs again. */
function majorIn(dir: string): number | undefined {
  const nodes = clusterExists(dir) ? openCluster(dir).file.nodes : [];
  return Math.max(0, ...nodes.map(({ id }) => majorOfNode(paths.node(dir, id)) ?? 0)) || undefined;
}

/** All that can be refused is refused here, before anything is built or written. */
async function checkRequest(request: UpRequest): Promise<void> {
  const { dir } = request;
  checkPostgresUser();
  budgetIn(process.env);
  await checkLocale(request.locale);
  if (existsSync(paths.restoring(dir))) {
    throw cliErrors.error(
      "restore_unfinished",
      `the restore into ${dir} has not finished: if it no longer runs, remove the directory and restore again`,
    );
  }
  if (clusterExists(dir)) {
    const { file } = openWhole(dir);
    const has = majorIn(dir) ?? request.major;
    const difference =
      has === (request.major ?? has)
        ? (contradiction(file, request) ??
          localeDifference({ dir, file }, request.locale) ??
          resourceManagerDifference({ dir, file }, request.resourceManagerId))
        : `it has PostgreSQL ${has}, but --major says ${request.major} (see "quorate cluster upgrade")`;
    if (difference === undefined) {
      return;
    }
    throw cliErrors.error(
      "cluster_differs",
      `${dir} has a cluster that doesn't match the options: ${difference}. Start it unchanged with "quorate up", ` +
        "or choose another directory with --dir",
    );
  }
  if (existsSync(dir) && readdirSync(dir).length > 0) {
    throw cliErrors.error(
      "directory_in_use",
      `${dir} is not empty, but has no cluster: choose an empty or new directory with --dir`,
    );
  }
  backupsOf(request, "/");
  const planned = planCluster({ ...request, cluster: clusterName, binDir: "/" });
  const standby = standbyOf(rulesetFor(request.policy ?? defaultPolicy, cohortNodes(planned), 1));
  needSync(request.shards === undefined ? undefined : standby);
  if (standby !== undefined && standby.primary !== planned.nodes[0]?.region) {
    throw bad(`a new cluster begins in its first region: put ${standby.primary} first in --regions`);
  }
  checkReachable(dir);
  const plans = request.shards === undefined ? [planned] : (await withShards()).planShards(request, "/");
  for (const { port, purpose } of plans.flatMap(allPorts)) {
    if (await isPortFree(planned.host, port)) {
      continue;
    }
    throw cliErrors.error(
      "port_taken",
      `port ${port} (${purpose}) is used by another program: choose other ports with --base-port, or stop it`,
    );
  }
}

/** Without the key no backup can be read: it is shown once, to be kept elsewhere. */
function showRepositoryKey(cluster: LocalShard, backup: BackupConfigInput): void {
  const { dir } = cluster;
  const file = paths.repositoryKey(dir);
  const place = isUsual(backup)
    ? shardsOf(cluster)
        .map((each) => paths.repository(each.dir))
        .join(", ")
    : repositoryName(backup);
  progress(`Backups go to ${place}, encrypted. Keep a copy of the key (${file}) elsewhere:`);
  progress(`  ${readFileSync(file, "utf8").trim()}`);
}

/** The keys of a bucket go into the cluster's directory. */
function backupsOf(
  { backup, dir }: UpRequest,
  pgbackrest: string,
): { section: BackupConfigInput; secrets: Secrets } {
  const text = typeof backup === "string" ? backup : undefined;
  if (text === undefined || bucketUrl(text) === undefined) {
    return { section: backupSection(text && path.resolve(text), pgbackrest), secrets: {} };
  }
  const { backup: given, secrets } = backupOption(text, process.env);
  const { repository } = backupConfigSchema.parse({ ...given, pgbackrest });
  const section = {
    ...localBackup(pgbackrest),
    repository: withFiles(repository, (file) => path.resolve(dir, file)),
  };
  return { section, secrets };
}

/** Before any file is changed. A sidecar would refuse, too, but only its log would say why. */
function checkFormats({ dir, file }: LocalShard): void {
  for (const { id } of file.nodes) {
    checkFileFormat(formats.sidecarConfig, paths.sidecarConfig(dir, id));
    checkNodeFormats(paths.node(dir, id));
    checkNodeFormats(twinDir(paths.node(dir, id)));
  }
  for (const { id } of file.orchestrators) {
    checkFileFormat(formats.orchestratorConfig, paths.orchestratorConfig(dir, id));
  }
  for (const { id } of file.gateways) {
    checkFileFormat(formats.gatewayConfig, paths.gatewayConfig(dir, id));
  }
}

/** A cluster that runs keeps its programs: it may be of another release. */
async function useInstalledPrograms({ dir, major }: UpRequest): Promise<void> {
  const stopped = shardsOf(openCluster(dir)).filter((shard) => supervisorPid(shard.dir) === undefined);
  stopped.forEach(checkFormats);
  for (const shard of stopped) {
    updateBinDir(shard, await postgresPrograms(majorIn(dir) ?? major));
    for (const name of shard.file.nodes
      .map(({ id }) => paths.sidecarConfig(shard.dir, id))
      .filter(existsSync)) {
      const config = readToEdit<SidecarConfigInput>(formats.sidecarConfig, name);
      const backup = config.backup && (await withInstalledPgbackrest(config.backup));
      if (backup !== config.backup) {
        writeJson(name, { ...config, backup });
      }
    }
  }
}

async function prepareFiles(request: UpRequest): Promise<LocalShard> {
  const { dir, settings = {} } = request;
  if (clusterExists(dir)) {
    await useInstalledPrograms(request);
    return openCluster(dir);
  }
  const binDir = await postgresPrograms(request.major);
  const plan = planCluster({ ...request, cluster: clusterName, binDir });
  if (plan.joined === true) {
    return initLocally(request, plan).catch((error: unknown) => {
      purge(dir);
      throw error;
    });
  }
  for (const warning of ignoredLimits(settings).values()) {
    warn(warning);
  }
  const { section: backup, secrets = {} } =
    request.backup === false ? {} : backupsOf(request, await pgbackrestProgram());
  const cluster =
    request.shards === undefined
      ? writeCluster(dir, plan, settings, backup)
      : (await withShards()).writeShards(request, binDir, backup);
  await writeSecrets(dir, secrets);
  chooseForGood(cluster, request);
  openDirToPostgres(dir);
  if (backup !== undefined && hasOwnKey(backup)) {
    showRepositoryKey(cluster, backup);
  }
  return cluster;
}

function signalled(): Promise<NodeJS.Signals> {
  return new Promise((resolve) => {
    for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
      process.once(signal, () => resolve(signal));
    }
  });
}

async function bringUpMachines(cluster: LocalShard): Promise<BroughtUp> {
  const { dir, file } = cluster;
  const isNew = file.nodes.some(({ id }) => !existsSync(paths.sidecarConfig(dir, id)));
  const leader = await joinLocally(cluster);
  await Promise.all(
    shardsOf(cluster)
      .slice(1)
      .map((shard) => joinLocally(shard)),
  );
  if (isNew && file.policy !== defaultPolicy) {
    await changePolicy(deployLocally(cluster), file.policy, {});
  }
  const listening = async () =>
    (await describeAll(cluster)).every(({ versions }) => versions.gateway !== null);
  await poll(listening, {
    what: 'the gateways to listen: see "quorate logs"',
    timeoutMs: supervisorStartTimeoutMs,
  });
  return { leader };
}

export async function up(request: UpRequest) {
  await checkRequest(request);
  const cluster = await prepareFiles(request);
  const shards = shardsOf(cluster);
  const sharded = shards.length > 1 ? await withShards() : undefined;
  sharded?.introduce(shards);
  const stopped = shards.filter(({ dir }) => supervisorPid(dir) === undefined);
  const ranAlready = stopped.length < shards.length;
  const foreground = !request.detach && !ranAlready;
  for (const { dir, file } of stopped) {
    progress(`starting ${counted(file.nodes.length, "node")} in ${dir}`);
    await startSupervisor(dir, foreground);
  }
  const interrupted = foreground ? signalled() : new Promise<never>(() => undefined);
  let said = progress;
  const outcome = await Promise.race([
    cluster.file.joined === true
      ? bringUpMachines(cluster)
      : (sharded?.bringUpShards ?? bringUp)(cluster, (line) => said(line)),
    interrupted.then(() => "interrupted" as const),
  ]);
  if (outcome === "interrupted") {
    said = () => undefined;
    await stopSupervisors(shards);
    return;
  }
  await gatewayListens(cluster);
  for (const id of await nodesWithoutGateway(
    cluster,
    ranAlready ? healthTimeoutMs : supervisorStartTimeoutMs,
  )) {
    progress(`The gateway of ${id} is not listening yet, see ${paths.sidecarLog(cluster.dir, id)}`);
  }
  const webUrl = await localLink(cluster).catch(() => null);
  const page =
    webUrl === null
      ? '"quorate web login NAME" prints a link to the web page.'
      : `The web page (this link logs you in for a day):\n\n  ${webUrl}\n`;
  announce(cluster, outcome.leader, page);
  const described = (await Promise.all(shards.map(describeAll))).flat();
  const warnings = securityWarnings(described.map(({ versions }) => versions.postgres));
  for (const warning of warnings) {
    progress(warning);
  }
  const result = {
    dir: request.dir,
    leader: outcome.leader,
    url: gatewayUrl(cluster) ?? appUrl(cluster, findNode(cluster, outcome.leader)),
    readUrl: gatewayUrl(cluster, "read") ?? null,
    webUrl,
    ranAlready,
    warnings,
    ...(sharded && { shards: cluster.file.shards }),
  };
  if (!foreground) {
    if (ranAlready) {
      progress(`It was already running. Stop it with: quorate down --dir ${shellWord(request.dir)}`);
      await tellOtherRelease(cluster);
    }
    return result;
  }
  await reporter().event({ kind: "ready", result });
  const url = gatewayUrl(cluster) ?? appUrl(cluster, findNode(cluster, outcome.leader));
  if (reporter().hasScreen === true) {
    await (sharded?.watchShards ?? watchUntilSignal)(
      cluster,
      `\n${url}\n\n${page}\nCtrl-C stops the cluster.\n`,
    );
  } else {
    progress("Running until this process is stopped.");
    await untilStopped(shards, interrupted);
  }
  await stopSupervisors(clusterExists(cluster.dir) ? shardsOf(openCluster(cluster.dir)) : shards); // some may be new
}

/** Waits for a signal, or until something else, such as `quorate down`, has ended the supervisors. */
export async function untilStopped(
  shards: readonly { dir: string }[],
  interrupted: Promise<unknown>,
): Promise<void> {
  let timer: NodeJS.Timeout | undefined;
  const ended = new Promise<void>((resolve) => {
    timer = setInterval(() => {
      if (shards.every(({ dir }) => supervisorPid(dir) === undefined)) {
        progress(`The cluster's supervisor has ended, for example because of "quorate down".`);
        resolve();
      }
    }, lookAtSupervisorsMs);
  });
  await Promise.race([interrupted, ended]).finally(() => clearInterval(timer));
}

/** After an update of the installation, the processes are still those of before. */
async function tellOtherRelease(cluster: LocalShard): Promise<void> {
  const others = (await takeSightings(cluster)).flatMap(({ status }) =>
    status === undefined || status.sidecarVersion === runningRelease ? [] : status.sidecarVersion,
  );
  if (others.length > 0) {
    progress(
      `It runs Quorate ${[...new Set(others)].join(" and ")}. To change to ${runningRelease}, run "quorate down" and "quorate up", or see docs/upgrade.md.`,
    );
  }
}

/** A cluster without its front door is a cluster all the same: then that is said. */
async function gatewayListens(cluster: LocalShard): Promise<void> {
  const { dir, file } = cluster;
  const { tls } = accessOf(cluster);
  for (const { id, host, ports } of file.gateways) {
    const asked = {
      host,
      port: ports.http,
      path: "/health",
      serverName: id,
      tls,
      timeoutMs: healthTimeoutMs,
    };
    const health = async (): Promise<true | undefined> => {
      const answer = await guardedGet(asked).catch(() => undefined);
      return answer?.code === 200 ? true : undefined;
    };
    await poll(health, { what: `the gateway ${id} to listen`, timeoutMs: gatewayStartTimeoutMs }).catch(() =>
      progress(`The gateway ${id} is not listening yet, see ${paths.gatewayLog(dir, id)}`),
    );
  }
}

/** It ends with the connection strings and a link. */
function announce(cluster: LocalShard, leader: string, page: string): void {
  const { shards } = cluster.file;
  const { nodes } = cluster.file;
  const ofAllGateways = nodes.length > 1 ? nodeGatewaysUrl(cluster, nodes) : undefined;
  progress("");
  progress(
    `${shards === undefined ? `The cluster is up, and ${leader} leads` : `All ${shards.length} shards are up`}. Connect with`,
  );
  progress("");
  progress(`  ${gatewayUrl(cluster) ?? appUrl(cluster, findNode(cluster, leader))}`);
  progress("");
  if (ofAllGateways !== undefined) {
    progress("If your driver accepts several hosts, use this string, which still works when a node is lost:");
    progress("");
    progress(`  ${ofAllGateways}`);
    progress("");
  }
  progress(page);
}

/** Home has the gateway, so it stops first. */
async function stopSupervisors(shards: readonly LocalShard[]): Promise<void> {
  const pids = shards.flatMap(({ dir }) => supervisorPid(dir) ?? []);
  if (pids.length === 0) {
    return;
  }
  progress("stopping the cluster …");
  for (const group of [pids.slice(0, 1), pids.slice(1)]) {
    for (const pid of group) {
      sendSignal(pid, "SIGTERM");
    }
    await poll(() => !group.some((pid) => isAlive(pid)), {
      what: "the cluster to stop",
      timeoutMs: stopTimeoutMs,
    });
  }
  progress("The cluster has stopped.");
}
