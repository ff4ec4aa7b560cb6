/** Pure: the options of `quorate up --shards` become one cluster.json for each shard. */
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import { defaultSettings, type Settings } from "@quorate/config/postgres-settings.ts";
import { nodeId } from "@quorate/consensus/types.ts";
import { orchestratorErrors } from "@quorate/orchestrator/error-codes.ts";
import { defaultBasePort, defaultNodes, planCluster, shardStride, type UpOptions } from "../cluster/plan.ts";

/**
 * Home comes first, and has the only gateway. One orchestrator per shard is enough, because all nodes are on this
 * machine.
 */
export function planShards(options: UpOptions, binDir: string): ClusterFile[] {
  const { shards: count = 0, nodes = defaultNodes, basePort = defaultBasePort } = options;
  const shards = Array.from({ length: count }, (_, at) => `s${at + 1}`);
  const stride = shardStride(nodes);
  if (basePort + count * stride > 65_536) {
    throw orchestratorErrors.error(
      "bad_option",
      `${count} shards need ${count * stride} ports from ${basePort} on: choose a lower --base-port`,
    );
  }
  return shards.map((cluster, at) => {
    const input = { ...options, cluster, binDir, basePort: basePort + at * stride };
    const plan = planCluster({ ...input, gateway: false });
    const named = <Part extends { id: string }>(part: Part) => ({ ...part, id: nodeId(cluster + part.id) });
    return {
      ...plan,
      shards,
      nodes: plan.nodes.map(named),
      orchestrators: plan.orchestrators.slice(0, 1).map(named),
      gateways: at === 0 ? planCluster(input).gateways : [],
    };
  });
}

/** A prepared transaction may outlast its connection, and that connection's successor may prepare another one. */
export function shardSettings(given: Settings): Settings {
  const connections = Number(given["max_connections"] ?? defaultSettings["max_connections"]);
  return { max_prepared_transactions: 2 * connections, ...given };
}
