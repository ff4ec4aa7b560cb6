/** The two clusters of a major upgrade, as the nodes remember them. The command line keeps nothing. */
import type { PollOptions } from "@quorate/common";
import { messageOf, poll } from "@quorate/common";
import type { RecordedNode } from "@quorate/config/cluster-record.ts";
import { type TwinPlan, type TwinState, twinOf } from "@quorate/config/twin.ts";
import { useClientAccess } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { accessOf, type Deployment, type Shard } from "../../deployment/deployment.ts";
import { grpcAddress } from "../../deployment/observe.ts";
import { openShards } from "../../deployment/shard-set.ts";
import { cliErrors } from "../../error-codes.ts";

/** Of one shard, or of a cluster without shards. */
export type Part = {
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

/** Home has the imports and the gateways. Its twins begin first and end last, so its nodes tell of any upgrade. */
export type Upgrade = Part & { readonly others: readonly Part[] };

export const partsOf = (upgrade: Upgrade): Part[] => [upgrade, ...upgrade.others];
export const homeLast = (upgrade: Upgrade): Part[] => [...upgrade.others, upgrade];

const askTimeoutMs = 10_000;

export const refusal = (text: string): Error => cliErrors.error("refused", text);
export const commandOf = ({ major }: { major: number }, step?: string): string =>
  `"quorate cluster upgrade --major ${major}${step === undefined ? "" : ` --${step}`}"`;

export function withNodes<Of extends Shard>(cluster: Of, recorded: readonly RecordedNode[]): Of {
  const nodes = recorded.map(({ machine: _, ...node }) => node);
  useClientAccess(accessOf(cluster), nodes.map(grpcAddress));
  return { ...cluster, file: { ...cluster.file, nodes } };
}

async function statesOf({ file }: Shard): Promise<Part["states"]> {
  const asked = file.nodes.map((node) =>
    manage(grpcAddress(node), "twin", {}, askTimeoutMs).then(
      ({ state }) => [[node.id, state] as const],
      () => [],
    ),
  );
  return new Map((await Promise.all(asked)).flat());
}

function nextOf(old: Shard, plan: TwinPlan, states: Part["states"], isEnding: boolean): Shard {
  const nodes = plan.record.nodes.map((node) =>
    isEnding && hasMoved(states, node.id) ? node : twinOf(node, plan),
  );
  const { file } = withNodes(old, nodes);
  // It has no directory, so its paths must not be relative to one.
  const { tls, tokenFile } = accessOf(old);
  return { isTwin: true, file: { ...file, tls, tokenFile, joined: true, orchestrators: [], gateways: [] } };
}

/** `cluster` and `given`: of any shard. */
export async function upgradeOf(cluster: Deployment, given: TwinPlan): Promise<Upgrade> {
  const plans = given.shards?.map(({ name: _, ...own }) => ({ ...given, ...own })) ?? [given];
  const shards = await openShards(cluster, given.shards?.map(({ name }) => name) ?? [cluster.file.cluster]);
  const found = await Promise.all(
    plans.map(async (plan, at) => {
      const old = withNodes(shards[at] as Deployment, plan.record.nodes);
      return { plan, old, states: await statesOf(old) };
    }),
  );
  const isEnding = found.some(({ states }) =>
    [...states.values()].some((state) => /retired|moving|moved/.test(state?.stage.name ?? "")),
  );
  const twins = found.map(({ old, plan, states }) => nextOf(old, plan, states, isEnding));
  const [home, ...others] = found.map((part, at) => ({
    ...part,
    isEnding,
    next: { ...(twins[at] as Shard), ...(twins.length > 1 && { twins }) },
  }));
  return { ...(home as Part), others };
}

/** While an upgrade ends. */
export const hasMoved = (states: Part["states"], id: string): boolean =>
  states.get(id) === null || states.get(id)?.stage.name === "moved";

export async function findUpgrade(cluster: Deployment): Promise<Upgrade | undefined> {
  const state = [...(await statesOf(cluster)).values()].find((each) => each !== null);
  return state && upgradeOf(cluster, state.plan);
}

/** For --twin. */
export async function twinCluster(cluster: Deployment): Promise<Shard> {
  const upgrade = await findUpgrade(cluster);
  if (upgrade === undefined) {
    throw refusal("no node reports a major upgrade, so there is no new cluster: leave out --twin");
  }
  return upgrade.next;
}

/** The nodes that answer. Without `force`, all must. */
export function presentNodes({ plan, states }: Part, force = false): RecordedNode[] {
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

/** For a change of the map, which the other cluster of an upgrade wouldn't get. */
export async function checkNoUpgrade(home: Shard): Promise<void> {
  if (home.isTwin === true || [...(await statesOf(home)).values()].some((state) => state !== null)) {
    throw refusal("a major upgrade is under way: complete or cancel it first (docs/upgrade.md)");
  }
}
