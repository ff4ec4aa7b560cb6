/** The two clusters of a major upgrade, as the nodes remember them. The command line keeps nothing. */
import type { PollOptions } from "@quorate/common";
import { messageOf, poll } from "@quorate/common";
import type { RecordedNode } from "@quorate/config/cluster-record.ts";
import { type TwinPlan, type TwinState, twinOf } from "@quorate/config/twin.ts";
import { useClientAccess } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { accessOf, type Deployment, type Shard } from "../../deployment/deployment.ts";
import { grpcAddress } from "../../deployment/observe.ts";
import { cliErrors } from "../../error-codes.ts";

export type Upgrade = {
  readonly plan: TwinPlan;
  /** At the nodes' own ports. */
  readonly old: Deployment;
  /** The new cluster, wherever its nodes are now. */
  readonly next: Shard;
  /** Of the nodes that answer. Null: it has no twin. */
  readonly states: ReadonlyMap<string, TwinState | null>;
  /** The old cluster has begun to stop for good. */
  readonly isEnding: boolean;
};

const askTimeoutMs = 10_000;

export const refusal = (text: string): Error => cliErrors.error("refused", text);
export const commandOf = ({ major }: { major: number }, step?: string): string =>
  `"quorate cluster upgrade --major ${major}${step === undefined ? "" : ` --${step}`}"`;

export function withNodes<Of extends Shard>(cluster: Of, recorded: readonly RecordedNode[]): Of {
  const nodes = recorded.map(({ machine: _, ...node }) => node);
  useClientAccess(accessOf(cluster), nodes.map(grpcAddress));
  return { ...cluster, file: { ...cluster.file, nodes } };
}

async function statesOf({ file }: Shard): Promise<Upgrade["states"]> {
  const asked = file.nodes.map((node) =>
    manage(grpcAddress(node), "twin", {}, askTimeoutMs).then(
      ({ state }) => [[node.id, state] as const],
      () => [],
    ),
  );
  return new Map((await Promise.all(asked)).flat());
}

export async function upgradeOf(cluster: Deployment, plan: TwinPlan): Promise<Upgrade> {
  const old = withNodes(cluster, plan.record.nodes);
  const states = await statesOf(old);
  const isEnding = [...states.values()].some((state) => /retired|moving|moved/.test(state?.stage.name ?? ""));
  const nodes = plan.record.nodes.map((node) =>
    isEnding && hasMoved(states, node.id) ? node : twinOf(node, plan),
  );
  const { file } = withNodes(cluster, nodes);
  // It has no directory, so its paths must not be relative to one.
  const { tls, tokenFile } = accessOf(cluster);
  return {
    plan,
    old,
    next: {
      isTwin: true,
      file: { ...file, tls, tokenFile, joined: true, orchestrators: [], gateways: [] },
    },
    states,
    isEnding,
  };
}

/** While an upgrade ends. */
export const hasMoved = (states: Upgrade["states"], id: string): boolean =>
  states.get(id) === null || states.get(id)?.stage.name === "moved";

export async function findUpgrade(cluster: Deployment): Promise<Upgrade | undefined> {
  const state = [...(await statesOf(cluster)).values()].find((each) => each !== null);
  return state && upgradeOf(cluster, state.plan);
}

/** For --twin. */
export async function twinCluster(cluster: Deployment): Promise<Shard> {
  const upgrade = await findUpgrade(cluster);
  if (upgrade === undefined) {
    throw refusal("no node tells of a major upgrade, so there is no new cluster: leave out --twin");
  }
  return upgrade.next;
}

/** The nodes that answer. Without `force`, all must. */
export function presentNodes({ plan, states }: Upgrade, force = false): RecordedNode[] {
  const silent = plan.record.nodes.filter(({ id }) => !states.has(id)).map(({ id }) => id);
  if (silent.length > 0 && !force) {
    throw refusal(
      `this step needs every machine, but there is no answer from ${silent.join(", ")}. For one that is lost, see docs/upgrade.md`,
    );
  }
  return plan.record.nodes.filter(({ id }) => states.has(id));
}

/** Repeats `work` over leader changes, until it neither throws nor returns false. */
export async function persist<T>(
  what: string,
  work: () => Promise<T | false>,
  limits: Pick<PollOptions, "timeoutMs" | "progress"> = { timeoutMs: 60_000 },
): Promise<T> {
  let problem = "no error";
  const attempt = () =>
    work().then(
      (result) => result !== false && { result },
      (error: unknown) => {
        problem = messageOf(error);
        return false as const;
      },
    );
  return (await poll(attempt, { what, ...limits, intervalMs: 250, seen: () => problem })).result;
}
