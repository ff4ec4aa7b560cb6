/**
 * How empty machines become a new shard. Home's leader makes all its tokens. The first machine that shows one founds the
 * shard, and takes the other tokens' keys along. Home sends the other machines there. Pure.
 */
import { withRevoked } from "@quorate/common";
import { backupOfShard } from "@quorate/config/cluster-backup.ts";
import { emptyRecord, type RecordedNode } from "@quorate/config/cluster-record.ts";
import {
  type Invitation,
  type JoinRequest,
  keyOf,
  machineOf,
  tokenLifeMs,
  type Welcome,
} from "@quorate/config/joining.ts";
import type { Shared } from "@quorate/config/machine-files.ts";
import { originIn, type ShardOrigin } from "@quorate/config/shard-origins.ts";
import { nodePrefixOf, type Topology, withNodes, withoutShard, withShard } from "@quorate/config/topology.ts";
import { nodeId } from "@quorate/consensus";
import { badToken, checkNodeName, withoutGateway } from "./admission.ts";
import { refuse, type Stored } from "./record-store.ts";

function topologyOf({ record }: Stored): Topology {
  if (record.topology === undefined) {
    throw refuse('this cluster is not ready for shards: run "quorate shard add"');
  }
  return record.topology;
}

/** Earlier tokens of that shard stay valid. */
export function inviteFounders(
  stored: Stored,
  shard: string,
  keys: readonly string[],
  nowMs: number,
): Stored {
  const before = topologyOf(stored);
  const entry = before.shards.find(({ name }) => name === shard);
  if (before.formerNames.includes(shard)) {
    throw refuse(`${shard} was the name of a removed shard: choose another name`);
  }
  if (entry !== undefined && entry.sidecars.length > 0) {
    throw refuse(`a machine has founded ${shard} meanwhile: run the command again`);
  }
  const fresh = keys.map((key) => ({ key, expiresAtMs: nowMs + tokenLifeMs, wish: {}, shard }));
  return {
    record: { ...stored.record, topology: entry === undefined ? withShard(before, shard) : before },
    invitations: [...stored.invitations.filter(({ expiresAtMs }) => expiresAtMs > nowMs), ...fresh],
  };
}

/**
 * Removes a shard's tokens, and revokes its nodes' certificates. A shard that is being restored stays listed, for
 * other machines.
 */
export function dropShard(stored: Stored, shard: string): Stored {
  const { record, invitations } = stored;
  const { topology } = record;
  const entry = topology?.shards.slice(1).find(({ name }) => name === shard);
  if (topology === undefined || entry === undefined) {
    return stored;
  }
  if (record.shards?.names.includes(shard) === true) {
    throw refuse(`${shard} is still a member`);
  }
  const revokedCertificates = withRevoked(record.revokedCertificates, ...entry.sidecars.map(({ id }) => id));
  const rest = record.restore?.shards.includes(shard)
    ? withNodes(topology, shard, [])
    : withoutShard(topology, shard);
  return {
    record: { ...record, revokedCertificates, topology: rest },
    invitations: invitations.filter((each) => each.shard !== shard),
  };
}

/** Where a machine with this token must ask instead, because another one has founded its shard. */
export function founderFor({ record }: Stored, { shard, usedBy }: Invitation) {
  const [first] = record.topology?.shards.find(({ name }) => name === shard)?.sidecars ?? [];
  // A machine's HTTP port directly follows its gRPC port.
  return first === undefined || usedBy !== undefined
    ? undefined
    : { host: first.host, port: first.grpcPort + 1 };
}

function founderOf(stored: Stored, shard: string, { wish, host, ports, claim }: JoinRequest): RecordedNode {
  const prefix = nodePrefixOf(shard);
  const { id = nodeId(`${prefix}1`), zone = id, region = stored.record.nodes[0]?.region ?? "local" } = wish;
  if (wish.observer === true) {
    throw refuse(`the first node of ${shard} can't be an observer: leave out --observer`);
  }
  if (!id.startsWith(prefix)) {
    throw refuse(`the names of this shard's nodes begin with ${prefix}: choose another --id`);
  }
  const others = topologyOf(stored).shards.filter(({ name }) => name !== shard);
  checkNodeName({ ...stored.record, topology: { ...topologyOf(stored), shards: others } }, { id });
  const there = others
    .flatMap(({ sidecars }) => sidecars)
    .find((each) => each.host === host && each.grpcPort === ports.grpc);
  if (there !== undefined) {
    throw refuse(`${host} is the address of ${there.id}: use another machine, or another --port`);
  }
  return { id, zone, region, host, ports: withoutGateway(ports), machine: machineOf(claim) };
}

export type Founding = { readonly stored: Stored; readonly shard: string; readonly node: RecordedNode };

/**
 * Admits the first machine of a shard, or throws a refusal. The same machine may ask again. Returns undefined if
 * another machine was quicker.
 */
export function admitFounder(stored: Stored, request: JoinRequest, nowMs: number): Founding | undefined {
  const machine = machineOf(request.claim);
  const invitation = stored.invitations.find(
    ({ key, expiresAtMs }) => key === keyOf(request.token) && nowMs < expiresAtMs,
  );
  if (invitation?.shard === undefined || (invitation.usedBy ?? machine) !== machine) {
    throw refuse(badToken);
  }
  const { shard } = invitation;
  if (request.canFound !== true) {
    throw refuse(`this machine's release can't found ${shard}: install the cluster's release`);
  }
  if (founderFor(stored, invitation) !== undefined) {
    return undefined;
  }
  const node = founderOf(stored, shard, request);
  const record = { ...stored.record, topology: withNodes(topologyOf(stored), shard, [node]) };
  const invitations = stored.invitations.map((each) =>
    each === invitation ? { ...each, usedBy: machine } : each,
  );
  return { stored: { record, invitations }, shard, node };
}

function originOf({ record: { restore } }: Stored, shard: string, home: Shared): ShardOrigin | undefined {
  if (restore?.shards.includes(shard) !== true) {
    return undefined;
  }
  const origin = originIn(restore, shard, home.secrets.replication ?? "");
  if (origin === undefined) {
    throw refuse(
      `the secrets have been rotated since home was restored, so the keys of the backups of ${shard} can't be read: restore home again`,
    );
  }
  return origin;
}

/**
 * `home` is what home's own machines get. The shard's backups go to the same repository, under a stanza of their own.
 */
export function founderWelcome({ stored, shard, node }: Founding, home: Shared, nowMs: number): Welcome {
  const { settings, topology, revokedCertificates, revokedLogins, gateway, names } = stored.record;
  const stanza = `${home.backup?.["stanza"] ?? home.cluster}-${shard}`;
  const recorded = stored.record.backup && backupOfShard(stored.record.backup, stanza);
  const backup = home.backup && { ...home.backup, stanza };
  const record = { ...emptyRecord, version: 1, settings, nodes: [node] };
  return {
    shared: { ...home, cluster: shard, backup },
    node,
    record: { ...record, topology, revokedCertificates, revokedLogins, gateway, names, backup: recorded },
    restores: originOf(stored, shard, home),
    founds: stored.invitations
      .filter((each) => each.shard === shard && each.usedBy === undefined && nowMs < each.expiresAtMs)
      .map(({ key }) => key),
  };
}
