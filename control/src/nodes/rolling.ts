/**
 * quorate cluster restart: one node after the other, the leader last and after it has handed over,
 * so that clients notice one short pause and no error.
 */
import { messageOf } from "@quorate/common";
import {
  cohortIds,
  defaultDetectorOptions,
  type NodeId,
  nodeId,
  noLsn,
  whyNotStopped,
} from "@quorate/consensus";
import type { CohortSession } from "@quorate/orchestrator/shell/cohort-session.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { type HandOverOptions, handOver } from "../leader/change-leader.ts";
import { warnBeforeRestarts } from "../leader/lacking-slots.ts";
import { chooseSuccessor } from "../leader/successor.ts";
import { findNode, type OpenCluster } from "../providers/local/files.ts";
import { note, say } from "../report.ts";
import { isStreaming } from "../status/cluster-status.ts";
import { leaderAmong } from "./bring-up-step.ts";
import { type ChangeOptions, withSession } from "./cohort.ts";

/** Of time in which no node advances. */
const streamTimeoutMs = 120_000;
const restartDeadlineMs = 86_400_000;
const tell = (line: string): void => say(`  ${line}`);

type RestartPlan = { readonly steps: readonly string[] };

/** Everybody streams, and has replayed enough to be elected: only then may one go down. */
export async function whole(session: CohortSession, why: string): Promise<void> {
  const missing = (): string[] => {
    const leader = leaderAmong(session.statuses());
    if (leader === undefined) {
      return ["a leader"];
    }
    // A new node may copy for hours, and no commit waits for it.
    const cohort = session.observation().rulesets.flatMap(cohortIds);
    return session
      .statuses()
      .filter(({ node, postgres }) => cohort.includes(node) || postgres === "running")
      .filter(
        (status) =>
          !status.operatorStopped &&
          !(isStreaming(status, leader) && status.consistent) &&
          status.node !== leader.node,
      )
      .map(({ node }) => node);
  };
  const done = await session.waitWhileAdvancing(
    () => missing().length === 0 || undefined,
    streamTimeoutMs,
    tell,
  );
  if (done === undefined) {
    throw cliErrors.error(
      "refused",
      `${why}, but ${missing().join(", ")} did not come back in time: see "quorate status", then run the command again`,
    );
  }
}

export async function rollingRestart(
  cluster: OpenCluster,
  names: readonly string[],
  options: ChangeOptions & HandOverOptions,
): Promise<RestartPlan | undefined> {
  for (const name of names) {
    findNode(cluster, name);
  }
  return withSession(cluster, (session) => {
    refuseIfAway(session, names.length > 0 ? names : cluster.file.nodes.map(({ id }) => id));
    return restartAll(session, cluster, names, options);
  });
}

/** While a machine is away, only nodes that the cluster can spare are restarted. */
function refuseIfAway(session: CohortSession, names: readonly string[]): void {
  const observation = session.observation();
  const away = observation.rulesets.flatMap(cohortIds).filter((id) => session.status(id) === undefined);
  const isSpare = (id: NodeId): boolean =>
    !away.includes(id) && whyNotStopped(observation, id, defaultDetectorOptions.silentMs) === null;
  if (away.length > 0 && !names.map(nodeId).every(isSpare)) {
    throw cliErrors.error(
      "refused",
      `a restart needs a complete cluster, but ${away.join(", ")} can't be reached. Nothing was changed`,
    );
  }
}

export async function restartAll(
  session: CohortSession,
  { file }: OpenCluster,
  names: readonly string[],
  options: ChangeOptions & HandOverOptions,
): Promise<RestartPlan | undefined> {
  const leader = leaderAmong(session.statuses());
  if (leader === undefined) {
    throw cliErrors.error("no_leader", 'no node leads: see "quorate status"');
  }
  const wanted = (names.length > 0 ? names : file.nodes.map(({ id }) => id)).map(nodeId);
  const order = [...wanted.filter((id) => id !== leader.node), ...wanted.filter((id) => id === leader.node)];
  await warnBeforeRestarts(session, order);
  if (options.dryRun === true) {
    return tellPlan(order, leader.node);
  }
  await whole(session, "a restart needs a complete cluster");
  for (const id of order) {
    await leave(session, id, options);
    betweenSteps();
    await restart(session, id);
    betweenSteps();
  }
  return undefined;
}

