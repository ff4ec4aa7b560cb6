/** The files of a local cluster when nodes come and go, and the supervisor's attention. */

import { existsSync, mkdirSync, rmSync } from "node:fs";
import path from "node:path";
import { asOwnerOf, formats, readJsonFile, readToEdit, sendSignal, stamped } from "@quorate/common";
import { knownPorts } from "@quorate/config/config-file.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import type { SidecarConfigInput } from "@quorate/config/sidecar-config.ts";
import { nodePrefixOf } from "@quorate/config/topology.ts";
import { isNodeId, nodeId } from "@quorate/consensus/types.ts";
import type { ClusterNode, LocalShard } from "../../deployment/deployment.ts";
import { nodeSpecOf } from "../../deployment/places.ts";
import type { NodeSpec, Replacement } from "../../deployment/provider.ts";
import { cliErrors } from "../../error-codes.ts";
import {
  openCluster,
  paths,
  tellGateways,
  writeClusterFile,
  writeJson,
  writeOrchestratorConfigs,
} from "./files.ts";
import { allPorts } from "./plan.ts";
import { isPortFree, livePid } from "./processes.ts";
import { handOverLike } from "./root.ts";

const portAttempts = 1_000;

/** Pure: the node that would be added: the next free name, the zone with the fewest nodes, the next free ports. */
export function planNode(
  { file }: Pick<LocalShard, "file">,
  spec: NodeSpec,
  formerIds: readonly string[] = [],
  othersPorts: readonly number[] = [],
): ClusterNode {
  const ids = new Set<string>([...formerIds, ...file.nodes.map((node) => node.id)]);
  if (spec.id !== undefined && !isNodeId(spec.id)) {
    throw orchestratorErrors.error(
      "bad_option",
      `"${spec.id}" is not a node id: use a lower-case letter, then a-z, 0-9, _ and -`,
    );
  }
  if (spec.id !== undefined && ids.has(spec.id)) {
    throw orchestratorErrors.error("bad_option", `there is already a node ${spec.id}: choose another name`);
  }
  const prefix = file.shards === undefined ? "n" : nodePrefixOf(file.cluster);
  if (file.shards !== undefined && spec.id?.startsWith(prefix) === false) {
    throw orchestratorErrors.error(
      "bad_option",
      `the names of this shard's nodes begin with ${prefix}: choose another name`,
    );
  }
  let number = file.nodes.length + 1;
  while (ids.has(`${prefix}${number}`)) {
    number += 1;
  }
  const first = file.nodes[0];
  if (first === undefined) {
    throw cliErrors.error("no_cluster", "the cluster has no nodes");
  }
  const taken = new Set(allPorts(file).map(({ port }) => port));
  let above = Math.max(...taken);
  for (const port of othersPorts) {
    taken.add(port);
  }
  // The nodes before it may have been removed.
  const firstNumber = Number(new RegExp(`^${prefix}(\\d+)$`).exec(first.id)?.[1] ?? 1);
  const portNear = (base: number): number => {
    const wanted = base + number - Math.min(firstNumber, number);
    if (!taken.has(wanted)) {
      taken.add(wanted);
      return wanted;
    }
    do {
      above += 1;
    } while (taken.has(above));
    taken.add(above);
    return above;
  };
  const { region = first.region } = nodeSpecOf({ region: spec.region });
  const near = file.nodes.filter((node) => node.region === region);
  return {
    id: nodeId(spec.id ?? `${prefix}${number}`),
    zone: spec.zone ?? (near.length === 0 ? `${region}-a` : emptiestZone(near)),
    region,
    host: first.host,
    ports: {
      postgres: portNear(first.ports.postgres),
      grpc: portNear(first.ports.grpc),
      http: portNear(first.ports.http),
      ...(first.ports.pooler === undefined ? {} : { pooler: portNear(first.ports.pooler) }),
      ...(first.ports.poolerRead === undefined ? {} : { poolerRead: portNear(first.ports.poolerRead) }),
    },
    ...(spec.observer === true ? { observer: true } : {}),
  };
}

/** The same, with ports that no other shard has, and on which no program listens. */
export async function planOnFreePorts(
  shards: readonly Pick<LocalShard, "file">[],
  shard: Pick<LocalShard, "file">,
  spec: NodeSpec,
): Promise<ClusterNode> {
  const others = shards.flatMap(({ file }) => allPorts(file).map(({ port }) => port));
  for (let attempt = 0; attempt < portAttempts; attempt++) {
    const node = planNode(shard, spec, [], others);
    const ports = Object.values(knownPorts(node.ports)).filter((port) => port !== undefined);
    const areFree = await Promise.all(ports.map((port) => isPortFree(node.host, port)));
    if (areFree.every(Boolean)) {
      return node;
    }
    others.push(...ports.filter((_, at) => !areFree[at]));
  }
  throw cliErrors.error("port_taken", "there are no free ports for another node above those of the cluster");
}

function emptiestZone(nodes: readonly ClusterNode[]): string {
  const count = new Map<string, number>();
  for (const { zone } of nodes) {
    count.set(zone, (count.get(zone) ?? 0) + 1);
  }
  const [zone] = [...count].sort(([a, m], [b, n]) => m - n || (a < b ? -1 : 1))[0] ?? ["a"];
  return zone;
}

