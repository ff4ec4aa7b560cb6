/**
 * A leader change, and a restart of the leader, empty the unlogged tables. So an operation that plans one asks for
 * consent before it changes anything. It doesn't ask again later, because that would leave its job half done.
 */
import { messageOf, sleep } from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { unloggedLosses } from "@quorate/proto/coordination/unlogged.ts";
import type { Deployment, Shard } from "../deployment/deployment.ts";
import { coveredShards } from "../deployment/shard-set.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { isForAllShards, type Target } from "../deployment/target.ts";
import { isResumed } from "../jobs/steps.ts";
import { leaderAmong } from "../nodes/bring-up-step.ts";
import { withSession } from "../nodes/cohort.ts";
import { reportingTo, say } from "../report.ts";
import { lossNotAccepted } from "./loss-not-accepted.ts";

export type Consent = { readonly acceptLoss?: boolean | undefined };

/** Tells whether the operation replaces or restarts this leader. */
export type Affects = (leader: string, server: LocalServer) => boolean | Promise<boolean>;

const askMs = 15_000;

async function lossesOn(shard: Shard, affects: Affects): Promise<string[]> {
  // Without a leader there are no such rows, and the operation itself says what is wrong with the nodes.
  const leader = await withSession(
    shard,
    async (session) => leaderAmong(session.statuses()),
    "as it is",
  ).catch(() => undefined);
  if (leader === undefined) {
    return [];
  }
  const ended = new AbortController();
  const place = { host: leader.host, ports: { grpc: leader.grpcPort, postgres: leader.pgPort } };
  const losses: string[] = [];
  const ask = async (server: LocalServer): Promise<string[]> =>
    (await affects(leader.node, server)) ? unloggedLosses(server, ended.signal, losses) : [];
  const late = async (): Promise<never> => {
    await sleep(askMs, ended.signal);
    throw new Error(`no answer within ${askMs / 1_000} s`);
  };
  try {
    await withSocketOf(place, (server) => Promise.race([ask(server), late()]));
  } catch (error) {
    // The operation may be the cure for a leader that answers nobody.
    say(
      `warning: can't tell whether ${leader.node} has unlogged tables that would be emptied: ${messageOf(error)}`,
    );
  } finally {
    ended.abort();
  }
  return losses.map((loss) => (shard.file.shards === undefined ? loss : `${shard.file.cluster}: ${loss}`));
}

export async function confirmOnShards(
  shards: readonly Shard[],
  { acceptLoss = false }: Consent,
  affects: Affects = () => true,
): Promise<void> {
  if (acceptLoss || isResumed()) {
    return;
  }
  const losses: string[] = [];
  for (const shard of shards) {
    losses.push(...(await lossesOn(shard, affects)));
  }
  if (losses.length > 0) {
    throw lossNotAccepted(losses, "Use SET LOGGED or TRUNCATE … RESTART IDENTITY first");
  }
}

/** For the shard that the target names, or else for all. */
export async function confirmLoss(cluster: Deployment, target: Target, consent: Consent, affects?: Affects) {
  const asksAll = isForAllShards(cluster, target) && consent.acceptLoss !== true && !isResumed();
  await confirmOnShards(asksAll ? await coveredShards(cluster) : [cluster], consent, affects);
}

/** For a change of the ruleset, which hands over only if the leader may no longer lead. */
export async function confirmPlan(
  cluster: Deployment,
  target: Target,
  consent: Consent,
  dryRun: () => Promise<{ readonly steps: readonly { readonly kind: string }[] } | undefined>,
): Promise<void> {
  if (consent.acceptLoss === true || isResumed()) {
    return;
  }
  const plan = await reportingTo({ event: () => undefined }, dryRun);
  if (plan?.steps.some(({ kind }) => kind === "changeLeader") === true) {
    await confirmLoss(cluster, target, consent);
  }
}
