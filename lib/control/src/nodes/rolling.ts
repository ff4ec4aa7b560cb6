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
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { z } from "zod";
import { findNode, type Shard } from "../deployment/deployment.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { checkJob, commitStep, decided, isResumed } from "../jobs/steps.ts";
import { type HandOverOptions, handOver } from "../leader/change-leader.ts";
import { warnBeforeRestarts } from "../leader/lacking-slots.ts";
import { chooseSuccessor } from "../leader/successor.ts";
import { note, say } from "../report.ts";
import { acceptsSessions, isStreaming } from "../status/cluster-status.ts";
import { leaderAmong } from "./bring-up-step.ts";
import { type ChangeOptions, withSession } from "./cohort.ts";
import { outlastRefusals, refusalOf, refusalsAmong } from "./refusing-followers.ts";
import { nextRestartStep, type RestartView } from "./restart-planner.ts";

/** Of time in which no node advances. */
const streamTimeoutMs = 120_000;
/** How often a wait for followers that refuse sessions may begin again, for example after a leader change. */
const maxRefusals = 10;
const restartDeadlineMs = 86_400_000;
const tell = (line: string): void => say(`  ${line}`);

export type RestartPlan = { readonly steps: readonly string[] };

export type RestartOptions = ChangeOptions & HandOverOptions;

/** What keeps the shard from being whole. `next` is about to restart, which may cure it, so it need only stream. */
function missingIn(session: CohortSession, next?: NodeId): string[] {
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
        !(
          isStreaming(status, leader) && (status.node === next ? status.consistent : acceptsSessions(status))
        ) &&
        status.node !== leader.node,
    )
    .map(({ node }) => node);
}

/** Everybody streams and accepts sessions: only then may one go down. */
export async function whole(session: CohortSession, why: string, next?: NodeId): Promise<void> {
  const missing = (): string[] => missingIn(session, next);
  const refusals = (): string[] =>
    refusalsAmong(
      session.statuses().filter(({ node, state }) => state === "leader" || missing().includes(node)),
    );
  const look = () => (missing().length === 0 ? "whole" : refusals().length > 0 ? "refuses" : undefined);
  for (let round = 0; round < maxRefusals; round++) {
    const found = await session.waitWhileAdvancing(look, streamTimeoutMs, tell);
    if (found === "whole") {
      return;
    }
    if (found === undefined || !(await outlastRefusals(session, refusals, tell))) {
      break;
    }
  }
  const reasons = session
    .statuses()
    .filter(({ node }) => missing().includes(node))
    .flatMap((status) => refusalOf(status) ?? []);
  const message = `${why}, but ${missing().join(", ")} did not come back in time: see "quorate status", then run the command again`;
  throw cliErrors.error("refused", [message, ...reasons].join("\n  "));
}

/** By node. Null: none ran. A node that didn't answer is absent. */
const postmastersSchema = z.record(z.string(), z.int().nullable());
type Postmasters = z.infer<typeof postmastersSchema>;

const postmastersOf = (session: CohortSession, ids: readonly NodeId[]): Postmasters =>
  Object.fromEntries(
    session.statuses().flatMap(({ node, pid }) => (ids.includes(node) ? [[node, pid]] : [])),
  );

/** Its Postgres has started since then. */
export function hasRestarted(session: CohortSession, id: NodeId, before: number | null | undefined): boolean {
  const status = session.status(id);
  return before !== undefined && status?.postgres === "running" && status.pid !== before;
}

const idsOf = ({ file }: Shard, names: readonly string[]): NodeId[] =>
  (names.length > 0 ? names : file.nodes.map(({ id }) => id)).map(nodeId);

/** A job's next runner leaves out the nodes that have restarted since the first one began. */
export async function rollingRestart(
  cluster: Shard,
  names: readonly string[],
  options: RestartOptions,
): Promise<RestartPlan | undefined> {
  for (const name of names) {
    findNode(cluster, name);
  }
  const ids = idsOf(cluster, names);
  return withSession(cluster, async (session) => {
    const away = awayFor(session, ids);
    if (away.length > 0) {
      throw unreachable(away, "Nothing was changed");
    }
    await announce(session, ids);
    if (options.dryRun === true) {
      return tellPlan(session, ids);
    }
    const key = `postmasters of ${cluster.file.cluster}`;
    const before = await decided(key, postmastersSchema, () => postmastersOf(session, ids));
    await restartInTurn(session, options, {
      ...restartOf(session, ids, before),
      async admit(id) {
        if (
          !(await session.waitFor(() => awayFor(session, [id]).length === 0 || undefined, streamTimeoutMs))
        ) {
          throw unreachable(awayFor(session, [id]), `${id} was not restarted`);
        }
      },
    });
    return undefined;
  });
}

/** While a machine is away, only nodes that the cluster can spare are restarted. Empty: these may be. */
function awayFor(session: CohortSession, ids: readonly NodeId[]): NodeId[] {
  const observation = session.observation();
  const away = observation.rulesets.flatMap(cohortIds).filter((id) => session.status(id) === undefined);
  const isSpare = (id: NodeId): boolean =>
    !away.includes(id) && whyNotStopped(observation, id, defaultDetectorOptions.silentMs) === null;
  return away.length > 0 && !ids.every(isSpare) ? away : [];
}

const unreachable = (away: readonly NodeId[], outcome: string): Error =>
  cliErrors.error(
    "refused",
    `a restart needs a complete cluster, but ${away.join(", ")} can't be reached. ${outcome}`,
  );

