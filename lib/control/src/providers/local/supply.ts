/** Nodes in a directory of this machine: their files are written and removed here, and the supervisor is told. */
import { existsSync } from "node:fs";
import { poll } from "@quorate/common";
import { isNodeId } from "@quorate/consensus/types.ts";
import { z } from "zod";
import type { ClusterNode, LocalShard } from "../../deployment/deployment.ts";
import { askLeader } from "../../deployment/observe.ts";
import { nodeSpecOf } from "../../deployment/places.ts";
import type { NodeSpec, NodeSupply } from "../../deployment/provider.ts";
import { bad } from "../../error-codes.ts";
import { betweenSteps } from "../../interrupt.ts";
import { recall, remember } from "../../jobs/steps.ts";
import { noteNewDelay } from "../../nodes/delay.ts";
import { say } from "../../report.ts";
import { checkPolicy, invite, markLeaving } from "../machines/supply.ts";
import { joinLocally, nextPorts } from "./as-machines.ts";
import { certsFor, hasCerts, revokeInFiles } from "./certs.ts";
import { homeDirOf, openCluster, paths, shardsOf, writeClusterFile } from "./files.ts";
import {
  addNodeFiles,
  markAdded,
  needSupervisor,
  planNode,
  planOnFreePorts,
  readReplacement,
  removeNodeData,
  removeNodeFiles,
  removeReplacement,
  setPolicy,
  tellSupervisor,
  writeReplacement,
} from "./membership.ts";
import { livePid } from "./processes.ts";
import { nodesHaveChanged } from "./shard-files.ts";

const stopTimeoutMs = 60_000;

/** The other shards, and the supervisor. */
function announce(shard: LocalShard): void {
  if (shard.file.shards !== undefined) {
    nodesHaveChanged(shard);
  }
  tellSupervisor(shard.dir);
}

async function create(before: LocalShard, node: ClusterNode): Promise<ClusterNode> {
  const shard = before.file.nodes.some(({ id }) => id === node.id) ? before : addNodeFiles(before, node);
  betweenSteps();
  if (!hasCerts(shard, node.id)) {
    await certsFor(shard, node.id);
  }
  betweenSteps();
  announce(shard);
  betweenSteps();
  return node;
}

/** Of a node that cluster.json no longer lists. */
async function clearAway(shard: LocalShard, id: string, purge: boolean): Promise<void> {
  const { dir } = shard;
  betweenSteps();
  revokeInFiles(shard, id);
  announce(shard);
  betweenSteps();
  if (purge) {
    await poll(() => livePid(paths.sidecarPid(dir, id), paths.sidecarConfig(dir, id)) === undefined, {
      what: `the sidecar of ${id} to stop`,
      timeoutMs: stopTimeoutMs,
    });
    betweenSteps();
    removeNodeData(shard, id);
  }
  say(`${id} is no longer part of the cluster${purge ? "; its data is removed" : ""}`);
}

async function abandon(before: LocalShard, ids: readonly string[]): Promise<void> {
  let shard = setPolicy(before, "majority");
  for (const id of ids.filter((each) => before.file.nodes.some((node) => node.id === each))) {
    revokeInFiles(shard, id);
    shard = removeNodeFiles(shard, id);
  }
  announce(shard);
}

export function localSupply(opened: LocalShard): NodeSupply {
  needSupervisor(opened);
  const { dir } = opened;
  const shard = (): LocalShard => openCluster(dir);
  return {
    shard,
    declared: () => shard().file,
    source: {
      plan: (spec) => planOnFreePorts(shardsOf(shard()), shard(), spec),
      create: (node) => create(shard(), node),
      markAdded: async (id) => markAdded(shard(), id),
      replacements: {
        read: () => readReplacement(dir),
        write: (replacement) => writeReplacement(dir, replacement),
        remove: () => removeReplacement(dir),
      },
    },
    async begin({ policy }) {
      if (policy !== undefined) {
        setPolicy(shard(), policy);
        betweenSteps();
        tellSupervisor(dir);
        betweenSteps();
      }
    },
    async destroy({ id }, purge) {
      betweenSteps();
      await clearAway(removeNodeFiles(shard(), id), id, purge);
    },
    remainsOf: (id) =>
      isNodeId(id) && existsSync(paths.sidecarConfig(dir, id))
        ? (purge) => clearAway(shard(), id, purge)
        : undefined,
    abandon: (ids) => abandon(shard(), ids),
  };
}

/** The node of the job's earlier runner, or one that an interrupted command has left without files. */
export function unfinishedJoin({ dir, file }: LocalShard): ClusterNode | undefined {
  const chosen = recall("new node", z.string());
  return file.nodes.find(({ id }) => id === chosen || !existsSync(paths.sidecarConfig(dir, id)));
}

async function joinHere(shard: LocalShard, spec: NodeSpec): Promise<undefined> {
  const { dir, file } = shard;
  const begun = unfinishedJoin(shard);
  const differs = (name: "id" | "zone" | "region" | "observer"): boolean =>
    Boolean(spec[name]) && spec[name] !== begun?.[name];
  if (begun !== undefined && (["id", "zone", "region", "observer"] as const).some(differs)) {
    throw bad(
      `an interrupted command has begun to add ${begun.id} with other options: finish that first, with a plain "quorate node add"`,
    );
  }
  const node = begun ?? {
    ...planNode(shard, spec, (await askLeader(shard, "record", {})).formerIds),
    ports: nextPorts(shard, homeDirOf(shard) === dir),
  };
  await remember("new node", node.id);
  if (begun === undefined || spec.delay !== undefined) {
    await noteNewDelay(shard, node.id, spec.delay ?? 0);
  }
  if (begun === undefined) {
    writeClusterFile(dir, { ...file, nodes: [...file.nodes, node] });
  }
  await joinLocally(openCluster(dir), [node]);
  say("It has copied the data, and is streaming.");
  return undefined;
}

/** The record decides, as on machines. cluster.json follows it. */
export function joinedSupply(opened: LocalShard): NodeSupply {
  needSupervisor(opened);
  const shard = (): LocalShard => openCluster(opened.dir);
  return {
    shard,
    source: {
      invite: (request, dryRun) =>
        dryRun || request.replaces !== undefined
          ? invite(shard(), request, dryRun)
          : joinHere(shard(), nodeSpecOf(request.spec)),
    },
    check: ({ policy }) => checkPolicy(shard(), policy),
    async begin(change) {
      await markLeaving(shard(), change);
      if (change.policy !== undefined) {
        setPolicy(shard(), change.policy);
      }
    },
    async destroy({ id }, purge) {
      await askLeader(shard(), "markNode", { id, as: "gone" });
      await clearAway(removeNodeFiles(shard(), id), id, purge);
    },
    abandon: (ids) => abandon(shard(), ids),
  };
}
