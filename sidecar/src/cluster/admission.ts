/** Who may join, under which name, and which nodes run an orchestrator. Pure. */

import { withRevoked } from "@quorate/common";
import type { ClusterRecord, RecordedNode } from "@quorate/config/cluster-record.ts";
import {
  type Invitation,
  type JoinRequest,
  type JoinSpec,
  keyOf,
  machineOf,
} from "@quorate/config/joining.ts";
import { withReplayDelay } from "@quorate/config/leadership.ts";
import { nodePrefixOf } from "@quorate/config/topology.ts";
import { nodeId } from "@quorate/consensus";
import { refuse, type Stored } from "./record-store.ts";

export const badToken =
  'the token is wrong, used, or older than an hour. Get another one with "quorate node add", or with ' +
  '"quorate node replace ID" if this machine takes the place of a node';

/** Shards have one authority, so a name must be unique among all their nodes. */
const idsOnShards = ({ topology }: ClusterRecord): string[] =>
  topology?.shards.flatMap(({ sidecars }) => sidecars.map(({ id }) => id)) ?? [];

export function withoutGateway({
  pooler: _any,
  poolerRead: _read,
  ...ports
}: JoinRequest["ports"]): RecordedNode["ports"] {
  return ports;
}

/** Only home's nodes run gateways. */
const portsIn = ({ topology, nodes }: ClusterRecord, { ports }: JoinRequest): RecordedNode["ports"] =>
  topology !== undefined && nodes.every((node) => node.ports.pooler === undefined)
    ? withoutGateway(ports)
    : ports;

/** Returns the prefix for the names of new nodes, which is that of a numbered shard, or a plain "n". */
function prefixIn({ topology, nodes }: ClusterRecord): string {
  const own = topology?.shards
    .slice(1)
    .find(({ name }) => nodes.some(({ id }) => id.startsWith(nodePrefixOf(name))));
  return own === undefined ? "n" : nodePrefixOf(own.name);
}

export function checkNodeName(record: ClusterRecord, { id }: JoinSpec): void {
  const { nodes, formerIds } = record;
  if (nodes.some((node) => node.id === id)) {
    throw refuse(`there is already a node ${id}: choose another name, or use "quorate node replace ${id}"`);
  }
  if (id !== undefined && formerIds.includes(id)) {
    throw refuse(`${id} was the name of a removed node: choose another name`);
  }
  if (id !== undefined && idsOnShards(record).includes(id)) {
    throw refuse(`another shard has a node ${id}: choose another name`);
  }
  const prefix = prefixIn(record);
  if (prefix !== "n" && id?.startsWith(prefix) === false) {
    throw refuse(`the names of this shard's nodes begin with ${prefix}: choose another name`);
  }
}

function newNode(
  record: ClusterRecord,
  wish: JoinSpec,
): Pick<RecordedNode, "id" | "zone" | "region" | "observer"> {
  checkNodeName(record, wish);
  const taken = new Set([...record.formerIds, ...record.nodes.map(({ id }) => id), ...idsOnShards(record)]);
  const prefix = prefixIn(record);
  let number = 1;
  while (taken.has(`${prefix}${number}`)) {
    number += 1;
  }
  const {
    id = nodeId(`${prefix}${number}`),
    zone = id,
    region = record.nodes[0]?.region ?? "local",
    observer,
  } = wish;
  return { id, zone, region, ...(observer === true && { observer }) };
}

function nodeFor(
  record: ClusterRecord,
  invitation: Invitation,
  request: JoinRequest,
  working: readonly string[],
): RecordedNode {
  const old = record.nodes.find(({ machine }) => machine === invitation.replaces);
  if (invitation.replaces !== undefined && old === undefined) {
    throw refuse("the token was made to replace a machine that is no longer part of the cluster");
  }
  if (old !== undefined && working.includes(old.id)) {
    throw refuse(
      `${old.id} is back on ${old.host}, and needs no replacement. To replace it anyway, switch it off first`,
    );
  }
  const wish = { ...request.wish, ...invitation.wish };
  const { leaving: _, ...place } = { leaving: undefined, ...(old ?? newNode(record, wish)) };
  for (const name of ["id", "zone", "region", "observer"] as const) {
    if (request.wish[name] !== undefined && request.wish[name] !== place[name]) {
      throw refuse(`the token is for a node with ${name} ${place[name] ?? false}: leave out --${name}`);
    }
  }
  return { ...place, host: request.host, ports: request.ports, machine: machineOf(request.claim) };
}

