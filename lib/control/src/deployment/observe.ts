/** Asks every sidecar of the cluster once, all at the same time. */

import { AsyncLocalStorage } from "node:async_hooks";
import { type Condition, conditionOf, fullDirectory, hostPort, messageOf } from "@quorate/common";
import { type NodeStatus, RpcError } from "@quorate/proto";
import { askStatus } from "@quorate/proto/kept-clients.ts";
import {
  type Description,
  manage,
  type Operation,
  type ReplyOf,
  type RequestOf,
} from "@quorate/proto/management.ts";
import { cliErrors } from "../error-codes.ts";
import { paths } from "../providers/local/files.ts";
import { accepts } from "../providers/local/gateway-ports.ts";
import { isLeaderUnknown } from "../status/advice.ts";
import { minAheadMs, type NodeClock } from "../status/clocks.ts";
import { type ClusterPicture, pictureOf, type Sighting } from "../status/cluster-status.ts";
import type { Sidecars } from "./cohort-session.ts";
import { type ClusterNode, findNode, isLocal, type Shard } from "./deployment.ts";

export { accepts };

const askTimeoutMs = 3_000;
const slowTries = 4;

export function grpcAddress(node: Pick<ClusterNode, "host" | "ports">): string {
  return hostPort(node.host, node.ports.grpc);
}

export function sightingOf(node: ClusterNode, status: NodeStatus | undefined, problem?: string): Sighting {
  const { id, zone, host, ports } = node;
  return {
    id,
    zone,
    host,
    port: ports.postgres,
    ...(ports.pooler === undefined ? {} : { poolerPort: ports.pooler }),
    status,
    ...(problem === undefined ? {} : { problem }),
  };
}

async function ask({ dir }: Shard, node: ClusterNode): Promise<Sighting> {
  try {
    return sightingOf(node, await askStatus(grpcAddress(node), askTimeoutMs));
  } catch (error) {
    const reason = error instanceof RpcError ? error.reason : messageOf(error);
    const condition = conditionOf(error);
    const sighting = {
      ...sightingOf(node, undefined, `its sidecar doesn't answer: ${reason}`),
      ...(condition && { condition }),
    };
    return dir === undefined
      ? sighting
      : { ...sighting, diskFull: await fullDirectory([paths.node(dir, node.id)]).catch(() => null) };
  }
}

export async function takeSightings(cluster: Shard): Promise<Sighting[]> {
  return Promise.all(cluster.file.nodes.map((node) => ask(cluster, node)));
}

export const pictureFrom = (cluster: Shard, sightings: readonly Sighting[]): ClusterPicture =>
  pictureOf(cluster.file.cluster, sightings, isLocal(cluster) ? undefined : true);

export async function takePicture(cluster: Shard): Promise<ClusterPicture> {
  return pictureFrom(cluster, await takeSightings(cluster));
}

/** True if every sidecar refuses the connection or the token, so that asking again would change nothing. */
export function isDown({ nodes }: ClusterPicture): boolean {
  return nodes.every(
    ({ condition }) =>
      condition === "unreachable" || condition === "connect_failed" || condition === "wrong_token",
  );
}

/** The kernel accepts connections for a process that hangs. A machine that is off or cut off accepts none. */
async function withHang(cluster: Shard, sighting: Sighting): Promise<Sighting> {
  if (sighting.condition !== "timed_out") {
    return sighting;
  }
  const { host, ports } = findNode(cluster, sighting.id);
  return (await accepts(host, ports.grpc)) ? { ...sighting, sidecarHangs: true } : sighting;
}

/** Collects the status that a person sees. A slow leader may still be working, so it gets a second chance to answer. */
export async function takePatientPicture(cluster: Shard): Promise<ClusterPicture> {
  const look = (): Promise<Sighting[]> =>
    Promise.all(cluster.file.nodes.map(async (node) => withHang(cluster, await ask(cluster, node))));
  const sightings = await look();
  const first = pictureFrom(cluster, sightings);
  if (first.leader === null) {
    return isLeaderUnknown(first) && !isDown(first) ? pictureFrom(cluster, await look()) : first;
  }
  if (sightings.every(({ status }) => status !== undefined)) {
    return first;
  }
  // The leader speaks for the silent nodes, and its answer has aged while we waited for them.
  const again = await ask(cluster, findNode(cluster, first.leader));
  return pictureFrom(
    cluster,
    sightings.map((each) => (each.id === again.id ? again : each)),
  );
}

/** The leader has answered, or most nodes have and none of them hears one. */
export function isLeaderKnown(statuses: readonly NodeStatus[], nodeCount: number): boolean {
  const hearsOne = ({ receiver }: NodeStatus): boolean =>
    receiver?.state === "streaming" && receiver.lastMessageAgeMs < askTimeoutMs;
  return (
    statuses.some(({ state }) => state === "leader") ||
    (statuses.length > nodeCount / 2 && !statuses.some(hearsOne))
  );
}

export const sidecarsOf = (cluster: Shard): Sidecars => ({
  addresses: cluster.file.nodes.map(grpcAddress),
  suffice: (statuses) => isLeaderKnown(statuses, cluster.file.nodes.length),
  noneAnswers: () => notRunning(cluster),
});

