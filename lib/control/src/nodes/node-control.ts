/** quorate node stop|start|restart|kill */
import { codeOf, messageOf } from "@quorate/common";
import {
  defaultDetectorOptions,
  noLsn,
  pauseLeftMs,
  successors,
  toldIn,
  whyNotStopped,
  whyUnable,
} from "@quorate/consensus";
import { type ControlAction, connectSidecar } from "@quorate/proto";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { type ClusterNode, findNode, type Shard } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { handOver } from "../leader/change-leader.ts";
import { say } from "../report.ts";
import { isStreaming } from "../status/cluster-status.ts";
import { leaderAmong } from "./bring-up-step.ts";
import { withSession } from "./cohort.ts";
import { requireSessions } from "./refusing-followers.ts";
import { failureOf } from "./rolling.ts";

/** Of time in which no node advances: a stop may take as long as its checkpoint. */
const idleTimeoutMs = 60_000;
const requestDeadlineMs = 86_400_000;
/** For long transactions, before a leader that is to restart hands over. */
const handOverWaitSeconds = 5;
const rejoinTimeoutMs = 30_000;

export type OperatorAction = Extract<ControlAction, "start" | "stop" | "restart" | "kill">;

const done: Record<OperatorAction, string> = {
  start: "started",
  stop: "stopped",
  restart: "restarted",
  kill: "killed",
};

/** Returns the process that runs then. */
async function ask(node: ClusterNode, action: OperatorAction, signal: AbortSignal): Promise<number | null> {
  const client = connectSidecar(grpcAddress(node));
  try {
    const reply = await client
      .control({ action }, { deadlineMs: requestDeadlineMs, signal })
      .catch((error: unknown) => {
        const todo =
          codeOf(error) === "rpc_refused"
            ? 'start its service, or a local cluster with "quorate up"'
            : '"quorate status" shows whether it has done what was asked';
        throw cliErrors.error(
          "node_unreachable",
          `the sidecar of ${node.id} doesn't answer (${messageOf(error)}): ${todo}`,
        );
      });
    if (!reply.ok) {
      throw cliErrors.error("refused", `${node.id} refused to ${action}: ${reply.refusal.message}`);
    }
    const { pid, postgres } = reply.status;
    const hasData = postgres !== "absent" && postgres !== "cloning";
    const what = hasData ? done[action] : "has no data yet, and starts after it has been copied";
    say(`${node.id}: ${what}${pid === null ? "" : `, process ${pid}`}`);
    return pid;
  } finally {
    client.close();
  }
}

/** A Postgres that can't start is seen in its status, long before the request ends. */
async function askAndWatch(
  session: CohortSession,
  node: ClusterNode,
  action: OperatorAction,
): Promise<number | null> {
  const giveUp = new AbortController();
  const asked = ask(node, action, giveUp.signal);
  const failure = action === "start" || action === "restart" ? failureOf(session, node.id) : () => undefined;
  let answered = false;
  const settled = asked
    .catch(() => undefined)
    .then(() => {
      answered = true;
      return "";
    });
  const watched = session.waitWhileAdvancing(() => (answered ? "" : failure()), idleTimeoutMs, say);
  const problem = await Promise.race([settled, watched]);
  giveUp.abort();
  if (problem) {
    throw cliErrors.error("refused", `${problem}. Its sidecar keeps trying`);
  }
  return asked;
}

function refuseToEndWrites(session: CohortSession, { id }: ClusterNode): void {
  const why = whyNotStopped(session.observation(), id, defaultDetectorOptions.silentMs);
  if (why !== null) {
    const leads = leaderAmong(session.statuses())?.node === id;
    const because = leads ? ", because it leads and the other nodes couldn't elect a successor" : "";
    throw cliErrors.error(
      "refused",
      `without ${id}, NO WRITE IS POSSIBLE${because} (${why}). Nothing was changed. To stop it anyway, add --force`,
    );
  }
}

/**
 * A restart is often the cure for a leader that is in trouble, so it is never refused: if the handover fails, the leader
 * restarts all the same. Returns the new process, if the node has restarted as a follower of its successor.
 */
async function handOverFirst(session: CohortSession, id: string): Promise<number | null> {
  const leader = leaderAmong(session.statuses());
  if (leader?.node !== id) {
    return null;
  }
  const observation = session.observation();
  const flushed = new Map(session.statuses().map((status) => [status.node, status.flushedLsn ?? noLsn]));
  const to = successors(observation, leader.node, flushed).find((each) => {
    const status = session.status(each);
    return status !== undefined && isStreaming(status, leader) && whyUnable(status, "lead") === undefined;
  });
  if (to === undefined || pauseLeftMs(toldIn(observation)) > 0) {
    const why = to === undefined ? "no other node can take over" : "automatic failover is paused";
    say(`${id} leads, and ${why}, so writes wait until it has restarted`);
    return null;
  }
  say(`handing the leadership over from ${id} to ${to}`);
  const problem = await handOver(session, leader, to, { wait: handOverWaitSeconds });
  if (problem !== undefined) {
    say(`the handover has failed, so ${id} restarts as the leader: ${problem}`);
    return null;
  }
  const restarted = (): number | undefined => {
    const status = session.status(leader.node);
    return status?.postgres === "running" && status.pid !== leader.pid
      ? (status.pid ?? undefined)
      : undefined;
  };
  const failure = failureOf(session, leader.node);
  const outcome = await session.waitWhileAdvancing(() => restarted() ?? failure(), rejoinTimeoutMs, say);
  if (typeof outcome === "string") {
    throw cliErrors.error("refused", `${outcome}. Its sidecar keeps trying`);
  }
  if (outcome !== undefined) {
    say(`${id}: restarted, process ${outcome}`);
  }
  return outcome ?? null;
}

export async function nodeControl(
  cluster: Shard,
  action: OperatorAction,
  id: string,
  { force = false }: { force?: boolean } = {},
) {
  const node = findNode(cluster, id);
  const pid = await withSession(cluster, async (session) => {
    if (action === "stop" && !force) {
      refuseToEndWrites(session, node);
    }
    const startedMs = performance.now();
    const record = (outcome: string, ok: boolean): Promise<void> =>
      session.record({
        kind: "planned",
        row: `node_${action}`,
        reason: `an operator ran "quorate node ${action} ${id}"`,
        outcome,
        ok,
        durationMs: Math.round(performance.now() - startedMs),
        node: id,
      });
    try {
      const restarted = action === "restart" ? await handOverFirst(session, id) : null;
      const running = restarted ?? (await askAndWatch(session, node, action));
      if (action === "restart") {
        await requireSessions(session, id, running);
      }
      await record(`${id}: ${done[action]}`, true);
      return running;
    } catch (error) {
      await record(messageOf(error), false);
      throw error;
    }
  });
  return { node: id, action, pid };
}
