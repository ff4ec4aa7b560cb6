/** A session with the nodes of a cohort, and the core's next step, again and again, until a goal is reached. */

import { messageOf, sleep } from "@quorate/common";
import {
  type CohortGoal,
  type DryRun,
  type NodeId,
  nextCohortStep,
  type Observation,
} from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { describeStep, isAction, performStep } from "@quorate/proto/coordination/cohort-steps.ts";
import { withCohortSession } from "../deployment/cohort-session.ts";
import type { Shard } from "../deployment/deployment.ts";
import { sidecarsOf } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { handOver } from "../leader/change-leader.ts";
import { note, say } from "../report.ts";
import { leaderAmong } from "./bring-up-step.ts";
import { RoomWatch } from "./room-watch.ts";

/** Of time in which no node advances. */
const reachTimeoutMs = 600_000;
const lookAgainMs = 1_000;
const afterStepMs = 300;
/** A node that has been told to follow so often without effect is told again only after growing pauses. */
const quickFollows = 3;
const maxFollowPauseMs = 15_000;

export type ChangeOptions = {
  readonly dryRun?: boolean;
};

export type CohortPlan = {
  readonly steps: readonly { readonly kind: string; readonly what: string }[];
  readonly end: { readonly kind: string; readonly reason: string };
};

export async function withSession<T>(
  cluster: Shard,
  use: (session: CohortSession) => Promise<T>,
  wanted: "awake" | "as it is" = "awake",
): Promise<T> {
  return withCohortSession(sidecarsOf(cluster), use, wanted);
}

type GoalNow = (observation: Observation) => CohortGoal;

/** The core knows that a Postgres doesn't start, and its sidecar knows why. */
export function withExit(
  { reason, failed }: { readonly reason: string; readonly failed?: string },
  statuses: readonly Pick<NodeStatus, "node" | "lastExit">[],
): string {
  const exit = statuses.find(({ node }) => node === failed)?.lastExit;
  return exit ? `${reason} (${exit})` : reason;
}

/** Performs step after step until the goal is reached. */
export async function reach(session: CohortSession, goal: GoalNow, cluster: Shard): Promise<void> {
  const idleMs = session.watchAdvance((line) => say(`  ${line}`));
  const room = new RoomWatch(cluster);
  const follows = new Map<string, number>();
  let last = "";
  const tell = (line: string): void => {
    if (line !== last) {
      say(line);
    }
    last = line;
  };
  for (;;) {
    const step = nextCohortStep(goal(session.observation()), session.observation());
    if (step.kind === "done") {
      return say(step.reason);
    }
    if (step.kind === "refused") {
      throw cliErrors.error("refused", step.reason);
    }
    const reason = withExit(step, session.statuses());
    if (idleMs() > reachTimeoutMs) {
      throw cliErrors.error(
        "refused",
        `stopped after ${reachTimeoutMs / 1_000} s without progress: ${reason}; run the same command again to continue`,
      );
    }
    if (!isAction(step)) {
      tell(`waiting: ${reason}`);
      await room.check(step.reason);
      await session.nextEvent(lookAgainMs);
      continue;
    }
    tell(describeStep(step));
    betweenSteps();
    const tools = {
      directory: session.directory,
      coordinator: session.id,
      changeLeader: (from: NodeId, to: NodeId) => change(session, from, to),
    };
    const startedMs = performance.now();
    const problem = await performStep(step, tools).catch(messageOf);
    betweenSteps();
    await session.record({
      kind: "planned",
      row: step.kind,
      reason: step.reason,
      outcome: problem ?? describeStep(step),
      ok: problem === undefined,
      durationMs: Math.round(performance.now() - startedMs),
    });
    if (problem !== undefined) {
      tell(`trying again: ${problem}`);
    }
    const times = step.kind === "follow" ? (follows.get(step.reason) ?? 0) + 1 : 0;
    follows.set(step.reason, times);
    if (times > quickFollows) {
      // A copy that fails at once is an event itself, and leaves nothing to wait for.
      await sleep(Math.min(maxFollowPauseMs, afterStepMs * 2 ** (times - quickFollows - 1)));
      await room.check(step.reason);
    }
    await session.nextEvent(afterStepMs);
  }
}

async function change(session: CohortSession, from: NodeId, to: NodeId): Promise<string | undefined> {
  const leader = leaderAmong(session.statuses());
  if (leader?.node !== from) {
    return `${from} no longer leads`;
  }
  return handOver(session, leader, to);
}

export function tellPlan({ steps, end }: DryRun): CohortPlan {
  for (const [index, step] of steps.entries()) {
    note(`${index + 1}. ${describeStep(step)}`);
  }
  note(
    end.kind === "done" ? "These are all the steps. Nothing has been changed." : `Then ${describeStep(end)}`,
  );
  return {
    steps: steps.map((step) => ({ kind: step.kind, what: describeStep(step) })),
    end: { kind: end.kind, reason: end.reason },
  };
}

/** As it will be seen once its sidecar runs. */
export function withEmptyNode(observation: Observation, id: NodeId): Observation {
  const { nowMs } = observation;
  const view = {
    postgres: "absent" as const,
    state: "" as const,
    term: 0 as never,
    promisedTerm: 0 as never,
    inRecovery: true,
    leader: null,
    receiver: null,
    followers: [],
    ruleset: null,
    wasLeader: false,
    operatorStopped: false,
  };
  const observed = {
    id,
    link: "connected" as const,
    linkSinceMs: nowMs,
    view,
    viewAtMs: nowMs,
    promiseRoseAtMs: 0,
  };
  return { ...observation, nodes: new Map(observation.nodes).set(id, observed) };
}
