/** quorate region switch and promote (docs/regions.md). Both cover all shards. */
import { formatStandby, parseRuleset, type Standby, standbyOf, standbyPolicy } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { type Deployment, filesOf, type Shard } from "../deployment/deployment.ts";
import { onEachShard } from "../deployment/each-shard.ts";
import { notRunning, takeSightings, whyNoneAnswers } from "../deployment/observe.ts";
import { withProgressOf } from "../deployment/progress.ts";
import { listedShards } from "../deployment/shard-set.ts";
import type { Target } from "../deployment/target.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { isResumed } from "../jobs/steps.ts";
import { reportingTo, say } from "../report.ts";
import { beforeLoss } from "../shards/lost-ids.ts";
import type { ChangeOptions } from "./cohort.ts";
import { effectLines } from "./era-effects.ts";
import { changePolicy } from "./membership.ts";
import {
  awaitLeader,
  confirm,
  coordinatorOf,
  lossLines,
  type Plan,
  type RecoverOptions,
  statusesIn,
} from "./recover.ts";
import { checkShardsAreSync } from "./region-checks.ts";

const refused = (why: string): Error => cliErrors.error("refused", `${why}. Nothing was changed`);

async function standbyInForce(shard: Shard): Promise<Standby> {
  const sightings = await takeSightings(shard);
  const known = sightings.flatMap(({ status }) => status?.ruleset ?? []);
  const parsed = parseRuleset(known.toSorted((a, b) => b.version - a.version)[0]?.text ?? "");
  if (!parsed.ok) {
    throw whyNoneAnswers(
      shard,
      sightings.map(({ condition }) => condition),
    );
  }
  const standby = standbyOf(parsed.ruleset);
  if (standby === undefined) {
    throw bad(
      `${shard.file.cluster} has no standby region: run "quorate policy set ${standbyPolicy}:primary=NAME" first`,
    );
  }
  return standby;
}

/** An ordinary change of the policy, through a bridge and a planned change of the leader. */
export async function switchRegion(
  home: Deployment,
  target: Target,
  region: string,
  { dryRun = false }: ChangeOptions,
) {
  const change = async (shard: Deployment, options: ChangeOptions) => {
    const standby = { ...(await standbyInForce(shard)), primary: region };
    checkShardsAreSync(shard, standby);
    return changePolicy(shard, formatStandby(standby), options);
  };
  if (!dryRun && !isResumed()) {
    const plan = await reportingTo({ event: () => undefined }, () =>
      onEachShard(home, target, { dryRun: true }, change),
    );
    if (plan !== undefined && plan.end.kind !== "done") {
      throw refused(`region ${region} can't take over now: ${plan.end.reason}`);
    }
  }
  return onEachShard(home, target, { dryRun }, change);
}

/** `near`: only the region's nodes are asked, because silent ones would take seconds. */
type Part = {
  readonly shard: Deployment;
  readonly near: Shard;
  readonly address: string;
  readonly heard: readonly NodeStatus[];
};

async function partOf(shard: Deployment, region: string): Promise<Part> {
  const { cluster, nodes } = shard.file;
  const near = { ...shard, file: { ...shard.file, nodes: nodes.filter((node) => node.region === region) } };
  if (near.file.nodes.length === 0) {
    const known = [...new Set(nodes.map((node) => node.region))].join(", ");
    throw known === "?"
      ? notRunning(shard)
      : bad(`${cluster} has no node in region ${region}: its regions are ${known}`);
  }
  const [address, heard] = await Promise.all([coordinatorOf(near), statusesIn(near)]);
  return { shard, near, address, heard };
}

/** Of the region's nodes, and of those elsewhere that have answered the planner. */
async function heardIn({ shard, near, heard }: Part, { empty }: Plan): Promise<NodeStatus[]> {
  const nodes = shard.file.nodes.filter((node) => empty.includes(node.id) && !near.file.nodes.includes(node));
  return [...heard, ...(await statusesIn({ ...shard, file: { ...shard.file, nodes } }))];
}

/** Pure. */
export function promotionLines(plan: Plan, region: string): string[] {
  const { stage, survivors, empty, lost, loss } = plan;
  if (stage === "needless") {
    return [`It needs no promotion: ${plan.reason}.`];
  }
  if (loss === undefined) {
    return [`The promotion of region ${region} ${stage === "done" ? "is done" : "has begun"}.`];
  }
  const mayLose = !loss.isNone && loss.dependsOnRules !== true;
  const off = mayLose
    ? " Make sure that they are off, or closed to clients: if they are only unreachable, they keep acknowledging commits, which will be lost."
    : "";
  return [
    `Region ${region} ${stage === "possible" ? "would go" : "goes"} on with ${survivors.join(", ")}, without waiting for another region.`,
    ...(lost.length === 0 ? [] : [`Given up for now: ${lost.join(", ")}.${off}`]),
    ...(empty.length === 0 ? [] : [`Copied again: ${empty.join(", ")}.`]),
    ...lossLines(plan),
  ];
}

