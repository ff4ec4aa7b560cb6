/** During a major upgrade each node has a twin: a node of the new cluster, on the same machine (docs/internals/decisions.md#0022-a-twin-beside-each-node). */
import path from "node:path";
import { z } from "zod";
import { clusterRecordSchema } from "./cluster-record.ts";
import { nodePaths } from "./node-paths.ts";
import type { SidecarConfig } from "./sidecar-config.ts";

const ofShard = {
  /** Its twin makes the first data. */
  founder: z.string(),
  /** The old cluster's, with all nodes. */
  record: clusterRecordSchema,
  /** For the twins' orchestrators. */
  policies: z.array(z.string()),
};

/** The same on all nodes of a shard. */
export const twinPlanSchema = z.object({
  /** Of this attempt, like "pg18-20261227T040000". */
  id: z.string().regex(/^[\w-]+$/),
  major: z.int(),
  /** From a node's ports to its twin's. */
  portOffset: z.int(),
  ...ofShard,
  /** The same for all shards, home first. So any node can tell of the whole upgrade. */
  shards: z.array(z.object({ name: z.string(), ...ofShard })).optional(),
  /** Of the role with which the new cluster reaches the old one. */
  password: z.string(),
});

export const twinStageSchema = z.union([
  /** The gateway belongs to the old cluster. */
  z.object({ name: z.literal("beside") }),
  /** It belongs to the new one, which has this identifier. "retired": the old node has stopped for good. */
  z.object({
    name: z.enum(["in front", "retired"]),
    systemIdentifier: z.string(),
    /** For home's gateways: those of the other new shards. */
    shards: z.record(z.string(), z.string()).optional(),
  }),
  /** The twin's files become the node's. */
  z.object({ name: z.enum(["moving", "moved"]) }),
]);

export const twinStateSchema = z.object({ plan: twinPlanSchema, binDir: z.string(), stage: twinStageSchema });

export type TwinPlan = z.infer<typeof twinPlanSchema>;
export type TwinStage = z.infer<typeof twinStageSchema>;
export type TwinState = z.infer<typeof twinStateSchema>;

/** Pure. Before "retired" there is a way back. */
export function mayFollow(now: TwinStage["name"], next: TwinStage["name"]): boolean {
  const allowed = {
    beside: ["in front"],
    "in front": ["beside", "retired"],
    retired: ["moving"],
    moving: [],
    moved: [],
  };
  return [now, ...allowed[now]].includes(next);
}

export const twinDir = (nodeDir: string): string => path.join(nodeDir, "twin");

/** It has the secrets and certificates, also of a twin. */
export const nodeDirOf = ({ dir, isTwin }: Pick<SidecarConfig, "dir" | "isTwin">): string =>
  isTwin === true ? path.dirname(dir) : dir;

type Places = NonNullable<SidecarConfig["shards"]>;

/**
 * Pure. Where the shards of the new cluster are. Until the old cluster has stopped, it has the usual addresses. After that
 * a node may be at either. `configured`: has the sockets of a local cluster.
 */
export function twinPlaces({ plan, stage }: TwinState, configured: Places = []): Places | undefined {
  const mayHaveMoved = stage.name !== "beside" && stage.name !== "in front";
  return plan.shards?.map(({ name, record }) => ({
    name,
    sidecars: record.nodes.flatMap(({ id, host, ports }) => {
      const postgres = configured
        .find((each) => each.name === name)
        ?.sidecars.find((each) => each.id === id)?.postgres;
      const ofTwin = postgres && {
        socketDirectory: nodePaths(twinDir(path.dirname(postgres.socketDirectory))).run,
        port: postgres.port + plan.portOffset,
      };
      return [
        { id, host, grpcPort: ports.grpc + plan.portOffset, ...(ofTwin && { postgres: ofTwin }) },
        ...(mayHaveMoved ? [{ id, host, grpcPort: ports.grpc, ...(postgres && { postgres }) }] : []),
      ];
    }),
  }));
}

/** A twin has no gateway. */
export function twinOf<Node extends Pick<SidecarConfig, "ports">>(
  node: Node,
  { portOffset: by }: TwinPlan,
): Node {
  const { postgres, grpc, http } = node.ports;
  return { ...node, ports: { postgres: postgres + by, grpc: grpc + by, http: http + by } };
}

/** Backups of the new cluster stand beside those of the old one. */
export const stanzaOf = (cluster: string, { id }: TwinPlan): string => `${cluster.slice(0, 40)}-${id}`;

/** Pure. It has the node's secrets and certificates, and always orchestrates like a machine. */
export function twinConfig(config: SidecarConfig, { plan, binDir }: Omit<TwinState, "stage">): SidecarConfig {
  const { backup, orchestrator, node } = config;
  const tls = backup?.tls && { tls: { ...backup.tls, port: backup.tls.port + plan.portOffset } };
  return {
    ...twinOf(config, plan),
    isTwin: true,
    dir: twinDir(config.dir),
    machine: config.machine ?? { id: node.id, names: [] },
    orchestrator: { ...orchestrator, policies: orchestrator?.policies ?? plan.policies },
    postgres: { ...config.postgres, binDir },
    onTerminate: "stop",
    ...(backup && { backup: { ...backup, ...tls, stanza: stanzaOf(config.cluster, plan) } }),
  };
}

/** A superuser that may log in over the network, for as long as the upgrade lasts. */
export const upgradeRole = "quorate_upgrade";
