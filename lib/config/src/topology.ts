/**
 * The topology in a cluster's record: which shards there are, and where their sidecars are. Home decides the list, and
 * each shard its own entry. Every part has a version, so copies can be merged in any order. Pure.
 */
import { isDeepStrictEqual } from "node:util";
import { z } from "zod";
import { labelSchema, nodeIdSchema, portSchema } from "./config-file.ts";

export const shardSidecarSchema = z.object({
  id: nodeIdSchema,
  host: z.string().min(1),
  grpcPort: portSchema,
});

const entrySchema = z.looseObject({
  name: labelSchema,
  version: z.int().min(0),
  /** Empty until a machine has founded the shard. */
  sidecars: z.array(shardSidecarSchema),
});

export const topologySchema = z.looseObject({
  /** Of the list. */
  version: z.int().min(0),
  /** Home comes first. */
  shards: z.array(entrySchema).min(1),
  /** Of removed shards. Their backups and machines may still exist, so no new shard gets one of them. */
  formerNames: z.array(labelSchema),
});

export type Topology = z.infer<typeof topologySchema>;

/** What home's sidecars tell gateways. `home`: its own nodes, if the record has them. */
export const announcementSchema = z.object({
  home: z.array(shardSidecarSchema),
  others: z.array(z.object({ name: labelSchema, sidecars: z.array(shardSidecarSchema) })),
});
export type Announcement = z.infer<typeof announcementSchema>;

type Entry = z.infer<typeof entrySchema>;
type Node = Pick<Entry["sidecars"][number], "id" | "host"> & { readonly ports: { readonly grpc: number } };

/** s1, s2 and so on. The home of a cluster that began without shards keeps that cluster's name. */
export const isNumbered = (shard: string): boolean => /^s[1-9]\d{0,5}$/.test(shard);

/** What the names of a shard's nodes begin with. They must differ between shards, because certificates carry them. */
export const nodePrefixOf = (shard: string): string => (isNumbered(shard) ? `${shard}n` : "n");

export function nextShardName(isTaken: (name: string) => boolean): string {
  let number = 2;
  while (isTaken(`s${number}`)) {
    number += 1;
  }
  return `s${number}`;
}

/** The same object if nothing changes. */
export function withNodes(topology: Topology, shard: string, nodes: readonly Node[]): Topology {
  const sidecars = nodes.map(({ id, host, ports }) => ({ id, host, grpcPort: ports.grpc }));
  const before = topology.shards.find(({ name }) => name === shard);
  if (before === undefined || isDeepStrictEqual(before.sidecars, sidecars)) {
    return topology;
  }
  const entry = { ...before, version: before.version + 1, sidecars };
  return { ...topology, shards: topology.shards.map((each) => (each === before ? entry : each)) };
}

/** Of a cluster that is its own only shard. */
export const firstTopology = (home: string, nodes: readonly Node[]): Topology =>
  withNodes({ version: 1, shards: [{ name: home, version: 0, sidecars: [] }], formerNames: [] }, home, nodes);

export const withShard = (topology: Topology, name: string): Topology => ({
  ...topology,
  version: topology.version + 1,
  shards: [...topology.shards, { name, version: 0, sidecars: [] }],
});

export const withoutShard = (topology: Topology, name: string): Topology => ({
  ...topology,
  version: topology.version + 1,
  shards: topology.shards.filter((each) => each.name !== name),
  formerNames: [...topology.formerNames, name],
});

/** After a recovery that has lost commits, one version may have two contents. All then choose the same one. */
function newer<Part extends { version: number }>(own: Part, other: Part, text: (part: Part) => string): Part {
  return other.version > own.version || (other.version === own.version && text(other) > text(own))
    ? other
    : own;
}

const listText = ({ shards }: Topology): string => shards.map(({ name }) => name).join();
const entryText = ({ sidecars }: Entry): string =>
  sidecars.map(({ id, host, grpcPort }) => `${id} ${host} ${grpcPort}`).join();

export function mergeTopologies(own: Topology, other: Topology): Topology {
  const list = newer(own, other, listText);
  const rest = list === own ? other : own;
  const shards = list.shards.map((entry) =>
    newer(entry, rest.shards.find(({ name }) => name === entry.name) ?? entry, entryText),
  );
  return { ...list, shards };
}

export const maxShards = 64;
