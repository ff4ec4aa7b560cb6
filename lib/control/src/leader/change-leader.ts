/**
 * quorate switchover, quorate failover: this process is a coordinator like the orchestrators, and runs the same core.
 */

import { createLogger } from "@quorate/common";
import {
  backlogOf,
  defaultPlannedChangeOptions,
  defaultReadinessOptions,
  type NodeId,
  newestLeadership,
  noLsn,
  preferredTo,
} from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { askLeader, changeAsPlanned } from "@quorate/proto/coordination/hand-over.ts";
import { wakeIfAsleep } from "@quorate/proto/coordination/sleep.ts";
import { findNode, type Shard } from "../deployment/deployment.ts";
import { anyNode, grpcAddress } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { leaderAmong } from "../nodes/bring-up-step.ts";
import { say } from "../report.ts";
import { isStreaming } from "../status/cluster-status.ts";
import { waitForSlots, warnOfKnownSlots, warnOfSlots } from "./lacking-slots.ts";
import { type LeaderPlanInput, leaderPlan } from "./leader-plan.ts";
import { chooseSuccessor, unfitness } from "./successor.ts";

const changeTimeoutMs = 30_000;
const regroupTimeoutMs = 15_000;

type Situation = {
  readonly session: CohortSession;
  readonly leader: NodeStatus | undefined;
  readonly to: NodeId;
  readonly startedMs: number;
};

async function withSituation<Result>(
  verb: LeaderPlanInput["verb"],
  cluster: Shard,
  requested: string | undefined,
  act: (situation: Situation) => Promise<Result>,
): Promise<Result> {
  if (requested !== undefined) {
    findNode(cluster, requested);
  }
  const session = new CohortSession({
    addresses: cluster.file.nodes.map(grpcAddress),
    log: createLogger({ name: "cli", level: "silent" }),
    onNote: (text) => say(`  ${text}`),
  });
  try {
    await session.hear(
      (statuses) =>
        (verb === "failover" ? statuses.length > 0 : leaderAmong(statuses) !== undefined) &&
        (requested === undefined || statuses.some(({ node }) => node === requested)),
    );
    if (session.statuses().length === 0) {
      // This tells nodes that are stopped from those that are only late.
      await anyNode(cluster);
      throw cliErrors.error("node_unreachable", 'no node has sent its status in time: see "quorate status"');
    }
    await wakeIfAsleep(session);
    const leader = leaderAmong(session.statuses());
    const flushed = new Map(session.statuses().map((status) => [status.node, status.flushedLsn ?? noLsn]));
    const to = chooseSuccessor({
      observation: session.observation(),
      leader: leader?.node,
      flushed,
      ...(requested === undefined ? {} : { to: requested }),
    });
    return await act({ session, leader, to, startedMs: performance.now() });
  } finally {
    session.close();
  }
}

/** The leader changed; wait until all in reach stream from it, so that the next errand finds a whole cluster. */
async function regroup({ session, to, startedMs }: Situation) {
  const tookMs = Math.round(performance.now() - startedMs);
  const waiting = (): NodeId[] => {
    const leader = leaderAmong(session.statuses());
    return session
      .statuses()
      .filter(
        (status) => status.node !== leader?.node && !status.operatorStopped && status.postgres !== "absent",
      )
      .filter((status) => !isStreaming(status, leader))
      .map((status) => status.node);
  };
  await session.waitFor(() => waiting().length === 0 || undefined, regroupTimeoutMs);
  const term = leaderAmong(session.statuses())?.term;
  say(`${to} leads term ${term} after ${tookMs} ms`);
  const late = waiting();
  if (late.length > 0) {
    say(`${late.join(", ")} did not follow yet; the orchestrators take care of that`);
  }
  const { returnAfterMs = 0, ...preference } = newestLeadership(session.statuses()) ?? {};
  const [preferred] = session.observation().rulesets.flatMap((each) => preferredTo(preference, each, to));
  if (returnAfterMs > 0 && preferred !== undefined) {
    say(`${preferred} is preferred, so the leadership will return there: see "quorate leader prefer"`);
  }
  return { leader: to, term: term ?? null, durationMs: tookMs, late };
}

export type HandOverOptions = {
  /** In seconds. */
  readonly wait?: number;
  readonly force?: boolean;
  /** It throws rather than lose a logical slot. A job doesn't ask for that, because it must not stop halfway. */
  readonly keepsSlots?: boolean;
};

