/** One look at every node of every shard, and at every gateway. What doesn't answer becomes a gap. */
import type { ServerReport } from "@quorate/proto/inspection.ts";
import { manage } from "@quorate/proto/management.ts";
import type { ClusterNode, Shard } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { listedShards, openShard } from "../deployment/shard-set.ts";
import { cliErrors } from "../error-codes.ts";
import { askGateways, type GatewayAnswers, reasonOf } from "./gateways.ts";
import type { Coverage, Gap } from "./live-types.ts";

const activityTimeoutMs = 6_000;

export type Server = ServerReport & {
  readonly shard: string | null;
  readonly node: string;
  /** Of its sidecar. */
  readonly address: string;
  /** How long before the gateways were asked it had answered. That is seconds if another node hangs. */
  readonly ageMs: number;
};

export type Snapshot = Coverage & {
  /** Null in a cluster without shards. */
  readonly home: string | null;
  readonly servers: readonly Server[];
  readonly gateways: GatewayAnswers["answers"];
};

export const placeName = ({ shard, node }: Pick<Server, "shard" | "node">): string =>
  shard === null || node.startsWith(shard) ? node : `${shard}/${node}`;

export const coverageOf = ({ gaps, suspended }: Coverage): Coverage => ({ gaps, suspended });

/** `cluster` may be any shard. */
export const homeOf = <Of extends Shard>(cluster: Of): Promise<Of> => {
  const name = cluster.file.shards?.[0] ?? cluster.file.cluster;
  return name === cluster.file.cluster ? Promise.resolve(cluster) : openShard(cluster, name);
};

async function ask(shard: Shard, node: ClusterNode) {
  const place = { shard: shard.file.shards === undefined ? null : shard.file.cluster, node: node.id };
  const reply = await manage(grpcAddress(node), "activity", {}, activityTimeoutMs).catch(
    (error: unknown) => ({
      server: null,
      problem: reasonOf(error),
      gateways: undefined,
    }),
  );
  return { ...reply, place, node, cluster: shard.file.cluster, atMs: performance.now() };
}

/**
 * The gateways are asked after the nodes. So they know every pooled connection that a node has shown, and a client that
 * has held one since before its transaction began is the one that runs it.
 */
export async function takeSnapshot(cluster: Shard, { withGateways = true } = {}): Promise<Snapshot> {
  const home = await homeOf(cluster);
  const shards = await listedShards(home);
  const replies = await Promise.all(
    shards.flatMap((shard) => shard.file.nodes.map((node) => ask(shard, node))),
  );
  const gaps = replies.flatMap(({ place, problem }): Gap[] =>
    problem === null ? [] : [{ kind: "node", name: placeName(place), reason: problem }],
  );
  if (replies.every(({ gateways }) => gateways === undefined)) {
    const reasons = gaps.map(({ name, reason }) => `\n  ${name}: ${reason}`).join("");
    throw cliErrors.error("node_unreachable", `no node could be asked. See "quorate status".${reasons}`);
  }
  const seen = replies.flatMap(({ cluster: name, node, gateways }) =>
    name === home.file.cluster && gateways !== undefined ? [{ node, gateways }] : [],
  );
  const askedAtMs = performance.now();
  const asked = withGateways ? await askGateways(home, ["SESSIONS"], seen) : { answers: [], gaps: [] };
  const servers = replies.flatMap(({ server, place, node, atMs }) =>
    server === null ? [] : [{ ...server, ...place, address: grpcAddress(node), ageMs: askedAtMs - atMs }],
  );
  return {
    home: home.file.shards === undefined ? null : home.file.cluster,
    servers,
    gateways: asked.answers,
    gaps: [...gaps, ...asked.gaps],
    suspended: servers.length === 0 && replies.some(({ problem }) => problem === null),
  };
}
