/**
 * The roster: all that the operator remembers of a cluster. It is a ConfigMap that outlives the Cluster, like the
 * volumes. Each decision is written there before any object follows it (docs/internals/decisions.md#0024-the-operator-keeps-a-roster).
 */
import type { RecordedNode } from "@quorate/config/cluster-record.ts";
import { isNumbered } from "@quorate/config/topology.ts";
import { nodeId } from "@quorate/consensus/types.ts";
import { machineOfPod } from "@quorate/control/providers/machines/provider.ts";
import { z } from "zod";
import { nodePorts, printOf } from "./names.ts";
import { type ClusterSpec, clusterSpecSchema } from "./spec.ts";

const nodeSchema = z.object({
  id: z.string().regex(/^(s\d+)?n\d+$/),
  /** From 1 to `nodes`; those of observers begin at 101, of delayed ones at 201. A node shares it only with its replacement. */
  seat: z.int(),
  observer: z.literal(true).optional(),
  /** The last one that came from a spec. "quorate node delay" may have set another one since. */
  delaySeconds: z.int().optional(),
  zone: z.string().optional(),
  region: z.string().optional(),
  className: z.string().optional(),
  /** The address of its Service. */
  host: z.string().optional(),
  /** Of a first node: a print of what its volume is prepared from. */
  origin: z.string().optional(),
  /** new: the cluster doesn't know it yet. gone: the cluster has let it go, so its volume is deleted. */
  stage: z.enum(["new", "member", "leaving", "gone"]),
});

/** A cluster without shards has one, with the cluster's name. That keeps its name when it gets others. */
const shardSchema = z.object({
  name: z.string().regex(/^[a-z][a-z\d-]*$/),
  /** Only in the first stage can an empty volume become a new database. No stage comes twice. */
  stage: z.enum(["founding", "founded", "joined", "gone"]),
  /** Names are never used again. */
  lastNumber: z.int(),
  /** New nodes that were given up as away, since all nodes last worked. */
  falseStarts: z.int().optional(),
  nodes: z.array(nodeSchema),
});

export const rosterSchema = z.object({
  /** The last one that was accepted. */
  spec: clusterSpecSchema,
  /** Of the bucket's keys. Nodes restart when it changes. */
  bucketPrint: z.string().optional(),
  /** The same for the second repository. */
  secondPrint: z.string().optional(),
  zones: z.array(z.string()),
  major: z.int(),
  lastShard: z.int(),
  /** The number of shards that automatic growth has asked for, for as long as the spec has fewer. */
  grownTo: z.int().optional(),
  shards: z.array(shardSchema),
  /** Gateways run only from when a commit gets all the copies that were asked for. */
  isOpen: z.boolean(),
  /** Settings that came from a spec. Others are left alone. */
  settingNames: z.array(z.string()),
  /** For each role and database, and for the backups' secret: a print of what was last put in place. */
  done: z.record(z.string(), z.string()),
});

export type Roster = z.infer<typeof rosterSchema>;
export type Shard = z.infer<typeof shardSchema>;
export type RosterNode = z.infer<typeof nodeSchema>;

export const hasPod = ({ stage }: RosterNode): boolean => stage === "member" || stage === "leaving";
export const runs = ({ stage }: Shard): boolean => stage === "founded" || stage === "joined";

export const shardCountOf = ({ spec, grownTo = 0 }: Roster): number => Math.max(spec.shards ?? 1, grownTo);

/** Its home began as a cluster without shards. */
export const hasGrown = ({ spec, shards: [home] }: Roster): boolean =>
  spec.shards !== undefined && home !== undefined && !isNumbered(home.name);

export function withShard(roster: Roster, { name }: Shard, change: Partial<Shard>): Roster {
  return {
    ...roster,
    shards: roster.shards.map((each) => (each.name === name ? { ...each, ...change } : each)),
  };
}

export function withNode(roster: Roster, id: string, change: Partial<RosterNode>): Roster {
  const changed = (node: RosterNode): RosterNode => (node.id === id ? { ...node, ...change } : node);
  return { ...roster, shards: roster.shards.map((shard) => ({ ...shard, nodes: shard.nodes.map(changed) })) };
}

export const withDone = (roster: Roster, what: string, print: string): Roster => ({
  ...roster,
  done: { ...roster.done, [what]: print },
});

export const withoutDone = (roster: Roster, ...what: string[]): Roster => ({
  ...roster,
  done: Object.fromEntries(Object.entries(roster.done).filter(([key]) => !what.includes(key))),
});

/** Of all that the secret NAME-backup depends on. */
export function backupPrint({ spec, bucketPrint, secondPrint, major, shards }: Roster): string {
  const joined = shards.filter(({ stage }) => stage === "joined").map(({ name }) => name);
  return printOf([spec.backup, bucketPrint, major, joined, ...(secondPrint ? [secondPrint] : [])]);
}

/** The regions take turns, so each gets its share of the nodes. Undefined: the spec names none. */
export function zonesIn({ zones, regions }: ClusterSpec): string[] | undefined {
  const placed = Object.values(regions ?? {}).flatMap((each) => each.map((zone, at) => ({ zone, at })));
  return regions === undefined ? zones : placed.sort((a, b) => a.at - b.at).map(({ zone }) => zone);
}

export const regionOf = ({ regions = {} }: ClusterSpec, zone = ""): string | undefined =>
  Object.keys(regions).find((name) => regions[name]?.includes(zone));

/** As the cluster's record has it. */
export function recorded({
  id,
  zone = id,
  region = "local",
  host = "",
  observer,
}: Pick<RosterNode, "id" | "zone" | "region" | "host" | "observer">): RecordedNode {
  return {
    id: nodeId(id),
    zone,
    region,
    host,
    ports: nodePorts,
    machine: machineOfPod(id),
    ...(observer && { observer }),
  };
}
