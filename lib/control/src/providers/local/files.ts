/** The directory of a local cluster (docs/settings.md): where it is, what the CLI writes into it. */

import { randomBytes } from "node:crypto";
import { chmodSync, chownSync, existsSync, mkdirSync, statSync, writeFileSync } from "node:fs";
import { homedir } from "node:os";
import path from "node:path";
import {
  findOsUser,
  formats,
  hostPort,
  type OsUser,
  readJsonFile,
  readPasswordFile,
  readToEdit,
  writeAsOwnerOf,
} from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import type { BackupConfigInput } from "@quorate/config/backup-config.ts";
import { type ClusterFile, loadClusterFile } from "@quorate/config/cluster-file.ts";
import { machineFiles } from "@quorate/config/machine-files.ts";
import type { OrchestratorConfigInput } from "@quorate/config/orchestrator-config.ts";
import { useClientAccess } from "@quorate/proto";
import { accessOf, type ClusterNode, findNode, type LocalShard } from "../../deployment/deployment.ts";
import { cliErrors } from "../../error-codes.ts";
import { shellWord } from "../../report.ts";
import { isRoot } from "../../upgrades/installation.ts";
import { sidecarConfigFor } from "./plan.ts";

/** --dir, else $QUORATE_DIR, else a place that fits the user: root's must be reachable by user postgres. */
export function resolveDir(option: string | undefined): string {
  const chosen = option ?? process.env["QUORATE_DIR"];
  if (chosen !== undefined && chosen !== "") {
    return path.resolve(chosen);
  }
  if (isRoot()) {
    return "/var/lib/quorate/cluster";
  }
  const dataHome = process.env["XDG_DATA_HOME"] ?? path.join(homedir(), ".local", "share");
  return path.join(dataHome, "quorate", "cluster");
}

export const paths = {
  clusterFile: (dir: string): string => path.join(dir, "cluster.json"),
  /** Of the shards besides home. Each is the directory of a cluster. */
  shards: (dir: string): string => path.join(dir, "shards"),
  secrets: (dir: string): string => path.join(dir, "secrets"),
  node: (dir: string, id: string): string => path.join(dir, "nodes", id),
  sidecarConfig: (dir: string, id: string): string => path.join(dir, "nodes", id, "sidecar.json"),
  sidecarPid: (dir: string, id: string): string => path.join(dir, "nodes", id, "sidecar.pid"),
  sidecarLog: (dir: string, id: string): string => path.join(dir, "nodes", id, "log", "sidecar.log"),
  postgresLog: (dir: string, id: string): string => path.join(dir, "nodes", id, "log", "postgres.log"),
  postmasterPid: (dir: string, id: string): string => path.join(dir, "nodes", id, "data", "postmaster.pid"),
  poolerPid: (dir: string, id: string): string => path.join(dir, "nodes", id, "pooler", "gateway.pid"),
  orchestrator: (dir: string, id: string): string => path.join(dir, "orchestrators", id),
  orchestratorConfig: (dir: string, id: string): string =>
    path.join(dir, "orchestrators", id, "orchestrator.json"),
  orchestratorPid: (dir: string, id: string): string =>
    path.join(dir, "orchestrators", id, "orchestrator.pid"),
  orchestratorLog: (dir: string, id: string): string =>
    path.join(dir, "orchestrators", id, "log", "orchestrator.log"),
  gateway: (dir: string, id: string): string => path.join(dir, "gateways", id),
  gatewayConfig: (dir: string, id: string): string => path.join(dir, "gateways", id, "gateway.json"),
  gatewayPid: (dir: string, id: string): string => path.join(dir, "gateways", id, "gateway.pid"),
  /** Where it hands over to the next one (docs/production.md). */
  gatewaySocket: (dir: string, id: string): string => path.join(dir, "gateways", id, "gateway.sock"),
  gatewayLog: (dir: string, id: string): string => path.join(dir, "gateways", id, "log", "gateway.log"),
  repository: (dir: string): string => path.join(dir, "backup"),
  repositoryKey: (dir: string): string => path.join(dir, "secrets", "repository.key"),
  /** It is there until a restore into the directory has ended. */
  restoring: (dir: string): string => path.join(dir, "restoring"),
  /** It is there until `quorate shard add` has ended for this shard. */
  adding: (dir: string): string => path.join(dir, "adding"),
  supervisorPid: (dir: string): string => path.join(dir, "supervisor.pid"),
  supervisorLog: (dir: string): string => path.join(dir, "supervisor.log"),
};

