/** For an operation on one shard that covers all of them, one after the other, unless the target names one. */
import { cliErrors } from "../error-codes.ts";
import { isResumed, once } from "../jobs/steps.ts";
import { reportingTo, say } from "../report.ts";
import type { Deployment } from "./deployment.ts";
import { coveredShards } from "./shard-set.ts";
import { isForAllShards, type Target } from "./target.ts";

type Step = string | { readonly what: string };
type Plan = {
  readonly steps: readonly Step[];
  readonly end?: { readonly kind: string; readonly reason: string };
};

/** Its `end` is that of the first shard that doesn't reach its goal. Pure. */
export function mergePlans(plans: readonly (readonly [shard: string, plan: Plan | undefined])[]): Plan {
  const steps = plans.flatMap(([shard, plan]) =>
    (plan?.steps ?? []).map((step) =>
      typeof step === "string" ? `${shard}: ${step}` : { ...step, what: `${shard}: ${step.what}` },
    ),
  );
  const ends = plans.flatMap(([shard, plan]) =>
    plan?.end === undefined ? [] : { ...plan.end, reason: `${shard}: ${plan.end.reason}` },
  );
  const end =
    ends.find(({ kind }) => kind === "refused") ?? ends.find(({ kind }) => kind !== "done") ?? ends[0];
  return { steps, ...(end !== undefined && { end }) };
}

/** No shard is changed unless the dry runs of all succeed. `select` may leave shards out. */
export async function onEachShard<Result>(
  cluster: Deployment,
  target: Target,
  { dryRun = false }: { readonly dryRun?: boolean },
  work: (shard: Deployment, options: { readonly dryRun: boolean }) => Promise<Result>,
  select: (shards: Deployment[]) => Deployment[] = (shards) => shards,
): Promise<Exclude<Result, void> | undefined> {
  type Returned = Exclude<Result, void> | undefined;
  if (!isForAllShards(cluster, target)) {
    return (await work(select([cluster])[0] ?? cluster, { dryRun })) as Returned;
  }
  const shards = select(await coveredShards(cluster));
  const plan = async (): Promise<Plan> => {
    const plans: [string, Plan | undefined][] = [];
    for (const shard of shards) {
      say(`${shard.file.cluster}:`);
      plans.push([shard.file.cluster, (await work(shard, { dryRun: true })) as Plan | undefined]);
    }
    return mergePlans(plans);
  };
  if (dryRun) {
    return (await plan()) as Returned;
  }
  if (!isResumed()) {
    const { end } = await reportingTo({ event: () => undefined }, plan);
    if (end?.kind === "refused") {
      throw cliErrors.error("refused", `${end.reason}. Nothing was changed`);
    }
  }
  for (const shard of shards) {
    await once(`the shard ${shard.file.cluster}`, () => {
      say(`${shard.file.cluster}:`);
      return work(shard, { dryRun: false });
    });
  }
  return undefined;
}