function tellPlan(order: readonly NodeId[], leader: NodeId): RestartPlan {
  const steps = order.flatMap((id) => [
    ...(id === leader ? [`hand the leadership over from ${id} to the most advanced follower`] : []),
    `restart Postgres of ${id}, and wait until it streams again`,
  ]);
  for (const [index, step] of steps.entries()) {
    note(`${index + 1}. ${step}`);
  }
  return { steps };
}

/** If it leads, and another node may. A single node restarts as it is, and its gateway holds the requests. */
export async function leave(
  session: CohortSession,
  id: NodeId,
  options: HandOverOptions = {},
): Promise<void> {
  const leader = leaderAmong(session.statuses());
  if (leader === undefined) {
    throw cliErrors.error("no_leader", "no node leads now");
  }
  if (leader.node !== id || session.observation().rulesets.every(({ leaders }) => leaders.size === 1)) {
    return;
  }
  const flushed = new Map(session.statuses().map((status) => [status.node, status.flushedLsn ?? noLsn]));
  const to = chooseSuccessor({ observation: session.observation(), leader: id, flushed });
  say(`handing the leadership over from ${id} to ${to}`);
  const problem = await handOver(session, leader, to, options);
  if (problem !== undefined) {
    throw cliErrors.error("leader_change_failed", problem);
  }
  await whole(session, `${to} leads now`);
}

/**
 * Says why a Postgres that is being started can't. What was so before says nothing about this start. A restart begins
 * with a stop: until then the sidecar may still be trying by itself, with the old settings.
 */
export function failureOf(
  session: Pick<CohortSession, "status">,
  id: NodeId,
  action: "start" | "restart" = "start",
): () => string | undefined {
  const begins = (): boolean =>
    action === "restart"
      ? session.status(id)?.postgres === "stopped"
      : session.status(id)?.postgres !== "failed";
  let began = begins();
  return () => {
    const status = session.status(id);
    began ||= begins();
    return began && status?.postgres === "failed"
      ? `Postgres of ${id} can't start: ${status.lastExit}`
      : undefined;
  };
}

/** Its Postgres restarts and answers. One that can't start is seen in its status, long before the request ends. */
export async function startAgain(session: CohortSession, id: NodeId): Promise<void> {
  const before = session.status(id);
  const client = session.client(id);
  if (client === undefined) {
    throw cliErrors.error("node_unreachable", `${id}: no connection`);
  }
  let refusal: string | undefined;
  void client.control({ action: "restart" }, { deadlineMs: restartDeadlineMs }).then(
    (reply) => {
      refusal = reply.ok ? undefined : reply.refusal.message;
    },
    (error: unknown) => {
      refusal = messageOf(error);
    },
  );
  const failure = failureOf(session, id, "restart");
  const problem = await session.waitWhileAdvancing(
    () => {
      const status = session.status(id);
      if (status?.postgres === "running" && status.pid !== before?.pid) {
        return "";
      }
      return failure() ?? (refusal === undefined ? undefined : `${id} didn't restart: ${refusal}`);
    },
    streamTimeoutMs,
    tell,
  );
  if (problem !== "") {
    throw cliErrors.error(
      "refused",
      problem ?? `${id} didn't restart, and did nothing for ${streamTimeoutMs / 1_000} s`,
    );
  }
}

async function restart(session: CohortSession, id: NodeId): Promise<void> {
  const startedMs = performance.now();
  await startAgain(session, id);
  await whole(session, `${id} was restarted`);
  say(
    `${id} was restarted and ${session.status(id)?.state === "leader" ? "leads" : "streams"} again after ${Math.round(performance.now() - startedMs)} ms`,
  );
}
