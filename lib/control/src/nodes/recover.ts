/**
 * quorate cluster recover: shows what may be lost without the missing machines, asks, and waits for the sidecars.
 * region.ts does the same for a promotion.
 */

import { poll } from "@quorate/common";
import type { RecordedRecovery } from "@quorate/config/cluster-record.ts";
import { connectSidecar, type NodeStatus } from "@quorate/proto";
import { manage, type ReplyOf } from "@quorate/proto/management.ts";
import { adviceFor } from "../deployment/advice.ts";
import { type Deployment, findNode, type Shard } from "../deployment/deployment.ts";
import { grpcAddress, needsWake, takeLivePicture, takeSightings } from "../deployment/observe.ts";
import { withProgressOf } from "../deployment/progress.ts";
import type { Advice, NodeSupply } from "../deployment/provider.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { reporter, say } from "../report.ts";
import { afterLossAtHome, beforeLoss } from "../shards/lost-ids.ts";
import { effectLines } from "./era-effects.ts";
import { changeMembers } from "./membership.ts";
import { Attempts } from "./recovery-attempts.ts";

export type RecoverOptions = { readonly acceptLoss?: boolean; readonly dryRun?: boolean };
export type Plan = ReplyOf<"planRecovery">;

/** A survivor may have much to replay. */
const leadTimeoutMs = 3_600_000;
const wakeTimeoutMs = 60_000;

const moment = (iso: string): string => `${iso.slice(0, 19).replace("T", " ")} UTC`;

export function lossLines({ survivors, loss, witnesses }: Plan): string[] {
  if (loss === undefined) {
    return [];
  }
  const names = survivors.join(", ");
  if (witnesses !== undefined) {
    return [
      `No acknowledged commit is lost: ${names} leads only after its log has been compared with that of ${witnesses.join(", ")}. If it turns out to lack commits, another node leads instead.`,
    ];
  }
  if (loss.isNone) {
    return [`No acknowledged commit is lost: none was possible without ${names}.`];
  }
  const last =
    loss.lastCommitAt === null
      ? ""
      : ` The last commit that was replayed is from ${moment(loss.lastCommitAt)}.`;
  const archive = {
    none: "There is no archive to compare with.",
    unknown: "The archive can't be read, so it is unknown whether it has more.",
    behind: "The archive has nothing newer.",
    ahead: `THE ARCHIVE HAS MORE, up to ${moment(loss.archivedAt ?? "")}. The cluster continues without those commits. They stay in the backups, from which you can restore them into a copy: see "Get the lost commits back" in docs/recover.md.`,
  };
  return [
    `MAY BE LOST: every commit after ${loss.endLsn}, where the log of ${names} ends.${last}`,
    ...(loss.hasLed
      ? [
          "That log is the last known leader's. Commits are lost only if the others elected a leader without it.",
        ]
      : []),
    ...(loss.dependsOnRules === true
      ? [
          `Commits are lost only if the nodes or the policy have changed in WAL that ${names} has not replayed.`,
        ]
      : []),
    archive[loss.archive],
    ...(loss.dependsOnRules === true
      ? []
      : ["Logical slots are dropped, so workflows copy again. Sequences may give out lost values again."]),
  ];
}

/** Pure. */
export function planLines(plan: Plan, isShard: boolean): string[] {
  const { survivors, empty, lost, loss, witnesses } = plan;
  return [
    witnesses === undefined
      ? `The cluster would continue with ${survivors.join(", ")}, under the policy majority.`
      : `The elections keep failing, so the cluster would continue with ${survivors.join(", ")} alone, which has every commit. Until another node has been copied, new commits are on one disk only.`,
    ...(lost.length === 0
      ? []
      : [
          `No answer from ${lost.join(", ")}: they are removed permanently. Make sure that these machines are powered off, and not just unreachable.`,
        ]),
    ...(empty.length === 0 || witnesses !== undefined
      ? []
      : [
          `No data on ${empty.join(", ")}: the data is copied again. If a volume is just not mounted, mount it instead.`,
        ]),
    ...lossLines(plan),
    ...(isShard && loss?.isNone !== true
      ? ["Other shards keep their parts of transactions that this one loses."]
      : []),
  ];
}

