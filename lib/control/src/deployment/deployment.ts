/** What an operation works on: a shard, the way to the other shards, and the provider of their nodes. */
import path from "node:path";
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import type { ShardPlace } from "@quorate/config/shard-list.ts";
import type { ClientAccess } from "@quorate/proto";
import { cliErrors } from "../error-codes.ts";
import type { ClusterFiles, Provider } from "./provider.ts";

/** Enough to ask its nodes. A cluster without shards is one shard. */
export type Shard = {
  /** Only if its files are on this machine. Otherwise `file` is what a node, or a fleet's register, has told. */
  readonly dir?: string;
  /** All shards, as the node that was asked lists them. */
  readonly places?: readonly ShardPlace[];
  /** The new cluster of a major upgrade. */
  readonly isTwin?: true;
  /** With shards: all of that cluster, home first. */
  readonly twins?: readonly Shard[];
  readonly file: ClusterFile;
};

/** Its files are in a directory of this machine. */
export type LocalShard = Shard & { readonly dir: string };

/** Home, or the shard that the command names. shard-set.ts opens the others when they are needed. */
export type Deployment = Shard & { readonly provider: Provider };

export type ClusterNode = ClusterFile["nodes"][number];
export type ClusterOrchestrator = ClusterFile["orchestrators"][number];

export const filesOf = (deployment: Deployment): ClusterFiles | undefined =>
  deployment.provider.files?.(deployment);

export const isLocal = <Of extends Shard>(shard: Of): shard is Of & LocalShard => shard.dir !== undefined;

/** For code that only local clusters reach. */
export function asLocal<Of extends Shard>(shard: Of): Of & LocalShard {
  if (!isLocal(shard)) {
    throw cliErrors.error("refused", `${shard.file.cluster} has no directory on this machine`);
  }
  return shard;
}

/** What the CLI shows to the parts of this cluster. */
export function accessOf({ dir = "", file: { cluster, tls, tokenFile } }: Shard): ClientAccess {
  const at = (name: string): string => path.resolve(dir, name);
  return {
    cluster,
    tls: tls === undefined ? undefined : { ca: at(tls.ca), cert: at(tls.cert), key: at(tls.key) },
    tokenFile: tokenFile === undefined ? undefined : at(tokenFile),
  };
}

export function findNode({ file }: Pick<Shard, "file">, id: string): ClusterNode {
  const node = file.nodes.find((candidate) => candidate.id === id);
  if (node === undefined) {
    const known = file.nodes.map((candidate) => candidate.id).join(", ");
    throw cliErrors.error("unknown_node", `there is no node "${id}": the nodes are ${known}`);
  }
  return node;
}