/** The picture of a cluster of which at least one sidecar answers. */
export async function takeLivePicture(cluster: Shard): Promise<ClusterPicture> {
  const answers = ({ nodes }: ClusterPicture): boolean => nodes.some(({ problem }) => problem === null);
  let picture = await takePicture(cluster);
  // Slow is not the same as down.
  for (let more = 0; more < slowTries && !answers(picture) && !isDown(picture); more++) {
    picture = await takePicture(cluster);
  }
  if (!answers(picture)) {
    const strange = picture.nodes.find(({ condition }) => condition === "wrong_token");
    if (strange !== undefined) {
      throw cliErrors.error("refused", `${strange.id}: ${strange.problem}: check tokenFile in cluster.json`);
    }
    throw whyNoneAnswers(
      cluster,
      picture.nodes.map(({ condition }) => condition),
    );
  }
  return picture;
}

export async function answers(cluster: Shard, id: string): Promise<boolean> {
  return (await takeLivePicture(cluster)).nodes.some((node) => node.id === id && node.problem === null);
}

export const needsWake = ({ leader, nodes }: ClusterPicture): boolean =>
  leader === null && nodes.some(({ role }) => role === "suspended" || role === "waking");

const letsSleep = new AsyncLocalStorage<true>();

/** For background work, which a suspension may overtake at any step. It then finds no leader. */
export const withoutWaking = <T>(work: () => T): T => letsSleep.run(true, work);

/** A suspended cluster is woken first, except inside `withoutWaking`. */
export async function takeAwakePicture(cluster: Shard): Promise<ClusterPicture> {
  const picture = await takeLivePicture(cluster);
  if (!needsWake(picture) || letsSleep.getStore()) {
    return picture;
  }
  const { withCohortSession } = await import("./cohort-session.ts");
  return withCohortSession(sidecarsOf(cluster), () => takeLivePicture(cluster), "awake");
}

export async function leaderNode(cluster: Shard): Promise<ClusterNode> {
  const isOnlySlow = ({ leader, nodes }: ClusterPicture): boolean =>
    leader === null && nodes.some(({ hearsLeader }) => hearsLeader);
  let picture = await takeAwakePicture(cluster);
  for (let more = 0; more < slowTries && isOnlySlow(picture); more++) {
    picture = await takeLivePicture(cluster);
  }
  if (picture.leader === null) {
    throw cliErrors.error(
      "no_leader",
      `no node leads ${cluster.file.shards === undefined ? "the cluster" : cluster.file.cluster} at the moment: see "quorate status", and "quorate logs" for the reason`,
    );
  }
  return findNode(cluster, picture.leader);
}

export function notRunning({ dir, file }: Shard): Error {
  const none = file.shards === undefined ? "no node" : `no node of ${file.cluster}`;
  return dir === undefined
    ? cliErrors.error("node_unreachable", `${none} answers at its own address: see "quorate status"`)
    : cliErrors.error("not_running", `the cluster in ${dir} is not running: start it with "quorate up"`);
}

/** A node that is only late does run, so "quorate up" wouldn't help. `conditions`: why the calls have failed. */
export function whyNoneAnswers(cluster: Shard, conditions: readonly (Condition | undefined)[]): Error {
  return cluster.dir !== undefined && conditions.includes("timed_out")
    ? cliErrors.error("node_unreachable", `no node in ${cluster.dir} answers in time: see "quorate status"`)
    : notRunning(cluster);
}

/** Returns the first one that answers. */
export function anyNode(cluster: Shard): Promise<ClusterNode> {
  const asked = cluster.file.nodes.map((node) =>
    manage(grpcAddress(node), "describe", {}, slowTries * askTimeoutMs).then(() => node),
  );
  return Promise.any(asked).catch(({ errors }: AggregateError) =>
    Promise.reject(whyNoneAnswers(cluster, errors.map(conditionOf))),
  );
}

export async function askLeader<Name extends Operation>(
  cluster: Shard,
  operation: Name,
  request: RequestOf<Name>,
): Promise<ReplyOf<Name>> {
  return manage(grpcAddress(await leaderNode(cluster)), operation, request);
}

async function describe(node: ClusterNode, timeoutMs: number): Promise<Description & NodeClock> {
  const askedMs = Date.now();
  const reply = await manage(grpcAddress(node), "describe", { recheck: true }, timeoutMs);
  return { ...reply, clockAheadMs: minAheadMs(reply.clockMs, askedMs, Date.now()) };
}

/** Returns the descriptions of the nodes that answer, and leaves out the others. */
export async function describeAll({ file }: Shard): Promise<(Description & NodeClock)[]> {
  return (await Promise.all(file.nodes.map((node) => describe(node, askTimeoutMs).catch(() => [])))).flat();
}

type Surveyed = {
  readonly picture: ClusterPicture;
  readonly described: (Description & NodeClock)[];
  /** Warnings about what couldn't be found out. */
  readonly gaps: string[];
};

/** What `status` shows. Only the leader knows of some problems, so a busy one gets more time to describe itself. */
export async function surveyShard(cluster: Shard): Promise<Surveyed> {
  const [picture, described] = await Promise.all([takePatientPicture(cluster), describeAll(cluster)]);
  const { leader } = picture;
  const gaps: string[] = [];
  if (leader !== null && !described.some(({ node }) => node === leader)) {
    try {
      described.push(await describe(findNode(cluster, leader), 3 * askTimeoutMs));
    } catch (error) {
      if (error instanceof RpcError && error.failure === "timeout") {
        gaps.push(
          `INCOMPLETE: the leader ${leader} is too slow to report its warnings, jobs and automatic growth. Check the load of its machine.`,
        );
      }
    }
  }
  return { picture, described, gaps };
}