export async function confirm(cluster: string): Promise<void> {
  const { ask } = reporter();
  if (ask === undefined) {
    throw cliErrors.error(
      "refused",
      "there is no terminal to ask for confirmation. To agree to this, add --accept-loss. Nothing was changed",
    );
  }
  const typed = await ask(`To continue, type the cluster's name (${cluster}): `);
  if (typed.trim() !== cluster) {
    throw cliErrors.error("refused", "that is not the cluster's name. Nothing was changed");
  }
}

/** A suspended Postgres can't say what it has. */
async function wake(cluster: Shard): Promise<void> {
  const picture = await takeLivePicture(cluster);
  const asleep = needsWake(picture)
    ? picture.nodes.filter(({ role }) => role === "suspended" || role === "waking")
    : [];
  for (const { id } of asleep) {
    const client = connectSidecar(grpcAddress(findNode(cluster, id)));
    try {
      await client.control({ action: "wake" });
      await poll(async () => (await client.getStatus()).consistent, {
        what: `${id} to wake`,
        timeoutMs: wakeTimeoutMs,
      });
    } finally {
      client.close();
    }
  }
}

export const statusesIn = async (cluster: Shard): Promise<NodeStatus[]> =>
  (await takeSightings(cluster)).flatMap(({ status }) => status ?? []);

/** The address of the node that plans. A member, because the others take its record; with the newest log. */
export async function coordinatorOf(cluster: Shard): Promise<string> {
  await wake(cluster);
  const heard = await statusesIn(cluster);
  const isMember = (id: string): boolean => findNode(cluster, id).observer !== true;
  const [best] = heard.toSorted(
    (a, b) =>
      Number(isMember(b.node)) - Number(isMember(a.node)) ||
      (b.ruleset?.version ?? 0) - (a.ruleset?.version ?? 0) ||
      Number(b.state === "leader") - Number(a.state === "leader") ||
      b.term - a.term ||
      Number((b.flushedLsn ?? 0n) - (a.flushedLsn ?? 0n)),
  );
  if (best === undefined) {
    throw cliErrors.error("node_unreachable", 'no node answers: see "quorate status"');
  }
  return grpcAddress(findNode(cluster, best.node));
}

/** `whyStuck` adds lines to those about the wait. Each line is said once. */
export async function awaitLeader(
  address: string,
  progress: () => number,
  whyStuck: (recovery: RecordedRecovery) => Promise<string[]> = async () => [],
): Promise<void> {
  const said = new Set<string>();
  // Each attempt has another term, and PostgreSQL's errors often name a process.
  const kindOf = (line: string): string => line.replace(/\b\d+\b/g, "");
  const isDone = async (): Promise<boolean> => {
    const described = await manage(address, "describe", {}).catch(() => undefined);
    const problem = described?.recoveryProblem;
    const recovery = described?.record.recovery;
    const stuck = recovery?.isDone === false ? await whyStuck(recovery) : [];
    const news = described === undefined ? [`${address} doesn't answer`] : [problem ?? [], stuck].flat();
    for (const line of news.filter((each) => !said.has(kindOf(each)))) {
      said.add(kindOf(line));
      say(`waiting: ${line}`);
    }
    return recovery?.isDone === true;
  };
  await poll(isDone, {
    what: 'a leader: see "quorate logs"',
    timeoutMs: leadTimeoutMs,
    progress,
    intervalMs: 500,
  });
}

async function finishedPlan(address: string, plan: Plan): Promise<Plan> {
  const { recovery } = (await manage(address, "describe", {})).record;
  const empty = recovery?.empty ?? plan.empty;
  const survivors = [...plan.survivors, ...plan.empty].filter((id) => !empty.includes(id));
  return { ...plan, survivors, empty, witnesses: recovery?.witnesses };
}

