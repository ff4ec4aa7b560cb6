/** What an operation works on: a shard, the way to the other shards, and the provider of their nodes. */

import path from "node:path";
import { hostPort } from "@quorate/common";
import type { ClusterFile } from "@quorate/config/cluster-file.ts";
import type { ShardPlace } from "@quorate/config/shard-list.ts";
import type { ClientAccess } from "@quorate/proto";
import { cliErrors } from "../error-codes.ts";
import type { ClusterFiles, PostgresPrograms, Provider, StandaloneProcesses } from "./provider.ts";

/** This is enough to reach the nodes of a shard. A cluster without shards counts as one shard. */
export type Shard = {
  /** Present if the shard's files are on this machine. Otherwise `file` comes from a node or from a fleet's register. */
  readonly dir?: string;
  /** All shards, as the node that was asked lists them. */
  readonly places?: readonly ShardPlace[];
  /** The new cluster of a major upgrade. */
  readonly isTwin?: true;
  /** If that new cluster has shards, these are all of them, beginning with home. */
  readonly twins?: readonly Shard[];
  readonly file: ClusterFile;
};

/** A shard whose files are in a directory of this machine. */
export type LocalShard = Shard & { readonly dir: string };

/** Home, or the shard that the command names. shard-set.ts opens the others when they are needed. */
export type Deployment = Shard & { readonly provider: Provider };

export type ClusterNode = ClusterFile["nodes"][number];
export type ClusterOrchestrator = ClusterFile["orchestrators"][number];

export const filesOf = (deployment: Deployment): ClusterFiles => deployment.provider.files(deployment);
export const processesOf = (deployment: Deployment): StandaloneProcesses =>
  deployment.provider.processes(deployment);
export const programsOf = (deployment: Deployment): PostgresPrograms =>
  deployment.provider.programs(deployment);

/** Only deployment/ and providers/ ask this. An operation asks the provider for what it needs. */
export const isLocal = <Of extends Shard>(shard: Of): shard is Of & LocalShard => shard.dir !== undefined;

/** Throws unless the shard has a directory here. It is for code that only local clusters reach. */
export function asLocal<Of extends Shard>(shard: Of): Of & LocalShard {
  if (!isLocal(shard)) {
    throw cliErrors.error("refused", `${shard.file.cluster} has no directory on this machine`);
  }
  return shard;
}

/** Returns the credentials with which a command authenticates itself to this cluster's nodes. */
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

/** Returns the gateways' addresses as a URL lists them, or undefined if the cluster runs no gateway. */
export function clientAddresses({ file }: Shard): string | undefined {
  const ofNodes = file.nodes.flatMap(({ host, ports }) =>
    ports.pooler === undefined ? [] : hostPort(host, ports.pooler),
  );
  const own = file.gateways.map(({ host, ports }) => hostPort(host, ports.any));
  return (own.length > 0 ? own : ofNodes).join(",") || undefined;
}