/** A machine whose join was interrupted keeps its place, so a new token must be for that place. */
function nodeAgain(
  known: RecordedNode,
  { replaces, usedBy, wish }: Invitation,
  request: JoinRequest,
): RecordedNode {
  const isForAnother =
    (replaces ?? known.machine) !== known.machine ||
    (["id", "zone", "region", "observer"] as const).some(
      (name) => (wish[name] ?? known[name]) !== known[name],
    );
  if (usedBy === undefined && isForAnother) {
    throw refuse(
      `this machine has already begun to join as ${known.id}, and the token is for another node: run "quorate node remove ${known.id}" first`,
    );
  }
  return { ...known, host: request.host, ports: request.ports };
}

/**
 * Admits a machine, or throws a refusal. The same machine may ask again, and gets the same answer. `working` names
 * the leader and the nodes that stream from it.
 */
export function admit(
  stored: Stored,
  request: JoinRequest,
  nowMs: number,
  working: readonly string[] = [],
): Stored {
  const { record, invitations } = stored;
  const machine = machineOf(request.claim);
  const invitation = invitations.find(
    ({ key, expiresAtMs, shard }) =>
      key === keyOf(request.token) && nowMs < expiresAtMs && shard === undefined,
  );
  const known = record.nodes.find((node) => node.machine === machine);
  if (invitation === undefined || (invitation.usedBy !== undefined && invitation.usedBy !== known?.machine)) {
    throw refuse(badToken);
  }
  const asked =
    known === undefined
      ? nodeFor(record, invitation, request, working)
      : nodeAgain(known, invitation, request);
  const node = { ...asked, ports: portsIn(record, request) };
  const others = record.nodes.filter(({ id }) => id !== node.id);
  const there = others.find(({ host, ports }) => host === node.host && ports.grpc === node.ports.grpc);
  if (there !== undefined) {
    throw refuse(
      `${node.host} is the address of ${there.id}. To replace that node, use "quorate node replace ${there.id}"`,
    );
  }
  const nodes = [...others, node].sort((a, b) => a.id.localeCompare(b.id, "en", { numeric: true }));
  const replaces =
    known === undefined && invitation.replaces !== undefined && request.hasGenerations === true;
  return {
    record: {
      ...(invitation.wish.delay ? withReplayDelay(record, node.id, invitation.wish.delay) : record),
      nodes,
      ...(replaces && { revokedCertificates: withRevoked(record.revokedCertificates, node.id) }),
    },
    invitations: invitations.map((each) => (each === invitation ? { ...each, usedBy: machine } : each)),
  };
}

export function markNode(
  record: ClusterRecord,
  id: string,
  as: "leaving" | "staying" | "gone",
): ClusterRecord {
  if (as === "gone") {
    const formerIds = [...new Set([...record.formerIds, id])];
    const revokedCertificates = withRevoked(record.revokedCertificates, id);
    return {
      ...withReplayDelay(record, id, 0),
      formerIds,
      revokedCertificates,
      nodes: record.nodes.filter((node) => node.id !== id),
    };
  }
  const marked = ({ leaving: _, ...node }: RecordedNode): RecordedNode =>
    as === "leaving" ? { ...node, leaving: true } : node;
  return { ...record, nodes: record.nodes.map((node) => (node.id === id ? marked(node) : node)) };
}

/**
 * Chooses the nodes that run an orchestrator: three in each region, spread over the zones. A larger region has more,
 * so that one is left as long as a majority is. `turn` counts those that come before a node in its zone.
 */
export function orchestrating(
  nodes: readonly RecordedNode[],
): { readonly id: string; readonly turn: number }[] {
  const voters = nodes.filter(({ observer }) => observer !== true);
  return [...Map.groupBy(voters, ({ region }) => region).values()].flatMap((near) =>
    near
      .map(({ id, zone }, at) => ({
        id,
        turn: near.slice(0, at).filter((each) => each.zone === zone).length,
      }))
      .sort((a, b) => a.turn - b.turn)
      .slice(0, Math.max(3, Math.ceil(near.length / 2))),
  );
}