/** Refuses unless all shards can go on together. Pure. */
export function checkPlans(plans: readonly (readonly [shard: string, plan: Plan])[], region: string): void {
  const [first] = plans;
  if (first !== undefined && plans.every(([, { stage }]) => stage === "needless")) {
    throw refused(`${first[1].reason}. To move the leader, use "quorate region switch ${region}"`);
  }
  const lossy = plans.find(
    ([, { loss }]) => loss !== undefined && !loss.isNone && loss.dependsOnRules !== true,
  );
  if (plans.length > 1 && lossy !== undefined) {
    throw refused(
      `${lossy[0]} may lose commits, so transactions over several shards could be left half committed. Restore a backup, or accept that with "quorate cluster recover --shard ${lossy[0]}"`,
    );
  }
}

/** Pure. */
function nextSteps(plans: readonly Plan[], region: string, hasRecord: boolean): string[] {
  const wasSync = plans.some(({ policy }) => policy.endsWith(",sync"));
  const policy = formatStandby({ primary: region, sync: wasSync });
  return [
    `The cluster commits again, in region ${region}. It has no standby now. If it has backups, a full backup starts automatically.`,
    "A node that comes back is fenced, puts its data aside, and is copied again.",
    ...(wasSync || !hasRecord ? [`When the other region is back, run "quorate policy set ${policy}".`] : []),
    ...(plans.some(({ stage }) => stage === "needless")
      ? [`Some shards may still lead elsewhere: after that, run "quorate region switch ${region}".`]
      : []),
  ];
}

export async function promote(
  home: Deployment,
  region: string,
  { acceptLoss = false, dryRun = false }: RecoverOptions,
) {
  const parts = await Promise.all((await listedShards(home)).map((shard) => partOf(shard, region)));
  const hasShards = parts.length > 1;
  const ask = async (call: (part: Part, at: number) => Promise<Plan>): Promise<Plan[]> => {
    const plans = await Promise.all(parts.map(call));
    checkPlans(
      plans.map((plan, at) => [parts[at]?.shard.file.cluster ?? "", plan]),
      region,
    );
    return plans;
  };
  const show = async (plans: readonly Plan[]): Promise<void> => {
    for (const [at, plan] of plans.entries()) {
      const prefix = hasShards ? `${parts[at]?.shard.file.cluster}: ` : "";
      const heard = await heardIn(parts[at] as Part, plan);
      say(
        [...promotionLines(plan, region), ...effectLines(plan, heard)]
          .map((line) => prefix + line)
          .join("\n"),
      );
    }
  };
  const resultOf = (plans: readonly Plan[], isDone: boolean) => ({
    region,
    shards: plans.map((plan, at) => ({
      shard: parts[at]?.shard.file.cluster,
      ...plan,
      ...(isDone && plan.stage !== "needless" && { stage: "done" }),
    })),
  });
  // Each plan waits for the silent nodes. Without a question, and without other shards, one is enough.
  const isAtOnce = acceptLoss && !dryRun && !hasShards;
  const planned = isAtOnce
    ? undefined
    : await ask(({ address }) => manage(address, "planRecovery", { region }));
  await show(planned ?? []);
  if (dryRun) {
    say("Nothing has been changed.");
    return resultOf(planned ?? [], false);
  }
  if (!acceptLoss && planned?.some(({ stage }) => stage === "possible")) {
    await confirm(home.file.cluster);
  }
  // A loss that depends on the rules is accepted. The shards that are promoted get new leaders anyway.
  const leading = parts
    .filter((_, at) => planned?.[at]?.stage === "needless")
    .map(({ shard }) => shard.file.cluster);
  for (const { shard } of parts.filter((_, at) => planned?.[at]?.loss?.isNone === false)) {
    await beforeLoss(shard, leading);
  }
  const plans = await ask(async ({ address }, at) => {
    const before = planned?.[at];
    return before === undefined || before.stage === "possible"
      ? manage(address, "beginRecovery", { region, ...(before && { lost: before.lost }) })
      : before;
  }).catch((error: unknown) => {
    if (hasShards) {
      say("Other shards may have begun. To finish, run the command again.");
    }
    throw error;
  });
  await show(isAtOnce ? plans : []);
  if (plans.some(({ stage }) => stage === "begun")) {
    say("The promotion has begun, and continues even if this command is interrupted.");
  }
  betweenSteps();
  const finish = async ({ shard, near, address }: Part, at: number): Promise<void> => {
    if (plans[at]?.stage === "needless") {
      return;
    }
    await withProgressOf(near, (progress) => awaitLeader(address, progress));
    // Otherwise the next change of a local cluster would go back to the policy in its file.
    if (filesOf(shard).holdsPolicy) {
      const policy = formatStandby(await standbyInForce(near));
      await shard.provider.changeNodes(shard, async (supply) => supply.begin?.({ policy }));
    }
  };
  await Promise.all(parts.map(finish));
  say(nextSteps(plans, region, !filesOf(home).listsMembers).join("\n"));
  return resultOf(plans, true);
}
