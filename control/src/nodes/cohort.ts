/**
 * quorate node add|remove|replace, quorate policy set: a goal for the cohort, and then the core's next step until it
 * is reached. Ctrl-C is safe at any moment: the same command continues, and the orchestrators finish what is half
 * done.
 */

import { existsSync } from "node:fs";
import { createLogger, messageOf, poll } from "@quorate/common";
import {
  type CohortGoal,
  type CohortNode,
  cohortIds,
  type DryRun,
  dryRunCohortChange,
  type NodeId,
  nextCohortStep,
  nodeId,
  type Observation,
} from "@quorate/consensus";
import { isNodeId } from "@quorate/consensus/types.ts";
import { orchestratorErrors } from "@quorate/orchestrator/error-codes.ts";
import { parsePolicy } from "@quorate/orchestrator/policy-text.ts";
import { CohortSession } from "@quorate/orchestrator/shell/cohort-session.ts";
import { describeStep, isAction, performStep } from "@quorate/orchestrator/shell/cohort-steps.ts";
import { wakeIfAsleep } from "@quorate/orchestrator/shell/sleep.ts";
import { grpcAddress, isLeaderKnown, notRunning } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { handOver } from "../leader/change-leader.ts";
import { begunNode, type Seen } from "./begun-node.ts";
import { certsFor, hasCerts, revokeInFiles } from "../providers/local/certs.ts";
import {
  type ClusterNode,
  findNode,
  type OpenCluster,
  openCluster,
  paths,
} from "../providers/local/files.ts";
import {
  addNodeFiles,
  markAdded,
  type NewNode,
  needSupervisor,
  planNode,
  readReplacement,
  removeNodeData,
  removeNodeFiles,
  removeReplacement,
  setPolicy,
  tellSupervisor,
  writeReplacement,
} from "../providers/local/membership.ts";
import { livePid } from "../providers/local/processes.ts";
import { note, say } from "../report.ts";
import { cohortNodes } from "./bring-up.ts";
import { leaderAmong } from "./bring-up-step.ts";
import { RoomWatch } from "./room-watch.ts";

/** Of time in which no node advances. */
const reachTimeoutMs = 600_000;
const lookAgainMs = 1_000;
const afterStepMs = 300;

export type ChangeOptions = {
  readonly dryRun?: boolean;
};

export type CohortPlan = {
  readonly steps: readonly { readonly kind: string; readonly what: string }[];
  readonly end: { readonly kind: string; readonly reason: string };
};

export async function withSession<T>(
  cluster: OpenCluster,
  use: (session: CohortSession) => Promise<T>,
  wanted: "awake" | "as it is" = "awake",
): Promise<T> {
  const session = new CohortSession({
    addresses: cluster.file.nodes.map(grpcAddress),
    log: createLogger({ name: "cli", level: "silent" }),
  });
  try {
    await session.hear((statuses) => isLeaderKnown(statuses, cluster.file.nodes.length));
    if (session.statuses().length === 0) {
      throw notRunning(cluster);
    }
    if (wanted === "awake") {
      await wakeIfAsleep(session);
    }
    return await use(session);
  } finally {
    session.close();
  }
}

type Wish = {
  readonly policy: string;
  readonly nodes: readonly CohortNode[];
  readonly observers?: readonly NodeId[];
  readonly leaving?: readonly NodeId[];
};

export function goalOf({ policy: text, nodes, observers = [], leaving = [] }: Wish): CohortGoal {
  const { policy, options } = parsePolicy(text);
  return { policy, options: options as CohortGoal["options"], nodes, observers, leaving };
}

type GoalNow = (observation: Observation) => CohortGoal;