export function clusterExists(dir: string): boolean {
  return existsSync(paths.clusterFile(dir));
}

/** Whether "node init" or "node join" has made this directory. */
export const isNode = (dir: string): boolean => existsSync(path.join(dir, machineFiles.config));

export function openCluster(dir: string): LocalShard {
  if (!clusterExists(dir)) {
    throw cliErrors.error(
      "no_cluster",
      isNode(dir)
        ? `${dir} has a single node, but this command is for a cluster that "quorate up" has made. ` +
            'Start a node with "quorate node run", and stop it with Ctrl-C or "systemctl stop quorate"'
        : `there is no cluster in ${dir} (no cluster.json). Make this machine a node with "quorate node init" or "quorate node join", ` +
            'or start a local cluster with "quorate up". For a cluster that exists, name its directory with --dir or QUORATE_DIR, ' +
            'or run "quorate context --at ADDRESS --cert FILE"',
    );
  }
  // The file names programs and secrets.
  if (isRoot() && [dir, paths.clusterFile(dir)].some((name) => statSync(name).uid !== 0)) {
    throw cliErrors.error(
      "directory_in_use",
      `the cluster in ${dir} belongs to another user: run the command as that user`,
    );
  }
  const file = loadClusterFile(paths.clusterFile(dir));
  return known({ dir, file });
}

/** Home's directory, which holds those of the other shards. Without shards, the cluster's own. */
export function homeDirOf({ dir, file: { cluster, shards } }: LocalShard): string {
  return shards === undefined || shards[0] === cluster ? dir : path.resolve(dir, "../..");
}

export function shardDir(homeDir: string, shards: readonly string[], name: string): string {
  return name === shards[0] ? homeDir : path.join(paths.shards(homeDir), name);
}

/** All shards of a local cluster, home first; shard-set.ts is for any cluster. One without shards is the only one. */
export function shardsOf(cluster: LocalShard): LocalShard[] {
  const { shards } = cluster.file;
  return shards?.map((name) => openCluster(shardDir(homeDirOf(cluster), shards, name))) ?? [cluster];
}

/** For commands that start or stop all shards. */
export function openWhole(dir: string): LocalShard {
  const cluster = openCluster(dir);
  if (homeDirOf(cluster) !== dir) {
    throw cliErrors.error(
      "wrong_shard",
      `${dir} is only the shard ${cluster.file.cluster}, but this command is for all: use --dir ${shellWord(homeDirOf(cluster))}`,
    );
  }
  return cluster;
}

/** This process may talk to the cluster's nodes. */
function known(cluster: LocalShard): LocalShard {
  const addresses = cluster.file.nodes.map(({ host, ports }) => hostPort(host, ports.grpc));
  useClientAccess(accessOf(cluster), addresses);
  return cluster;
}

/** Write everything that a new cluster needs before its first process starts. */
export function writeCluster(
  dir: string,
  file: ClusterFile,
  settings: Readonly<Record<string, string | number | boolean>> = {},
  backup?: BackupConfigInput,
): LocalShard {
  mkdirSync(dir, { recursive: true, mode: 0o755 });
  mkdirSync(paths.secrets(dir), { recursive: true, mode: 0o700 });
  writeSecret(path.join(paths.secrets(dir), "replication.password"));
  writeSecret(path.join(paths.secrets(dir), "app.password"));
  writeSecret(path.join(paths.secrets(dir), "monitor.password"));
  if (file.tokenFile !== undefined) {
    writeSecret(path.resolve(dir, file.tokenFile));
  }
  if (backup !== undefined) {
    writeSecret(paths.repositoryKey(dir));
    makeRepository(paths.repository(dir));
  }
  for (const node of file.nodes) {
    mkdirSync(path.join(paths.node(dir, node.id), "log"), { recursive: true, mode: 0o755 });
    writeJson(paths.sidecarConfig(dir, node.id), sidecarConfigFor(file, node, settings, backup));
  }
  writeOrchestratorConfigs(dir, file);
  if (file.gateways.length > 0 || file.shards !== undefined) {
    const password = path.join(paths.secrets(dir), "gateway.password");
    writeSecret(password);
    letPostgresRead(paths.secrets(dir), 0o710);
    for (const name of [
      password,
      ...(file.tokenFile === undefined ? [] : [path.resolve(dir, file.tokenFile)]),
    ]) {
      letPostgresRead(name);
    }
  }
  for (const gateway of file.gateways) {
    writeGatewayConfig(dir, file, gateway);
  }
  writeJson(paths.clusterFile(dir), file);
  return known({ dir, file });
}

