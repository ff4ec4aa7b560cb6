/** Asks every gateway of a cluster, whether it is a node's own or a standalone one, through home's sidecars. */
import { messageOf } from "@quorate/common";
import { RpcError } from "@quorate/proto";
import { gatewayAnswerMs, type WatchingGateway } from "@quorate/proto/gateway-questions.ts";
import { manage } from "@quorate/proto/management.ts";
import type { ClusterNode, Shard } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import type { Gap } from "./live-types.ts";

const listTimeoutMs = 3_000;

export type Gateway = {
  /** As sidecars know it. */
  readonly name: string;
  /** For people: without the process id, unless two gateways would then have the same name. */
  readonly label: string;
  /** The address of a sidecar that reaches it. */
  readonly through: string;
};

/** The gateways that watch one node. */
export type Watching = { readonly node: ClusterNode; readonly gateways: readonly WatchingGateway[] };

export type GatewayRow = Readonly<Record<string, string | number | null>>;
export type GatewayAnswers = {
  readonly answers: readonly (Gateway & { readonly rows: readonly GatewayRow[] })[];
  readonly gaps: readonly Gap[];
};

/** Why a call to a sidecar has failed. */
export function reasonOf(error: unknown): string {
  return error instanceof RpcError ? `its sidecar doesn't answer: ${error.reason}` : messageOf(error);
}

const placeOf = (name: string): string => name.replace(/\/\d+$/, "");

/** `seen`: of those nodes of home that have answered. Pure. */
export function gatewaysOf(home: Shard, seen: readonly Watching[]): { gateways: Gateway[]; gaps: Gap[] } {
  const gap = (name: string, reason: string): Gap => ({ kind: "gateway", name, reason });
  if (seen.length === 0) {
    return { gateways: [], gaps: [gap("all", `no node of ${home.file.cluster} can ask the gateways`)] };
  }
  const through = new Map<string, string>();
  for (const { node, gateways } of seen) {
    for (const { name } of gateways) {
      if (!through.has(name) || placeOf(name) === node.id) {
        through.set(name, grpcAddress(node));
      }
    }
  }
  const places = [...through.keys()].map(placeOf);
  const gateways = [...through].map(([name, address]) => {
    const isUnique = places.filter((each) => each === placeOf(name)).length === 1;
    return { name, label: isUnique ? placeOf(name) : name, through: address };
  });
  // The twins of a major upgrade run none.
  const expected = home.isTwin === true ? [] : home.file.nodes;
  const missing = expected.filter(({ id, ports }) => ports.pooler !== undefined && !places.includes(id));
  return {
    gateways: gateways.sort((a, b) => a.label.localeCompare(b.label)),
    gaps: missing.map(({ id }) => gap(id, "it isn't running, or has no connection to the sidecars")),
  };
}

export async function watchersOf(home: Shard): Promise<Watching[]> {
  const asked = home.file.nodes.map((node) =>
    manage(grpcAddress(node), "gateways", {}, listTimeoutMs).then(
      (gateways) => [{ node, gateways }],
      () => [],
    ),
  );
  return (await Promise.all(asked)).flat();
}

/** Runs SHOW with these words on each gateway. `seen` saves a round of calls if the caller has it already. */
export async function askGateways(
  home: Shard,
  show: readonly string[],
  seen?: readonly Watching[],
): Promise<GatewayAnswers> {
  const { gateways, gaps } = gatewaysOf(home, seen ?? (await watchersOf(home)));
  const asked = gateways.map(async (gateway) => {
    const request = { name: gateway.name, show: [...show] };
    const answer = await manage(gateway.through, "askGateway", request, gatewayAnswerMs + 2_000).catch(
      (error: unknown) => ({ error: reasonOf(error) }),
    );
    if ("error" in answer) {
      gaps.push({ kind: "gateway", name: gateway.label, reason: answer.error });
      return [];
    }
    const rows = answer.rows.map((row) =>
      Object.fromEntries(answer.columns.map((name, at) => [name, row[at] ?? null])),
    );
    return [{ ...gateway, rows }];
  });
  return { answers: (await Promise.all(asked)).flat(), gaps };
}
