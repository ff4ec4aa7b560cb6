/** Asks running nodes for their release, so that this one doesn't start or act beside one that is too old. */
import { globSync, readFileSync } from "node:fs";
import { connect } from "node:net";
import path from "node:path";
import { hostPort, livePid, parseCheckedJson, SecretFile, splitHostPort } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import {
  compareReleases,
  oldestPeer,
  type Peer,
  tooLargeStep,
  waysOfCluster,
  waysOfFleet,
  whyNotBeside,
} from "@quorate/common/upgrade-window.ts";
import { clusterRecordSchema } from "@quorate/config/cluster-record.ts";
import { type PeerAddress, peerAddresses } from "@quorate/config/cohort-addresses.ts";
import { hostPaths, loadHostConfig, nodesAt, registerClusterName } from "@quorate/config/host-config.ts";
import { readRulesetText } from "@quorate/config/node-formats.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { ShardList, sidecarAddress } from "@quorate/config/shard-list.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { compareSqlVersions } from "@quorate/config/sql-versions.ts";
import { type ConnectOptions, connectSidecar } from "./client.ts";
import { type ClientAccess, clientCredentials } from "./tls.ts";

/** `access` is what a caller must show there. Without it, the process shows what it shows everywhere. */
export type KnownNode = PeerAddress & { readonly access?: ClientAccess };

/** After this time, a machine that accepts no connection counts as stopped. */
const silentMs = 2_000;
const connectMs = 1_000;
/** A node that accepts connections does run, however busy its machine is, so it gets longer. */
const slowMs = 15_000;
/**
 * A node that is newer than the oldest peer has already made this check, so a silent one beside it shouldn't hold up a
 * start or a command. An answer of the oldest peer proves nothing, because that release runs beside older ones.
 */
const afterGoodAnswerMs = 300;
/** A Postgres that hangs must get its sidecar back soon. */
const askPostgresMs = 1_000;
/** If a host asked all its servers at once, their answers would come too late. */
const serversAtOnce = 8;

/** A node of such a release has made sure at its start that no node was too old. */
export const hasChecked = (release: string): boolean => compareReleases(release, oldestPeer.release) > 0;

function accepts(address: string): Promise<boolean> {
  const { host, port } = splitHostPort(address);
  const socket = connect({ host, port }).unref();
  return new Promise<boolean>((resolve) => {
    socket.once("connect", () => resolve(true)).on("error", () => resolve(false));
    // A process that has been held up must first see what has arrived meanwhile.
    setTimeout(() => setImmediate(resolve, false), connectMs).unref();
  }).finally(() => socket.destroy());
}

function optionsOf({ tls, tokenFile, cluster }: ClientAccess): ConnectOptions {
  const token = tls === undefined && tokenFile !== undefined && (() => new SecretFile(tokenFile).value);
  return {
    credentials: clientCredentials(tls),
    ...(token && { token }),
    ...(cluster !== undefined && { cluster }),
  };
}

/** Returns the nodes that have answered in time. The others count as stopped. */
export async function releasesOf(nodes: readonly KnownNode[]): Promise<Peer[]> {
  const peers: Peer[] = [];
  const enough = new AbortController();
  const ask = async ({ grpc, access }: KnownNode): Promise<void> => {
    const client = connectSidecar(grpc, access && optionsOf(access));
    const away = new AbortController();
    const timer = setTimeout(async () => (await accepts(grpc).catch(() => false)) || away.abort(), silentMs);
    try {
      const signal = AbortSignal.any([enough.signal, away.signal]);
      const { node, sidecarVersion } = await client.getStatus({ deadlineMs: slowMs, signal });
      peers.push({ name: node, release: sidecarVersion });
      if (hasChecked(sidecarVersion)) {
        setTimeout(() => enough.abort(), afterGoodAnswerMs).unref();
      }
    } finally {
      clearTimeout(timer);
      client.close();
    }
  };
  await Promise.allSettled(nodes.map(ask));
  return peers;
}

function recordedNodes(file: string): PeerAddress[] {
  try {
    const read = parseCheckedJson(readFileSync(file, "utf8"));
    const nodes = read.kind === "ok" ? clusterRecordSchema.parse(read.value).nodes : [];
    return nodes.map(({ id, host, ports }) => ({ id, grpc: hostPort(host, ports.grpc) }));
  } catch {
    return []; // The sidecar reports a record that can't be read, and gets a new one.
  }
}

