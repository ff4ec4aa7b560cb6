/** The cluster's nodes in the format of Prometheus's HTTP service discovery. Pure. */
import { hostPort } from "@quorate/common";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import type { ShardPlace } from "@quorate/config/shard-list.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";

type TargetGroup = { readonly targets: string[]; readonly labels: { readonly cluster: string } };

/**
 * Each shard gets its own label `cluster`, because otherwise the leader of one would hide that another has none. The
 * label begins with home's name, since other clusters have shards of the same names.
 */
export function scrapeTargets(
  { cluster, ports }: Pick<SidecarConfig, "cluster" | "ports">,
  { nodes, topology }: Pick<ClusterRecord, "nodes" | "topology">,
  others: readonly ShardPlace[],
): TargetGroup[] {
  const home = topology?.shards[0]?.name ?? cluster;
  const group = (shard: string, targets: string[]): TargetGroup => ({
    targets,
    labels: { cluster: shard === home ? home : `${home}-${shard}` },
  });
  // Only the port of gRPC is listed for other shards, but all machines have their ports in the same order.
  const distance = ports.http - ports.grpc;
  return [
    group(
      cluster,
      nodes.map((node) => hostPort(node.host, node.ports.http)),
    ),
    ...others.map(({ name, sidecars }) =>
      group(
        name,
        sidecars.map(({ host, grpcPort }) => hostPort(host, grpcPort + distance)),
      ),
    ),
  ];
}