export type LeaderOptions = HandOverOptions & {
  readonly to?: string;
  readonly acceptLoss?: boolean;
  readonly dryRun?: boolean;
};

function warnOfChecks(session: CohortSession, to: NodeId): void {
  const why = unfitness(session.observation(), to);
  if (why !== undefined) {
    say(`warning: ${why}`);
  }
}

/** Changes nothing. */
async function showPlan(verb: LeaderPlanInput["verb"], { session, leader, to }: Situation) {
  const end = leader?.flushedLsn ?? noLsn;
  const has = session.status(to)?.flushedLsn ?? noLsn;
  const steps = leaderPlan({
    verb,
    leader: leader === undefined ? null : { id: leader.node, term: leader.term },
    to,
    others: session.statuses().flatMap(({ node }) => (node === to ? [] : [node])),
    lacksBytes: end > has ? end - has : 0n,
    unreplayedBytes: backlogOf({ appliedLsn: session.status(to)?.appliedLsn }, has) ?? 0n,
    facts: verb === "switchover" && leader !== undefined ? await askLeader(leader, false) : null,
  });
  for (const [index, { what }] of steps.entries()) {
    say(`${index + 1}. ${what}`);
  }
  warnOfChecks(session, to);
  const lostSlots =
    verb === "switchover" && leader !== undefined
      ? await warnOfSlots(session, leader, to)
      : warnOfKnownSlots(session, leader, to);
  say("These are all the steps. Nothing has been changed.");
  return { steps, lostSlots };
}

export async function failover(cluster: Shard, options: LeaderOptions) {
  return withSituation("failover", cluster, options.to, async (situation) => {
    const { session, leader, to } = situation;
    if (options.dryRun === true) {
      return showPlan("failover", situation);
    }
    say(`failing over ${leader === undefined ? "" : `from ${leader.node} `}to ${to}`);
    warnOfChecks(session, to);
    warnOfKnownSlots(session, leader, to);
    const outcome = await session.changeLeader(
      { reason: "failover requested by an operator", candidate: to },
      changeTimeoutMs,
    );
    await session.record({
      kind: "planned",
      row: "failover",
      reason: "failover requested by an operator",
      outcome: outcome.kind === "failed" ? outcome.reason : `${outcome.leader} leads term ${outcome.term}`,
      ok: outcome.kind === "established",
      durationMs: Math.round(performance.now() - situation.startedMs),
      node: to,
    });
    if (outcome.kind === "failed") {
      throw cliErrors.error("leader_change_failed", outcome.reason);
    }
    return regroup(situation);
  });
}

export async function switchover(cluster: Shard, options: LeaderOptions) {
  return withSituation("switchover", cluster, options.to, async (situation) => {
    const { session, leader, to } = situation;
    if (leader === undefined) {
      throw cliErrors.error(
        "no_leader",
        'no node leads at the moment, so there is nothing to hand over; use "quorate failover"',
      );
    }
    const unfit = unfitness(session.observation(), to);
    if (unfit !== undefined && options.to !== undefined && options.force !== true) {
      throw cliErrors.error(
        "leader_change_failed",
        `${unfit}\nNothing was changed. To hand over to ${to} anyway, add --force`,
      );
    }
    if (options.dryRun === true) {
      return showPlan("switchover", situation);
    }
    say(`handing the leadership over from ${leader.node} to ${to}`);
    const problem = await handOver(session, leader, to, {
      ...options,
      keepsSlots: options.acceptLoss !== true,
    });
    if (problem !== undefined) {
      throw cliErrors.error("leader_change_failed", problem);
    }
    return regroup(situation);
  });
}

/** A planned change. Undefined if it worked, otherwise the reason (then the old leader continues). */
export async function handOver(
  session: CohortSession,
  leader: NodeStatus,
  to: NodeId,
  { wait = defaultReadinessOptions.waitMs / 1_000, force = false, keepsSlots = false }: HandOverOptions = {},
): Promise<string | undefined> {
  warnOfChecks(session, to);
  await waitForSlots(session, leader, to, !keepsSlots);
  const reason = `an operator hands the leadership over from ${leader.node}`;
  const request = {
    leader: leader.node,
    term: leader.term,
    to,
    reason,
    options: { ...defaultPlannedChangeOptions, ...(force && { mostUnreplayedBytes: undefined }) },
  };
  return changeAsPlanned(session, request, (line) => say(`  ${line}`), { waitMs: wait * 1_000, force });
}
