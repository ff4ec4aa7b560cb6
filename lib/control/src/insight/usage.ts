/** Fetches what home's sidecars have collected from the gateways. It asks no PostgreSQL, and wakes no cluster. */
import { conditionOf, formatDuration } from "@quorate/common";
import { RpcError } from "@quorate/proto";
import { gatewayAnswerMs } from "@quorate/proto/gateway-questions.ts";
import { manage } from "@quorate/proto/management.ts";
import {
  addRunning,
  type NodeUsage,
  type RunningUsage,
  type Usage,
  unpackUsage,
} from "@quorate/proto/query-usage.ts";
import type { ClusterNode, Shard } from "../deployment/deployment.ts";
import { grpcAddress, whyNoneAnswers } from "../deployment/observe.ts";
import { gatewaysOf, reasonOf } from "./gateways.ts";
import type { Coverage, Gap } from "./live-types.ts";

export type Slice = { readonly fromAgeMs: number; readonly toAgeMs: number; readonly usage: Usage };

export type ClusterUsage = Coverage & {
  readonly gateways: readonly string[];
  /** Of the sidecar that has run longest. */
  readonly upMs: number;
  /** The oldest comes first. */
  readonly slices: readonly Slice[];
  readonly running: readonly RunningUsage[];
};

type Answer = NodeUsage & { readonly node: ClusterNode; readonly suspended: boolean; readonly atMs: number };

/** The nodes of a new cluster start within this time of each other. */
const startsWithinMs = 60_000;

async function ask(node: ClusterNode, also: string[]): Promise<Answer> {
  const reply = await manage(grpcAddress(node), "usage", { also }, gatewayAnswerMs + 2_000);
  return { ...reply, node, atMs: performance.now() };
}

/** `periodMs`: a sidecar that has lost figures of this last time is named among the gaps. */
export async function fetchUsage(home: Shard, periodMs: number): Promise<ClusterUsage> {
  const { nodes } = home.file;
  const settled = await Promise.allSettled(nodes.map((node) => ask(node, [])));
  const first = settled.flatMap((each) => (each.status === "fulfilled" ? each.value : []));
  const errors = settled.flatMap((each, at) =>
    each.status === "rejected" ? { name: (nodes[at] as ClusterNode).id, error: each.reason } : [],
  );
  const conditions = errors.map(({ error }) => conditionOf(error));
  if (first.length === 0) {
    const refusal = errors.find(({ error }) => !(error instanceof RpcError));
    throw refusal?.error ?? whyNoneAnswers(home, conditions);
  }
  const suspended = first.length > 0 && first.every((each) => each.suspended);
  const { gateways, gaps: absent } = gatewaysOf(home, first);
  // Nobody has asked a standalone gateway if no node leads, or a node's own one if that node hangs.
  const wasAsked = new Set(first.flatMap(({ asked }) => asked.map(({ name }) => name)));
  const answers = await Promise.all(
    first.map((answer) => {
      const also = gateways.filter(
        ({ name, through }) => !wasAsked.has(name) && through === grpcAddress(answer.node),
      );
      const names = also.map(({ name }) => name);
      return names.length === 0 ? answer : ask(answer.node, names).catch(() => answer);
    }),
  );
  const asked = new Map(answers.flatMap(({ asked }) => asked.map((each) => [each.name, each] as const)));
  const upMs = Math.max(0, ...answers.map((each) => each.upMs));
  const restarted = answers.filter((each) => each.upMs < Math.min(periodMs, upMs - startsWithinMs));
  const hasReported = ({ name }: { readonly name: string }): boolean => asked.get(name)?.problem === null;
  const gaps: Gap[] = [
    ...errors.map(({ name, error }) => ({ kind: "node" as const, name, reason: reasonOf(error) })),
    ...restarted.map(({ node, upMs }) => ({
      kind: "node" as const,
      name: node.id,
      reason: `its sidecar started ${formatDuration(upMs)} ago, and has no figures from before that`,
    })),
    ...absent,
    ...gateways
      .filter((each) => !hasReported(each))
      .map(({ name, label }) => ({
        kind: "gateway" as const,
        name: label,
        reason: asked.get(name)?.problem ?? "no sidecar could ask it",
      })),
  ];
  const nowMs = performance.now();
  const slices = answers.flatMap(({ slices, atMs }) =>
    slices.map(({ fromAgeMs, toAgeMs, packed }) => ({
      fromAgeMs: fromAgeMs + nowMs - atMs,
      toAgeMs: toAgeMs + nowMs - atMs,
      usage: unpackUsage(packed),
    })),
  );
  return {
    gaps,
    suspended,
    gateways: gateways.filter(hasReported).map(({ label }) => label),
    upMs,
    slices: slices.sort((one, other) => other.toAgeMs - one.toAgeMs),
    running: addRunning([...asked.values()].flatMap(({ running }) => running)),
  };
}
