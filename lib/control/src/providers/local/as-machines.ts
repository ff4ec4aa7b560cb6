/** `quorate up --as-machines`: a local cluster whose nodes are made by init and join, each with its own ports. */

import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import path from "node:path";
import { operatorCredential, poll } from "@quorate/common";
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { manage } from "@quorate/proto/management.ts";
import { backupOption } from "../../backups/backup-option.ts";
import { type ClusterNode, findNode, type LocalShard } from "../../deployment/deployment.ts";
import { grpcAddress, takePicture } from "../../deployment/observe.ts";
import { formatAddress, portsFrom } from "../../deployment/places.ts";
import { withProgressOf } from "../../deployment/progress.ts";
import { say } from "../../report.ts";
import { initNode } from "../machines/init.ts";
import { joinNode } from "../machines/join.ts";
import { openCluster, openDirToPostgres, paths, shardsOf, writeClusterFile } from "./files.ts";
import { tellSupervisor } from "./membership.ts";
import type { UpRequest } from "./up.ts";

const limits = { timeoutMs: 300_000, intervalMs: 300 };

const firstPortOf = ({ ports }: ClusterNode): number => ports.grpc - portsFrom(0).grpc;

/** Above those of all shards' nodes, and of `before` more. Only home's nodes run gateways. */
export function nextPorts(shard: LocalShard, hasGateway: boolean, before = 0): ClusterNode["ports"] {
  const highest = Math.max(...shardsOf(shard).flatMap(({ file }) => file.nodes.map(firstPortOf)));
  const { pooler, poolerRead, ...own } = portsFrom(highest + 10 * (before + 1));
  return hasGateway ? { pooler, poolerRead, ...own } : own;
}

export function placeOf(dir: string, node: ClusterNode) {
  const { id, zone, region, observer, host } = node;
  const machine = { dir: paths.node(dir, id), address: host, port: firstPortOf(node) };
  return { machine, wish: { id, zone, region, observer } };
}

/** The first node, and what the command line needs. */
export async function initLocally(
  { dir, backup, major, resourceManagerId, locale, settings = {} }: UpRequest,
  plan: ClusterFile,
): Promise<LocalShard> {
  const repository = paths.repository(dir);
  const { shared } = await initNode({
    ...placeOf(dir, findNode({ file: plan }, "n1")),
    cluster: plan.cluster,
    shared: {
      ...(backup !== false &&
        backupOption(typeof backup === "string" ? backup : repository, process.env, repository)),
      major,
      resourceManagerId,
      locale,
      orchestrator: { policies: [plan.policy] },
    },
    settings,
    tokens: [],
  });
  const { authority = "", authorityKey = "", app = "" } = shared.secrets;
  const tls = { ca: "ca.pem", cert: "tls/operator.pem", key: "tls/operator.pem" };
  const credential = await operatorCredential({ cert: authority, key: authorityKey }, "local", 3_650);
  writeFileSync(path.join(dir, tls.ca), authority);
  for (const [name, text] of [
    [tls.cert, credential],
    [plan.app.passwordFile, app],
  ] as const) {
    mkdirSync(path.dirname(path.join(dir, name)), { recursive: true, mode: 0o700 });
    writeFileSync(path.join(dir, name), text, { mode: 0o600 });
  }
  openDirToPostgres(dir);
  writeClusterFile(dir, { ...plan, tls });
  return openCluster(dir);
}

/**
 * Nodes of cluster.json that have no files yet join. Returns the leader, when they stream and count. `begun`: nodes that
 * an interrupted command may have given their files, which are waited for, too.
 */
export async function joinLocally(cluster: LocalShard, begun: readonly ClusterNode[] = []): Promise<string> {
  const { dir, file } = cluster;
  say("waiting for a leader");
  const founded = (): boolean =>
    !file.nodes.some(({ id }) => existsSync(nodePaths(paths.node(dir, id)).founding));
  const leading = await poll(async () => founded() && (await takePicture(cluster)).leader, {
    what: 'a leader: see "quorate logs"',
    ...limits,
  });
  const leader = findNode(cluster, leading);
  const fresh = file.nodes.filter(({ id }) => !existsSync(paths.sidecarConfig(dir, id)));
  for (const node of fresh) {
    const token = await manage(grpcAddress(leader), "invite", { wish: {} });
    await joinNode({ ...placeOf(dir, node), through: formatAddress(leader), token, isLocal: true });
  }
  tellSupervisor(dir);
  const complete = async (): Promise<string | null | false> => {
    const picture = await takePicture(cluster);
    const isThere = ({ id, observer }: ClusterNode): boolean =>
      observer === true
        ? picture.nodes.some((each) => each.id === id && each.streaming)
        : picture.ruleset?.cohort.includes(id) === true;
    return [...fresh, ...begun].every(isThere) && picture.leader;
  };
  const what = 'the new nodes to copy the data: see "quorate status"';
  return withProgressOf(cluster, (progress) => poll(complete, { what, progress, ...limits }));
}
