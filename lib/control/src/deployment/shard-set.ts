/**
 * The shards of a cluster, in a directory or on machines. Machines list where shards are, and home's record says which
 * of them are members. In a directory whose nodes share their files, all are.
 */
import { existsSync } from "node:fs";
import type { JoinedShards } from "@quorate/config/cluster-record.ts";
import { sidecarAddress } from "@quorate/config/shard-list.ts";
import { useClientAccess } from "@quorate/proto";
import { type Description, manage } from "@quorate/proto/management.ts";
import { cliErrors } from "../error-codes.ts";
import { homeDirOf, openCluster, paths, shardDir, shardsOf } from "../providers/local/files.ts";
import { isLocal, type Shard } from "./deployment.ts";
import { askLeader } from "./observe.ts";

export const describeTimeoutMs = 10_000;

export function describedCluster(
  { cluster, app, record, shards }: Description,
  tls: Shard["file"]["tls"],
): Shard {
  const nodes = record.nodes.map(({ machine: _, ...node }) => node);
  const local = { host: "", binDir: "", policy: "", orchestrators: [], gateways: [] };
  const names = shards && { shards: shards.map(({ name }) => name) };
  return {
    ...(shards && { places: shards }),
    file: {
      version: 1,
      cluster,
      joined: true,
      tls,
      nodes,
      app: { ...app, passwordFile: "" },
      ...local,
      ...names,
    },
  };
}

export const notListed = (by: string, shard: string): Error =>
  cliErrors.error(
    "wrong_shard",
    `${by} doesn't list the shard ${shard}: try again. If the nodes have a shardsFile, first add it to each`,
  );

/**
 * Reads a shard's current state without asking other shards. If none of its nodes answers, the result has only their
 * listed addresses.
 */
export async function openShard<Of extends Shard>(known: Of, name: string): Promise<Of> {
  // What all shards have in common stays, like the provider.
  return { ...known, ...(await findShard(known, name)) };
}

async function findShard(cluster: Shard, name: string): Promise<Shard> {
  const { places, file, twins } = cluster;
  if (twins !== undefined) {
    return twins.find((each) => each.file.cluster === name) ?? Promise.reject(notListed(file.cluster, name));
  }
  if (isLocal(cluster)) {
    return openCluster(shardDir(homeDirOf(cluster), file.shards ?? [file.cluster], name));
  }
  if (places === undefined && name === file.cluster) {
    return cluster;
  }
  const sidecars = places?.find((each) => each.name === name)?.sidecars;
  if (sidecars === undefined) {
    throw notListed(file.cluster, name);
  }
  const addresses = sidecars.map(sidecarAddress);
  useClientAccess({ tls: file.tls, cluster: name }, addresses);
  const asked = addresses.map((address) => manage(address, "describe", {}, describeTimeoutMs));
  const described = await Promise.any(asked).catch(() => undefined);
  if (described !== undefined) {
    return describedCluster(
      { ...described, shards: described.shards?.length ? described.shards : [...(places ?? [])] },
      file.tls,
    );
  }
  const nodes = sidecars.map(({ id, host, grpcPort: grpc }) => ({
    id,
    host,
    zone: "?",
    region: "?",
    ports: { postgres: 0, grpc, http: 0 },
  }));
  return { ...cluster, file: { ...file, cluster: name, nodes } };
}

export const openShards = <Of extends Shard>(home: Of, names: readonly string[]): Promise<Of[]> =>
  Promise.all(names.map((name) => (name === home.file.cluster ? home : openShard(home, name))));

/** Home first. Also those that are no members, so it needs no leader. A cluster without shards is the only one. */
export const listedShards = <Of extends Shard>(home: Of): Promise<Of[]> =>
  openShards(home, home.file.shards ?? [home.file.cluster]);

/** Returns the current members, or undefined if there are no shards or none has joined yet. */
export async function joinedShards(home: Shard): Promise<JoinedShards | undefined> {
  if (home.file.shards === undefined) {
    return undefined;
  }
  if (home.twins !== undefined) {
    return { names: home.twins.map(({ file }) => file.cluster), adding: [] };
  }
  if (!isLocal(home) || home.file.joined === true) {
    return (await askLeader(home, "record", {})).shards;
  }
  const all = shardsOf(openCluster(home.dir));
  const names = (shards: Shard[]) => shards.map(({ file }) => file.cluster);
  return { names: names(all), adding: names(all.filter(({ dir }) => existsSync(paths.adding(dir)))) };
}

/** The members, home first. Before any has joined, all that are listed. */
export async function coveredShards<Of extends Shard>(home: Of): Promise<Of[]> {
  const joined = await joinedShards(home);
  return joined === undefined ? listedShards(home) : openShards(home, joined.names);
}

export async function needJoined(home: Shard): Promise<JoinedShards> {
  const joined = await joinedShards(home);
  if (joined === undefined) {
    throw cliErrors.error("refused", 'the shards have not joined yet: run "quorate shard join" first');
  }
  return joined;
}

/** Home first. */
export const memberShards = async <Of extends Shard>(home: Of): Promise<Of[]> =>
  openShards(home, (await needJoined(home)).names);

/** For what must be the same on all shards. A cluster without shards is the only one. */
export const everyShard = async <Of extends Shard>(home: Of): Promise<Of[]> =>
  home.file.shards === undefined ? [home] : memberShards(home);

/** Home must come first. Shards on machines share its certificate authority, but those in a directory may have their own. */
export const withHomeAuthority = (shards: readonly Shard[]): Shard[] =>
  shards.filter((shard, at) => at === 0 || !isLocal(shard));