/** Performs step after step until the goal is reached. */
async function reach(session: CohortSession, goal: GoalNow, cluster: OpenCluster): Promise<void> {
  const idleMs = session.watchAdvance((line) => say(`  ${line}`));
  const room = new RoomWatch(cluster);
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
    if (idleMs() > reachTimeoutMs) {
      throw cliErrors.error(
        "refused",
        `stopped after ${reachTimeoutMs / 1_000} s without progress: ${step.reason}; run the same command again to continue`,
      );
    }
    if (!isAction(step)) {
      tell(`waiting: ${step.reason}`);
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

function tellPlan({ steps, end }: DryRun): CohortPlan {
  for (const [index, step] of steps.entries()) {
    note(`${index + 1}. ${describeStep(step)}`);
  }
  note(end.kind === "done" ? "Then it is done. Nothing has been changed." : `Then ${describeStep(end)}`);
  return {
    steps: steps.map((step) => ({ kind: step.kind, what: describeStep(step) })),
    end: { kind: end.kind, reason: end.reason },
  };
}

/** As it will be seen once its sidecar runs. */
function withEmptyNode(observation: Observation, node: ClusterNode): Observation {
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
  const id = nodeId(node.id);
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

function wishFor({ file }: OpenCluster, change: { policy?: string; leaving?: string } = {}): Wish {
  return {
    policy: change.policy ?? file.policy,
    nodes: cohortNodes(file).filter(({ id }) => id !== change.leaving),
    observers: file.nodes
      .filter((node) => node.observer === true && node.id !== change.leaving)
      .map(({ id }) => nodeId(id)),
    leaving: change.leaving === undefined ? [] : [nodeId(change.leaving)],
  };
}

export async function addNode(
  before: OpenCluster,
  options: NewNode & ChangeOptions,
): Promise<CohortPlan | undefined> {
  const { dir } = before;
  const wish: NewNode = options;
  needSupervisor(before);
  const begun = await withSession(before, async (session) =>
    begunNode(before.file, wish, seenBy(session.observation())),
  );
  const node = begun ?? planNode(before, wish);
  const plan = await join(dir, node, options, begun !== undefined);
  if (begun?.adding === true && options.dryRun !== true) {
    say("this finished an interrupted command. To add another node, run the command again");
  }
  return plan;
}

export async function tellOtherShards(cluster: OpenCluster): Promise<void> {
  if (cluster.file.shards !== undefined) {
    (await import("../shards/files.ts")).nodesHaveChanged(cluster);
  }
}

function seenBy({ rulesets, nodes }: Observation): Seen {
  const follows = [...nodes].filter(([, { view }]) => view?.state === "follower");
  return { cohort: new Set(rulesets.flatMap(cohortIds)), followers: new Set(follows.map(([id]) => id)) };
}

async function join(
  dir: string,
  node: ClusterNode,
  options: ChangeOptions,
  goesOn: boolean,
): Promise<CohortPlan | undefined> {
  const before = openCluster(dir);
  const others = before.file.nodes.filter(({ id }) => id !== node.id);
  const goal = goalOf(wishFor({ dir, file: { ...before.file, nodes: [...others, node] } }));
  if (options.dryRun === true) {
    return withSession(before, async (session) => {
      const observation = goesOn ? session.observation() : withEmptyNode(session.observation(), node);
      return tellPlan(dryRunCohortChange(goal, observation));
    });
  }
  const after = others.length < before.file.nodes.length ? before : addNodeFiles(before, node);
  betweenSteps();
  if (!hasCerts(after, node.id)) {
    await certsFor(after, node.id);
  }
  betweenSteps();
  await tellOtherShards(after);
  tellSupervisor(dir);
  const what = `${node.id} in zone ${node.zone}${node.observer === true ? ", an observer" : ""}`;
  say(goesOn ? `continuing with ${what}` : `${what}: starting its sidecar`);
  betweenSteps();
  await withSession(openCluster(dir), async (session) => {
    const id = nodeId(node.id);
    // An interrupted removal has already stopped the node.
    if (session.status(id)?.operatorStopped === true) {
      await session.client(id)?.control({ action: "start" });
    }
    await reach(session, () => goal, openCluster(dir));
  });
  markAdded(openCluster(dir), node.id);
  return undefined;
}

/** Reaches the goal. A dry run returns the plan instead. */
export function reachOrPlan(
  cluster: OpenCluster,
  goal: GoalNow,
  options: ChangeOptions,
  begin: () => unknown = () => undefined,
): Promise<CohortPlan | undefined> {
  return withSession(cluster, async (session) => {
    const plan = dryRunCohortChange(goal(session.observation()), session.observation());
    if (options.dryRun === true) {
      return tellPlan(plan);
    }
    if (plan.end.kind === "refused") {
      throw cliErrors.error("refused", plan.end.reason);
    }
    await begin();
    await reach(session, goal, cluster);
    return undefined;
  });
}

export async function removeNode(
  cluster: OpenCluster,
  id: string,
  options: ChangeOptions & { purge?: boolean },
): Promise<CohortPlan | undefined> {
  needSupervisor(cluster);
  if (!cluster.file.nodes.some((node) => node.id === id) && isLeftOver(cluster, id)) {
    // Interrupted after it had left.
    if (options.dryRun === true) {
      say(`${id} has already left; its remaining files would be removed`);
    } else {
      await clearAway(cluster, id, options.purge === true);
    }
    return undefined;
  }
  findNode(cluster, id);
  const goal = goalOf(wishFor(cluster, { leaving: id }));
  const plan = await reachOrPlan(cluster, () => goal, options);
  if (plan === undefined) {
    betweenSteps();
    await clearAway(removeNodeFiles(cluster, id), id, options.purge === true);
  }
  return plan;
}

function isLeftOver(cluster: OpenCluster, id: string): boolean {
  return isNodeId(id) && existsSync(paths.sidecarConfig(cluster.dir, id));
}

export async function clearAway(cluster: OpenCluster, id: string, purge: boolean): Promise<void> {
  betweenSteps();
  revokeInFiles(cluster, id);
  await tellOtherShards(cluster);
  tellSupervisor(cluster.dir);
  betweenSteps();
  if (purge) {
    await stopped(cluster, id);
    betweenSteps();
    removeNodeData(cluster, id);
  }
  say(`${id} is no longer part of the cluster${purge ? "; its data is removed" : ""}`);
}

/** Its sidecar is gone. */
async function stopped(cluster: OpenCluster, id: string): Promise<void> {
  await poll(
    () => livePid(paths.sidecarPid(cluster.dir, id), paths.sidecarConfig(cluster.dir, id)) === undefined,
    {
      what: `the sidecar of ${id} to stop`,
      timeoutMs: 60_000,
    },
  );
}

/** Out, its data away, and in again: for a damaged disk, say. What it was like is kept until it is back. */
export async function replaceNode(
  cluster: OpenCluster,
  id: string,
  options: ChangeOptions,
): Promise<CohortPlan | undefined> {
  const { dir } = cluster;
  needSupervisor(cluster);
  const begun = readReplacement(dir);
  if (begun !== undefined && begun.id !== id) {
    throw orchestratorErrors.error(
      "bad_option",
      `replacing ${begun.id} was interrupted: finish that first with "quorate node replace ${begun.id}"`,
    );
  }
  const node = begun ?? findNode(cluster, id);
  const isMember = cluster.file.nodes.some((each) => each.id === id);
  if (options.dryRun === true) {
    const plan = isMember ? await removeNode(cluster, id, options) : undefined;
    note(`${id} would then be copied from the leader and join again`);
    return plan;
  }
  if (begun === undefined) {
    writeReplacement(dir, { ...node, left: false });
  }
  betweenSteps();
  if (begun?.left !== true) {
    if (isMember || isLeftOver(cluster, id)) {
      await removeNode(cluster, id, { purge: true });
    }
    writeReplacement(dir, { ...node, left: true });
    betweenSteps();
  }
  const { left: _, ...plain } = { left: true, ...node };
  await join(dir, plain, {}, begun?.left === true);
  betweenSteps();
  removeReplacement(dir);
  return undefined;
}

export async function changePolicy(
  cluster: OpenCluster,
  policy: string,
  options: ChangeOptions,
): Promise<CohortPlan | undefined> {
  const { dir } = cluster;
  needSupervisor(cluster);
  const goal = goalOf(wishFor(cluster, { policy }));
  return reachOrPlan(
    cluster,
    () => goal,
    options,
    () => {
      // First what is wanted, so that orchestrators and later changes of the cohort know it, too.
      setPolicy(cluster, policy);
      betweenSteps();
      tellSupervisor(dir);
      betweenSteps();
    },
  );
}
