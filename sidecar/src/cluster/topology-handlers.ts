/** What a leader does for the rows of lib/proto/src/shard-operations.ts. */
import { isDeepStrictEqual } from "node:util";
import type { ClusterRecord } from "@quorate/config/cluster-record.ts";
import { keyOf, newToken } from "@quorate/config/joining.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { firstTopology, mergeTopologies, type Topology, withNodes } from "@quorate/config/topology.ts";
import type { NodeStatus } from "@quorate/proto";
import type { OperationHandlers } from "@quorate/proto/management.ts";
import { leadsWithQuorum } from "../roles.ts";
import { ofMachine } from "../trust/certificate-manager.ts";
import { type RecordStore, refuse } from "./record-store.ts";
import { dropShard, inviteFounders } from "./shard-founding.ts";

export type TopologyParts = {
  readonly config: SidecarConfig;
  readonly recordStore: RecordStore;
  readonly status: () => NodeStatus;
};

type Handlers = Pick<
  OperationHandlers,
  "beginTopology" | "putTopology" | "inviteShard" | "dropShard" | "putShards"
>;

/** Merges `other` into the record's, and notes this shard's present nodes. Writes only if that changes something. */
export async function takeTopology(
  { config, recordStore, status }: TopologyParts,
  other: Topology,
): Promise<Topology> {
  if (!leadsWithQuorum(status())) {
    throw refuse(`${config.node.id} doesn't lead`);
  }
  const wanted = ({ topology, nodes }: ClusterRecord): Topology => {
    if (topology === undefined || topology.shards[0]?.name !== other.shards[0]?.name) {
      throw refuse(`${config.cluster} is no shard of ${other.shards[0]?.name}`);
    }
    return withNodes(mergeTopologies(topology, other), config.cluster, nodes);
  };
  const before = await recordStore.refresh();
  if (isDeepStrictEqual(wanted(before), before.topology)) {
    return wanted(before);
  }
  const after = await recordStore.change((stored) => ({
    ...stored,
    record: { ...stored.record, topology: wanted(stored.record) },
  }));
  return wanted(after);
}

export function topologyHandlers(parts: TopologyParts): Handlers {
  const { config, recordStore } = parts;
  return {
    async beginTopology() {
      if (config.gateway === undefined) {
        throw refuse("shards need a gateway, but this cluster has no account for one");
      }
      return await recordStore.change(({ record, invitations }) => ({
        invitations,
        record: { ...record, topology: record.topology ?? firstTopology(config.cluster, record.nodes) },
      }));
    },
    putTopology: (other) => takeTopology(parts, other),
    async inviteShard({ name, count }) {
      ofMachine(config);
      const tokens = Array.from({ length: count }, newToken);
      await recordStore.change((stored) => inviteFounders(stored, name, tokens.map(keyOf), Date.now()));
      return tokens;
    },
    dropShard: ({ name }) => recordStore.change((stored) => dropShard(stored, name)).then(() => ({})),
    async putShards({ from, to }) {
      await recordStore.change(({ record, invitations }) => {
        if (!isDeepStrictEqual([record.shards?.names, record.shards?.adding], [from?.names, from?.adding])) {
          throw refuse(
            "somebody else has added or removed a shard meanwhile: try again",
            "concurrent_change",
          );
        }
        return {
          invitations,
          record: { ...record, restore: undefined, shards: { ...record.shards, ...to } },
        };
      });
      return {};
    },
  };
}