/** Another build of Postgres than last time: both files name its bin directory. */
export function updateBinDir(cluster: LocalShard, binDir: string): LocalShard {
  if (cluster.file.binDir === binDir) {
    return cluster;
  }
  const file = { ...cluster.file, binDir };
  // A machine that has not joined yet has none.
  for (const name of file.nodes.map(({ id }) => paths.sidecarConfig(cluster.dir, id)).filter(existsSync)) {
    const old = readToEdit<{ postgres: object }>(formats.sidecarConfig, name);
    writeJson(name, { ...old, postgres: { ...old.postgres, binDir } });
  }
  writeJson(paths.clusterFile(cluster.dir), file);
  return { dir: cluster.dir, file };
}

export function writeClusterFile(dir: string, file: ClusterFile): void {
  writeJson(paths.clusterFile(dir), file);
}

/** What the operator has added to them stays. */
export function writeOrchestratorConfigs(dir: string, file: ClusterFile): void {
  for (const { id, zone, host, httpPort } of file.orchestrators) {
    mkdirSync(path.join(paths.orchestrator(dir, id), "log"), { recursive: true, mode: 0o755 });
    const name = paths.orchestratorConfig(dir, id);
    const config: OrchestratorConfigInput = {
      ...(existsSync(name) ? readToEdit<object>(formats.orchestratorConfig, name) : { logLevel: "info" }),
      cluster: file.cluster,
      id,
      zone,
      host,
      httpPort,
      ...(file.tokenFile === undefined ? {} : { tokenFile: `../../${file.tokenFile}` }),
      nodes: file.nodes.map((node) => hostPort(node.host, node.ports.grpc)),
      policies: [file.policy],
    };
    writeJson(name, config);
  }
}

const sidecarsOf = ({ nodes }: ClusterFile) =>
  nodes.map(({ host, ports }) => ({ host, grpcPort: ports.grpc }));

/** The first one of a gateway. From then on it belongs to the operator. */
function writeGatewayConfig(
  dir: string,
  file: ClusterFile,
  { id, zone, host, ports }: ClusterFile["gateways"][number],
): void {
  mkdirSync(path.join(paths.gateway(dir, id), "log"), { recursive: true, mode: 0o755 });
  writeJson(paths.gatewayConfig(dir, id), {
    authentication: { user: "quorate_gateway", passwordFile: "../../secrets/gateway.password" },
    admin: { users: [], viewers: [file.app.user] },
    ...(postgresOwner() === undefined ? {} : { runAs: postgresOwner()?.name }),
    zone,
    ...(file.tokenFile === undefined ? {} : { sidecarTokenFile: `../../${file.tokenFile}` }),
    listen: { host, port: ports.any, readPort: ports.read },
    metrics: { host, port: ports.http },
    sidecars: sidecarsOf(file),
  });
}

/** Nodes have come or gone. All else in a gateway's configuration stays as the operator has it. */
export function tellGateways(dir: string, file: ClusterFile): void {
  for (const gateway of file.gateways) {
    const name = paths.gatewayConfig(dir, gateway.id);
    if (existsSync(name)) {
      const before = readToEdit(formats.gatewayConfig, name);
      writeJson(name, { ...before, sidecars: sidecarsOf(file) });
    } else {
      writeGatewayConfig(dir, file, gateway);
    }
  }
}

/** It belongs to the user that Postgres runs as, which writes into it. */
function makeRepository(directory: string): void {
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  const owner = postgresOwner();
  if (owner !== undefined) {
    chownSync(directory, owner.uid, owner.gid);
  }
}

/** For a section that names a new directory of this machine. Its parent may be a mount, so that is never made. */
export function makeRepositoryAt(section: Readonly<Record<string, unknown>>): string[] {
  const { repository, second } = section as Partial<BackupConfigInput>;
  const missing = [repository, second?.repository].flatMap((each) =>
    each?.type === "posix" && !existsSync(each.path) && existsSync(path.dirname(each.path)) ? each.path : [],
  );
  missing.forEach(makeRepository);
  return missing;
}

/** The user that Postgres and gateways run as if root starts them. */
function postgresOwner(): OsUser | undefined {
  return isRoot() ? findOsUser("postgres") : undefined;
}

/**
 * It stays root's, so that the user that reads it can't change it. That user may enter a directory but not list it
 * (0710).
 */
export function letPostgresRead(name: string, mode = 0o640): void {
  const owner = postgresOwner();
  if (owner === undefined) {
    return;
  }
  chownSync(name, 0, owner.gid);
  chmodSync(name, mode);
}

