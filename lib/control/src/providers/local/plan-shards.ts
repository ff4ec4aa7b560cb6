/** Pure: the options of `quorate up --shards` become one cluster.json for each shard. */
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";
import { isNumbered } from "@quorate/config/topology.ts";
import { nodeId } from "@quorate/consensus/types.ts";
import { defaultBasePort, nodeCountOf, planCluster, shardStride, type UpOptions } from "./plan.ts";

/**
 * Home has the place 0, and the only gateway. A place has its own ports. One orchestrator per shard is enough, because
 * all nodes are on this machine.
 */
export function planShard(
  options: UpOptions,
  binDir: string,
  shards: readonly string[],
  cluster: string,
  place: number,
): ClusterFile {
  const { basePort = defaultBasePort } = options;
  const stride = shardStride(nodeCountOf(options));
  const count = Math.max(shards.length, place + 1);
  if (basePort + count * stride > 65_536) {
    throw orchestratorErrors.error(
      "bad_option",
      `${count} shards need ${count * stride} ports from ${basePort} on: choose a lower --base-port`,
    );
  }
  const input = { ...options, cluster, binDir, basePort: basePort + place * stride };
  const plan = planCluster({ ...input, gateway: false });
  const prefix = isNumbered(cluster) ? cluster : "";
  const named = <Part extends { id: string }>(part: Part) => ({ ...part, id: nodeId(prefix + part.id) });
  return {
    ...plan,
    ...(shards.length > 1 && { shards: [...shards] }),
    nodes: plan.nodes.map(named),
    orchestrators: plan.orchestrators.slice(0, options.regions?.length ?? 1).map(named),
    gateways: place === 0 ? planCluster(input).gateways : [],
  };
}

/** Without `names`: s1, s2, … */
export type ShardsOptions = UpOptions & { readonly names?: readonly string[] };

/** Home comes first. */
export function planShards(options: ShardsOptions, binDir: string): ClusterFile[] {
  const { shards = 0, names = Array.from({ length: shards }, (_, at) => `s${at + 1}`) } = options;
  return names.map((name, at) => planShard(options, binDir, names, name, at));
}