async function announce(session: CohortSession, ids: readonly NodeId[]): Promise<void> {
  if (leaderAmong(session.statuses()) === undefined && !isResumed()) {
    throw cliErrors.error("no_leader", 'no node leads: see "quorate status"');
  }
  await warnBeforeRestarts(session, ids);
}

/** For a caller that knows by itself whether a restart is still needed. */
export async function restartAll(
  session: CohortSession,
  cluster: Shard,
  names: readonly string[],
  options: HandOverOptions,
): Promise<void> {
  const ids = idsOf(cluster, names);
  await announce(session, ids);
  // One that is starting now may have read its files already.
  await whole(session, "a restart needs a complete cluster", refusingAmong(session, ids));
  await restartInTurn(session, options, restartOf(session, ids, postmastersOf(session, ids)));
}

export interface Turns {
  readonly ids: readonly NodeId[];
  /** For messages, like "an upgrade". */
  readonly what: string;
  isFinished(id: NodeId): boolean;
  /** Such a node goes first, and doesn't wait for the others. */
  isBroken?(id: NodeId): boolean;
  /** Returns when the node may take its turn. */
  admit?(id: NodeId): Promise<void>;
  /** The node doesn't lead, unless no other may. */
  take(id: NodeId, isBroken: boolean): Promise<void>;
}

const restartOf = (session: CohortSession, ids: readonly NodeId[], before: Postmasters): Turns => ({
  ids,
  what: "a restart",
  isFinished: (id) => hasRestarted(session, id, before[id]),
  async take(id) {
    betweenSteps();
    await restartNode(session, id, before[id]);
    betweenSteps();
  },
});

const refusingAmong = (session: CohortSession, ids: readonly NodeId[]): NodeId | undefined =>
  ids.find((id) => session.status(id)?.state !== "leader" && refusalOf(session.status(id)) !== undefined);

/** A follower that refuses sessions goes first, because all others would wait for it. */
function viewOf(session: CohortSession, due: readonly NodeId[]): RestartView<NodeId> {
  const first = refusingAmong(session, due);
  return {
    due: first === undefined ? due : [first, ...due.filter((id) => id !== first)],
    broken: [],
    leader: leaderAmong(session.statuses())?.node,
    isWhole: missingIn(session, first).length === 0,
    hasSuccessor: session.observation().rulesets.some(({ leaders }) => leaders.size > 1),
  };
}

/** Each node gets at most one turn. */
export async function restartInTurn(
  session: CohortSession,
  options: HandOverOptions,
  turns: Turns,
): Promise<void> {
  const finished = new Set<NodeId>();
  for (;;) {
    for (const id of turns.ids.filter(turns.isFinished)) {
      finished.add(id);
    }
    const due = turns.ids.filter((id) => !finished.has(id));
    const broken = due.filter((id) => turns.isBroken?.(id) === true);
    const step = nextRestartStep({ ...viewOf(session, due), broken });
    if (!("node" in step)) {
      if (step.kind === "done") {
        return;
      }
      await whole(session, `${turns.what} needs a complete cluster`, refusingAmong(session, due));
      continue;
    }
    const { node } = step;
    const isBroken = broken.includes(node);
    await turns.admit?.(node);
    await commitStep(`${turns.what} of ${node}`);
    if (!isBroken) {
      // Time has passed, so another node may be down, or this one may lead.
      await whole(session, `${turns.what} needs a complete cluster`, node);
      checkJob();
      await leave(session, node, options);
    }
    await turns.take(node, isBroken);
    finished.add(node);
  }
}

function tellPlan(session: CohortSession, ids: readonly NodeId[]): RestartPlan {
  const steps: string[] = [];
  for (let due = ids; ;) {
    const step = nextRestartStep({ ...viewOf(session, due), isWhole: true });
    if (!("node" in step)) {
      break;
    }
    if (step.kind === "handOver") {
      steps.push(`hand the leadership over from ${step.node} to the most advanced follower`);
    }
    steps.push(`restart Postgres of ${step.node}, and wait until it streams again`);
    due = due.filter((id) => id !== step.node);
  }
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

/**
 * Its Postgres restarts and answers. One that can't start is seen in its status, long before the request ends.
 * `pid`: of the postmaster that is meant. If that has ended, the node doesn't restart once more.
 */
export async function startAgain(session: CohortSession, id: NodeId, pid?: number): Promise<void> {
  const before = pid ?? session.status(id)?.pid;
  const client = session.client(id);
  if (client === undefined) {
    throw cliErrors.error("node_unreachable", `${id}: no connection`);
  }
  let refusal: string | undefined;
  void client
    .control({ action: "restart", ...(pid !== undefined && { pid }) }, { deadlineMs: restartDeadlineMs })
    .then(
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
      if (status?.postgres === "running" && status.pid !== before) {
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

/** Of a whole shard, which is whole again afterwards. `before`: its postmaster when the restart was decided. */
export async function restartNode(
  session: CohortSession,
  id: NodeId,
  before: number | null | undefined,
): Promise<void> {
  const startedMs = performance.now();
  // One that an operator has stopped meanwhile has no postmaster.
  await startAgain(
    session,
    id,
    session.status(id)?.operatorStopped === true ? undefined : (before ?? undefined),
  );
  await whole(session, `${id} was restarted`);
  say(
    `${id} was restarted and ${session.status(id)?.state === "leader" ? "leads" : "streams"} again after ${Math.round(performance.now() - startedMs)} ms`,
  );
}
