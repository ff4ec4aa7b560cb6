/** Asks running nodes for their release, so that this one doesn't start or act beside one that is too old. */
import { globSync, readFileSync } from "node:fs";
import { connect } from "node:net";
import { hostPort, parseCheckedJson, SecretFile, splitHostPort } from "@quorate/common";
import { isTooOld, type Peer, waysOfFleet, whyNotBeside } from "@quorate/common/internal/upgrade-window.ts";
import { clusterRecordSchema } from "@quorate/config/cluster-record.ts";
import { hostPaths, loadHostConfig, nodesAt, registerClusterName } from "@quorate/config/host-config.ts";
import { type PeerAddress, peerAddresses } from "@quorate/config/internal/cohort-addresses.ts";
import { readRulesetFile } from "@quorate/config/node-formats.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { ShardList, sidecarAddress } from "@quorate/config/shard-list.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { type ConnectOptions, connectSidecar } from "./client.ts";
import { type ClientAccess, clientCredentials } from "./tls.ts";

/** `access` is what a caller must show there. Without it, the process shows what it shows everywhere. */
export type KnownNode = PeerAddress & { readonly access?: ClientAccess };

/** After this time, a machine that accepts no connection counts as stopped. */
const silentMs = 2_000;
const connectMs = 1_000;
/** A node that accepts connections does run, however busy its machine is, so it gets longer. */
const slowMs = 15_000;
/** A node that works has already made this check, so a silent one beside it shouldn't hold up a start or a command. */
const afterGoodAnswerMs = 300;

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
      if (!isTooOld(sidecarVersion)) {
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

/** The rule follows this header and has no brace, so the next one begins the ruleset's text. */
const rulesetHeaderBytes = 48;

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
  const ruleset = readRulesetFile(paths.data);
  const own = [
    { id: config.node.id, grpc: hostPort(config.host, config.ports.grpc) },
    ...recordedNodes(paths.record),
    ...peerAddresses(ruleset.subarray(ruleset.indexOf("{", rulesetHeaderBytes)).toString()),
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

/**
 * Why the programs of a fleet's host must not start now. Agents answer only operators, so one node of each host is asked
 * instead. A node has the name of its host.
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
  return whyNotBeside(await releasesOf([...byHost.values()]), waysOfFleet);
}