/** Every node that this node's files name: itself, its cohort, observers, and the other shards. `file` is sidecar.json. */
export function nodesKnownTo(file: string, config: SidecarConfig): KnownNode[] {
  const paths = nodePaths(config.dir);
  const own = [
    { id: config.node.id, grpc: hostPort(config.host, config.ports.grpc) },
    ...recordedNodes(paths.record),
    ...peerAddresses(readRulesetText(paths.data)),
  ].map((node) => ({ ...node, access: config }));
  const others = new ShardList(file, config).others().flatMap(({ name, sidecars }) =>
    sidecars.map((each) => ({
      id: each.id,
      grpc: sidecarAddress(each),
      access: { ...config, cluster: name },
    })),
  );
  return [...new Map([...others, ...own].map((node) => [node.grpc, node])).values()];
}

/** The same, or none if the file can't be used. The node's sidecar then says what is wrong. */
export function nodesNamedIn(file: string): KnownNode[] {
  try {
    return nodesKnownTo(file, loadSidecarConfig(file));
  } catch {
    return [];
  }
}

export const postgresRunsIn = (nodeDir: string): boolean =>
  livePid(path.join(nodePaths(nodeDir).data, "postmaster.pid")) !== undefined;

export const isSqlTooOld = (version: string | undefined): boolean =>
  version !== undefined && compareSqlVersions(version, oldestPeer.sqlVersion) < 0;

/** The version of the SQL that the running library brings. The library of release 0.1 doesn't have the setting. */
export async function runningSqlVersion({ dir, ports }: SidecarConfig): Promise<string | undefined> {
  const asked = localQuery(
    { socketDirectory: nodePaths(dir).run, port: ports.postgres },
    "select coalesce(current_setting('quorate.sql_version', true), '1.0') as version",
    { applicationName: "quorate sidecar", options: ownSession },
  ).catch(() => []);
  const late = new Promise<[]>((resolve) => setTimeout(resolve, askPostgresMs, []).unref());
  return (await Promise.race([asked, late]))[0]?.["version"] as string | undefined;
}

export async function whyNotRunningPostgres(config: SidecarConfig): Promise<string | undefined> {
  return postgresRunsIn(config.dir) && isSqlTooOld(await runningSqlVersion(config))
    ? tooLargeStep(
        `the PostgreSQL of a release before ${oldestPeer.release} runs on ${config.node.id}`,
        waysOfCluster,
      )
    : undefined;
}

/** An interrupted upgrade leaves old servers under new sidecars. A stopped server gets the host's programs instead. */
async function whyNotServers(dir: string): Promise<string | undefined> {
  const paths = hostPaths(dir);
  const left = globSync("*", { cwd: paths.served }).filter((cluster) => postgresRunsIn(paths.node(cluster)));
  const old: string[] = [];
  const ask = async (cluster: string) => runningSqlVersion(loadSidecarConfig(paths.nodeConfig(cluster)));
  const askInTurn = async (): Promise<void> => {
    for (let cluster = left.pop(); cluster !== undefined; cluster = left.pop()) {
      // One node's unusable file must not stop the host. Its sidecar says what is wrong.
      if (isSqlTooOld(await ask(cluster).catch(() => undefined))) {
        old.push(cluster);
      }
    }
  };
  await Promise.all(Array.from({ length: serversAtOnce }, askInTurn));
  if (old.length === 0) {
    return undefined;
  }
  const where = `${loadHostConfig(dir).id} for ${old.sort().join(", ")}`;
  return tooLargeStep(
    `the PostgreSQL of a release before ${oldestPeer.release} runs on ${where}`,
    waysOfFleet,
  );
}

/**
 * Why the programs of a fleet's host must not start now. Agents answer only operators, so one node of each host is asked
 * instead. A node has the name of its host. Each host looks at its own PostgreSQL servers.
 */
export async function whyNotBesideHosts(dir: string): Promise<string | undefined> {
  const { hosts, keeper } = loadHostConfig(dir);
  const paths = hostPaths(dir);
  const access = { tls: paths.tls, cluster: registerClusterName };
  const byHost = new Map<string, KnownNode>(
    nodesAt(hosts, keeper).map(({ id, host, ports }) => [
      id,
      { id, grpc: hostPort(host, ports.grpc), access },
    ]),
  );
  for (const cluster of globSync("*", { cwd: paths.served })) {
    for (const node of byHost.size < hosts.length ? nodesNamedIn(paths.nodeConfig(cluster)) : []) {
      byHost.set(node.id, byHost.get(node.id) ?? node);
    }
  }
  return whyNotBeside(await releasesOf([...byHost.values()]), waysOfFleet) ?? (await whyNotServers(dir));
}