/**
 * A node asks for the record only when it has data. Until then it would use the repository that its file names, and
 * wouldn't know of its delay.
 */
function inheritRecord(model: string, node: string): void {
  const [from, to] = [nodePaths(model), nodePaths(node)];
  const record = existsSync(from.record) ? asOwnerOf(model, () => readJsonFile(from.record)) : undefined;
  if (
    record !== undefined &&
    (existsSync(from.backupSettings) || JSON.stringify(record).includes('"replayDelays"'))
  ) {
    mkdirSync(to.state, { recursive: true, mode: 0o700 });
    writeJson(to.record, record);
  }
}

/** Its settings are those of the other nodes. */
export function addNodeFiles(cluster: LocalShard, node: ClusterNode): LocalShard {
  const { dir, file } = cluster;
  const model = file.nodes[0];
  if (model === undefined) {
    throw cliErrors.error("no_cluster", "the cluster has no nodes");
  }
  const config = readToEdit<SidecarConfigInput>(formats.sidecarConfig, paths.sidecarConfig(dir, model.id));
  mkdirSync(path.join(paths.node(dir, node.id), "log"), { recursive: true, mode: 0o755 });
  const { id, zone, region, host, ports } = node;
  writeJson(paths.sidecarConfig(dir, id), {
    ...config,
    node: { id, zone, region },
    host,
    ports: knownPorts(ports),
  });
  inheritRecord(paths.node(dir, model.id), paths.node(dir, id));
  handOverLike(paths.node(dir, model.id), dir, [id]);
  return rewrite(cluster, [...file.nodes, { ...node, adding: true }]);
}

/** It has got where it was to be. */
export function markAdded({ dir, file }: LocalShard, id: string): void {
  const nodes = file.nodes.map(({ adding, ...node }) =>
    node.id === id || adding === undefined ? node : { ...node, adding },
  );
  writeClusterFile(dir, { ...file, nodes });
}

export function removeNodeFiles(cluster: LocalShard, id: string): LocalShard {
  return rewrite(
    cluster,
    cluster.file.nodes.filter((node) => node.id !== id),
  );
}

export function removeNodeData(cluster: LocalShard, id: string): void {
  rmSync(paths.node(cluster.dir, id), { recursive: true, force: true });
}

export function setPolicy(cluster: LocalShard, policy: string): LocalShard {
  const file = { ...cluster.file, policy };
  writeClusterFile(cluster.dir, file);
  writeOrchestratorConfigs(cluster.dir, file);
  return { dir: cluster.dir, file };
}

function rewrite(cluster: LocalShard, nodes: readonly ClusterNode[]): LocalShard {
  const file = { ...cluster.file, nodes: [...nodes] };
  writeClusterFile(cluster.dir, file);
  writeOrchestratorConfigs(cluster.dir, file);
  tellGateways(cluster.dir, file);
  return openCluster(cluster.dir);
}

/** Before any file is written: only a supervisor on this machine can start and stop the nodes of these files. */
export function needSupervisor({ dir, file }: LocalShard): void {
  if (file.nodes.some(({ host }) => host !== file.host)) {
    throw cliErrors.error(
      "refused",
      `the nodes in ${paths.clusterFile(dir)} are on several machines, so files on this one can't change them. Nothing was changed. Make such a cluster with "quorate node init"`,
    );
  }
  if (livePid(paths.supervisorPid(dir), dir) === undefined) {
    throw cliErrors.error(
      "not_running",
      `the cluster in ${dir} is not running on this machine: start it with "quorate up"`,
    );
  }
}

/** The supervisor starts new nodes, stops removed ones, and restarts orchestrators that must know about it. */
export function tellSupervisor(dir: string): void {
  const pid = livePid(paths.supervisorPid(dir), dir);
  if (pid === undefined) {
    throw cliErrors.error("not_running", `the cluster in ${dir} is not running: start it with "quorate up"`);
  }
  sendSignal(pid, "SIGHUP");
}

/** Removes settings from the nodes' own files. True if one of them was there. */
export function unsetInFiles({ dir, file }: LocalShard, names: readonly string[]): boolean {
  let found = false;
  for (const name of file.nodes.map(({ id }) => paths.sidecarConfig(dir, id)).filter(existsSync)) {
    const config = readToEdit<SidecarConfigInput>(formats.sidecarConfig, name);
    const before = Object.entries(config.postgres.settings ?? {});
    const after = before.filter(([each]) => !names.includes(each));
    if (after.length < before.length) {
      found = true;
      writeJson(name, { ...config, postgres: { ...config.postgres, settings: Object.fromEntries(after) } });
    }
  }
  return found;
}

const replacementFile = (dir: string): string => path.join(dir, "replacing.json");

export function readReplacement(dir: string): Replacement | undefined {
  const name = replacementFile(dir);
  return existsSync(name) ? readToEdit<Replacement>(formats.replacement, name) : undefined;
}

export function writeReplacement(dir: string, replacement: Replacement): void {
  writeJson(replacementFile(dir), stamped(formats.replacement, replacement));
}

export function removeReplacement(dir: string): void {
  rmSync(replacementFile(dir), { force: true });
}
