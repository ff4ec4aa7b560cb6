/**
 * A leader change, and a restart of the leader, empty the unlogged tables. So an operation that plans one asks for
 * consent before it changes anything. It doesn't ask again later, because that would leave its job half done.
 */
import { z } from "zod";
import type { Deployment, Shard } from "../deployment/deployment.ts";
import { coveredShards } from "../deployment/shard-set.ts";
import { isForAllShards, type Target } from "../deployment/target.ts";
import { recall, remember } from "../jobs/steps.ts";
import { reportingTo } from "../report.ts";
import { type Affects, refuseLosses } from "./unlogged-losses.ts";

export type Consent = { readonly acceptLoss?: boolean | undefined };

/** A job's next runner asks too, unless an earlier one has got past the question. */
async function askOnce({ acceptLoss }: Consent, ask: () => Promise<void>): Promise<void> {
  if (acceptLoss !== true && recall("losesNothing", z.boolean()) !== true) {
    await ask();
    await remember("losesNothing", true);
  }
}

/** The shard that the target names, or else all. */
const shardsOf = async (cluster: Deployment, target: Target): Promise<readonly Shard[]> =>
  isForAllShards(cluster, target) ? await coveredShards(cluster) : [cluster];

export function confirmOnShards(
  shards: readonly Shard[],
  consent: Consent,
  affects?: Affects,
): Promise<void> {
  return askOnce(consent, () => refuseLosses(shards, affects));
}

export function confirmLoss(cluster: Deployment, target: Target, consent: Consent, affects?: Affects) {
  return askOnce(consent, async () => refuseLosses(await shardsOf(cluster, target), affects));
}

/** For a change of the ruleset, which hands over only if the leader may no longer lead. */
export function confirmPlan(
  cluster: Deployment,
  target: Target,
  consent: Consent,
  dryRun: () => Promise<{ readonly steps: readonly { readonly kind: string }[] } | undefined>,
): Promise<void> {
  return askOnce(consent, async () => {
    const plan = await reportingTo({ event: () => undefined }, dryRun);
    if (plan?.steps.some(({ kind }) => kind === "changeLeader") === true) {
      await refuseLosses(await shardsOf(cluster, target));
    }
  });
}