function writeSecret(name: string): void {
  if (!existsSync(name)) {
    writeFileSync(name, `${randomBytes(24).toString("base64url")}\n`, { mode: 0o600 });
  }
}

export function writeJson(name: string, value: unknown): void {
  writeAsOwnerOf(path.dirname(name), name, `${JSON.stringify(value, undefined, 2)}\n`);
}

/** The first directory on the way to `dir` that postgres may not enter; undefined when all are open or we aren't root. */
export function closedParent(dir: string): string | undefined {
  if (!isRoot()) {
    return undefined;
  }
  const parts = path.resolve(dir).split(path.sep);
  for (let i = 1; i <= parts.length; i++) {
    const parent = parts.slice(0, i).join(path.sep) || path.sep;
    const found = statSync(parent, { throwIfNoEntry: false });
    if (found !== undefined && (found.mode & (found.uid === postgresOwner()?.uid ? 0o100 : 0o001)) === 0) {
      return parent;
    }
  }
  return undefined;
}

export function checkReachable(dir: string): void {
  const closed = closedParent(dir);
  if (closed === undefined) {
    return;
  }
  throw cliErrors.error(
    "directory_closed",
    `Postgres runs as user postgres, who can't enter ${closed}: choose another directory with --dir ` +
      `(for example /var/lib/quorate/cluster), or run: chmod o+x ${closed}`,
  );
}

/** Open the cluster's own directory to user postgres (a umask may have closed it). */
export function openDirToPostgres(dir: string): void {
  if (isRoot()) {
    chownSync(dir, 0, -1); // root opens no cluster in the directory of another user
    chmodSync(dir, statSync(dir).mode | 0o001);
  }
}

export function appUrl(cluster: LocalShard, node: ClusterNode): string {
  return `${appUrlAt(cluster, node.host, node.ports.postgres)}${tlsQuery(cluster)}`;
}

/** With certificates, clients check the server's. They need none of their own. */
function tlsQuery(cluster: LocalShard): string {
  const { tls } = accessOf(cluster);
  return tls === undefined ? "" : `?sslmode=verify-full&sslrootcert=${encodeURIComponent(tls.ca)}`;
}

/** The connection string of the cluster's first gateway, if it has one. */
export function gatewayUrl(cluster: LocalShard, port: "any" | "read" = "any"): string | undefined {
  const gateway = cluster.file.gateways[0];
  if (gateway === undefined) {
    const [node] = cluster.file.joined === true ? cluster.file.nodes : [];
    const own = port === "any" ? node?.ports.pooler : node?.ports.poolerRead;
    return node === undefined || own === undefined
      ? undefined
      : appUrlAt(cluster, node.host, own) + tlsQuery(cluster);
  }
  const config = readJsonFile<object>(paths.gatewayConfig(cluster.dir, gateway.id));
  const query = "tls" in config ? tlsQuery(cluster) : "";
  return `${appUrlAt(cluster, gateway.host, gateway.ports[port])}${query}`;
}

/** Like `gatewayUrl`, but through the own gateways of these nodes. Undefined: the nodes run no gateways for clients. */
export function nodeGatewaysUrl(cluster: LocalShard, nodes: readonly ClusterNode[]): string | undefined {
  const hosts = nodes.flatMap(({ host, ports }) =>
    ports.pooler === undefined ? [] : hostPort(host, ports.pooler),
  );
  if (cluster.file.joined !== true || cluster.file.gateways.length > 0 || hosts.length === 0) {
    return undefined;
  }
  // Without a timeout, a client would wait for a gateway that hangs instead of trying the next one.
  const timeout = hosts.length > 1 ? "&connect_timeout=5" : "";
  return `${appUrlFor(cluster, hosts.join(","))}${tlsQuery(cluster)}${timeout}`;
}

const appUrlAt = (cluster: LocalShard, host: string, port: number): string =>
  appUrlFor(cluster, hostPort(host, port));

function appUrlFor(cluster: LocalShard, hosts: string): string {
  const { user, database, passwordFile } = cluster.file.app;
  const password = readPasswordFile(path.resolve(cluster.dir, passwordFile));
  return `postgresql://${user}:${encodeURIComponent(password)}@${hosts}/${database}`;
}

export function localServer(cluster: LocalShard, id: string): LocalServer {
  return {
    socketDirectory: path.join(paths.node(cluster.dir, id), "run"),
    port: findNode(cluster, id).ports.postgres,
  };
}