function nextSteps({ survivors, empty, lost, policy, witnesses }: Plan, advice: Advice): string[] {
  const missing = 3 - survivors.length - empty.length;
  const withoutQuorum =
    empty.length === 0 ? [] : [`${empty.join(", ")}: counted again when the data is copied.`];
  const alone = [
    `No acknowledged commit was lost. New commits are on one disk only until another node has been copied.`,
    `When all nodes are streaming, "quorate node clear ID" removes the former data of ${empty.join(", ")}, which isn't needed.`,
  ];
  return [
    `The cluster commits again, with ${survivors.join(", ")}. If it has backups, a full backup starts automatically.`,
    ...(witnesses === undefined ? withoutQuorum : alone),
    ...(missing > 0
      ? [
          `It can't survive the loss of another machine now. Add ${missing} more. For each of them, run ${advice.addNode}.`,
        ]
      : witnesses === undefined
        ? [`To add a machine, run ${advice.addNode}.`]
        : []),
    ...(policy === "majority" ? [] : [`Then go back to the policy ${policy}, with "quorate policy set".`]),
    ...(lost.length > 0 ? advice.afterLostNodes : []),
  ];
}

function needed(plan: Plan): Plan {
  if (plan.stage === "needless") {
    const advice = 'For a lost machine, use "quorate node replace". Nothing was changed';
    throw cliErrors.error("refused", `${plan.reason}. ${advice}`);
  }
  return plan;
}

/** The other shards, unless nothing is lost. The record needs no leader. */
async function affectedShards({ file }: Shard, address: string, { loss }: Plan): Promise<string[]> {
  if (file.shards === undefined || loss?.isNone === true) {
    return [];
  }
  const members = (await manage(address, "describe", {})).record.shards?.names ?? file.shards;
  return members.filter((name) => name !== file.cluster);
}

export function recover(deployment: Deployment, options: RecoverOptions) {
  return deployment.provider.changeNodes(deployment, (supply) => recoverWith(supply, options));
}

async function recoverWith(supply: NodeSupply, options: RecoverOptions) {
  const cluster = supply.shard();
  const { file } = cluster;
  const address = await coordinatorOf(cluster);
  const [planned, heard] = await Promise.all([manage(address, "planRecovery", {}), statusesIn(cluster)]);
  const plan = needed(planned);
  if (plan.stage === "possible") {
    for (const line of [...planLines(plan, file.shards !== undefined), ...effectLines(plan, heard)]) {
      say(line);
    }
  } else {
    say(
      `The recovery without ${[...plan.lost, ...plan.empty].join(", ")} ${plan.stage === "done" ? "is done" : "has begun"}.`,
    );
  }
  if (options.dryRun === true) {
    say("Nothing has been changed.");
    return plan;
  }
  const others = await affectedShards(cluster, address, plan);
  const raises = others.length > 0 && file.shards?.[0] === file.cluster;
  if (plan.stage === "possible") {
    const givesNothingUp = plan.witnesses !== undefined && plan.lost.length === 0;
    if (options.acceptLoss !== true && !givesNothingUp) {
      await confirm(file.cluster);
    }
    await beforeLoss(cluster, others);
    needed(await manage(address, "beginRecovery", { lost: plan.lost, isLossless: plan.loss?.isNone }));
    const rest = raises ? " The sequences are only advanced if you run the command again." : "";
    say(`The recovery has begun, and continues even if this command is interrupted.${rest}`);
    betweenSteps();
  }
  await supply.abandon?.(plan.lost);
  const attempts = new Attempts(supply.shard(), address);
  await withProgressOf(supply.shard(), (progress) =>
    awaitLeader(address, progress, (recovery) => attempts.look(recovery)),
  );
  // Another node than the planned one leads if that one lacked commits, or couldn't lead.
  const done = plan.witnesses === undefined ? plan : await finishedPlan(address, plan);
  if (raises) {
    await afterLossAtHome(supply.shard(), others);
  }
  if (supply.declared !== undefined && plan.empty.length > 0) {
    await changeMembers(supply, { policy: "majority" }); // no record brings them back into the cohort
  }
  if (others.length > 0) {
    say(
      '"quorate shard compare" checks reference tables. ' +
        "To check a unique index without the shard key, create a copy of it CONCURRENTLY.",
    );
  }
  for (const line of nextSteps(done, adviceFor(cluster))) {
    say(line);
  }
  return { ...done, stage: "done" };
}
