/** A node that is asked to stop: a leader hands over first, and Postgres never waits for a quorum that is gone. */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { isShutDown } from "@quorate/backup/control-file.ts";
import { sleep } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import {
  changeProblem,
  describeSlotLoss,
  harmlessWalBytes,
  type NodeId,
  noLsn,
  strainOf,
  successors,
} from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { askLeader, changeAsPlanned } from "@quorate/proto/coordination/hand-over.ts";
import { awaitCopies, listSlots } from "@quorate/proto/coordination/slot-list.ts";
import { waitingSegmentsIn } from "./backup/archive-watch.ts";
import { openSession } from "./cluster/cohort-changes.ts";
import { longPauseMs } from "./drain.ts";
import { meetsRule } from "./roles.ts";
import type { SidecarNode } from "./sidecar-node.ts";

/** These times are short, so that a stop without open transactions fits the ten seconds of `docker stop`. A busy host gets more. */
const hearMs = 1_000;
const handOverMs = 6_000;
/**
 * The stop waits this long for a checkpoint, which shortens this node's next start. A longer checkpoint continues
 * meanwhile.
 */
const checkpointMs = 1_500;
/** For the copy of a slot that was made a moment ago. */
const copiesMs = 2_000;
const shortPauseMs = 1_000;
const catchUpTimeoutMs = 1_000;
/** The followers' streams also end when the last checkpoint has got its quorum. Then Postgres ends within this time. */
const lastStepsMs = 500;
/**
 * A Postgres that archives its last WAL gets this long instead. The archive command gives up on a silent repository
 * sooner.
 */
const lastArchivingMs = 8_000;

async function archivesLastWal(data: string): Promise<boolean> {
  try {
    const control = await readFile(join(data, "global/pg_control"));
    return isShutDown(control) && (await waitingSegmentsIn(data)).length > 0;
  } catch {
    return false;
  }
}

async function lastSteps(data: string): Promise<void> {
  const untilMs = performance.now() + lastArchivingMs;
  await sleep(lastStepsMs);
  while (performance.now() < untilMs && (await archivesLastWal(data))) {
    await sleep(lastStepsMs);
  }
}

function followersOf(session: CohortSession, { node, term }: NodeStatus): NodeId[] {
  const follows = (each: NodeStatus): boolean =>
    each.leader === node && each.promisedTerm <= term && each.receiver?.state === "streaming";
  return session
    .statuses()
    .filter(follows)
    .map((each) => each.node);
}

/** Tells whether the other nodes can elect a leader without this one. */
function isDispensable(session: CohortSession, own: NodeStatus): boolean {
  const others = session
    .statuses()
    .filter(({ node, postgres }) => node !== own.node && postgres === "running");
  return changeProblem(session.observation().rulesets, new Set(others.map(({ node }) => node))) === null;
}

async function handOver(
  session: CohortSession,
  node: SidecarNode,
  own: NodeStatus,
  quiesceTimeoutMs = shortPauseMs,
): Promise<void> {
  const flushed = new Map(session.statuses().map((status) => [status.node, status.flushedLsn ?? noLsn]));
  const [to] = successors(session.observation(), own.node, flushed);
  if (to === undefined || !isDispensable(session, own)) {
    return node.logger.warn("stopping without a successor: no other node can lead");
  }
  if (((await askLeader(own, false, checkpointMs / 3))?.sinceCheckpointBytes ?? 0) > harmlessWalBytes) {
    await askLeader(own, true, checkpointMs);
  }
  const server = { socketDirectory: nodePaths(node.config.dir).run, port: node.config.ports.postgres };
  const listed = listSlots(server, hearMs).catch(() => undefined);
  const slots = (await Promise.race([listed, sleep(hearMs / 2)])) ?? own.allSlots ?? [];
  const losses = await awaitCopies(session, slots, to, copiesMs);
  for (const loss of losses) {
    node.logger.warn({ slot: loss.name }, describeSlotLoss(loss, to));
  }
  const lost =
    losses.length === 0 ? "" : `; ${to} lacks the slots ${losses.map(({ name }) => name).join(", ")}`;
  const reason = `${own.node} is asked to stop${lost}`;
  const options = { quiesceTimeoutMs, catchUpTimeoutMs };
  const request = { leader: own.node, term: own.term, to, reason, options };
  const problem = await changeAsPlanned(session, request, (line) => node.logger.info(line));
  if (problem === undefined) {
    return node.logger.info(`${to} has taken over`);
  }
  node.logger.warn({ problem }, "could not hand over as planned: open transactions are cut");
  if (node.status().state === "leader") {
    await session.changeLeader({ reason }, 0);
  }
}

async function hearOthers(session: CohortSession, timeoutMs: number): Promise<void> {
  await session.waitFor(
    () => session.watched().every((each) => each.reachable || each.lastEnd !== undefined) || undefined,
    timeoutMs,
  );
}

/** For a leader that is about to restart its Postgres. It still leads afterwards if no other node can. */
export async function handOverLeadership(node: SidecarNode, peers: readonly string[]): Promise<void> {
  const session = openSession(node.status(), peers, node.logger);
  try {
    await hearOthers(session, handOverMs);
    const own = node.status();
    await (own.state === "leader" && handOver(session, node, own));
  } finally {
    session.close();
  }
}

type Stop = {
  /** The other nodes continue, so a leader hands over. */
  readonly alone: boolean;
  /** The result of the drain. */
  readonly pausesLong?: boolean;
  /** Settles when this node's own gateway has stopped. */
  readonly clientsGone?: Promise<unknown>;
  /** Ends the node's servers. A leader must answer its coordinator until it has handed over. */
  readonly shutdown: AbortController;
};

export async function stopAsPlanned(
  node: SidecarNode,
  peers: readonly string[],
  { alone, pausesLong, clientsGone, shutdown }: Stop,
): Promise<void> {
  node.supervisor.startNoMore();
  if (node.status().inRecovery) {
    await clientsGone;
  }
  // A follower may have been elected meanwhile.
  const own = node.status();
  if (own.inRecovery || peers.length === 0) {
    await clientsGone;
    shutdown.abort();
    return node.end("stop");
  }
  const session = openSession(own, peers, node.logger);
  const moreMs = 4 * Math.min(5_000, strainOf(own.delays));
  await hearOthers(session, hearMs + moreMs);
  if (alone && own.state === "leader") {
    const pauseMs = pausesLong ? longPauseMs : shortPauseMs;
    const withinMs = handOverMs + moreMs + pauseMs - shortPauseMs;
    const inVain = session.waitFor(() => !isDispensable(session, own) || undefined, withinMs);
    await Promise.race([handOver(session, node, own, pauseMs), inVain]);
  }
  await clientsGone;
  shutdown.abort();
  const ended = node.end("stop");
  const watch = async (): Promise<void> => {
    if (await session.waitFor(() => !meetsRule(own, followersOf(session, own)) || undefined, 86_400_000)) {
      if (node.status().promisedTerm <= own.term) {
        await lastSteps(nodePaths(node.config.dir).data);
      }
      node.supervisor.hurry();
    }
  };
  void watch();
  await ended.finally(() => session.close());
}
