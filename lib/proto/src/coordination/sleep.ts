/** Suspends and wakes a cluster for an operator. Both need a running orchestrator. */

import { hostPort } from "@quorate/common";
import type { NodeStatus } from "../index.ts";
import { manage } from "../management.ts";
import type { CohortSession } from "./cohort-session.ts";

const timeoutMs = 60_000;
const errandMs = 20_000;
/** A wake waits this long for the nodes that the leader didn't need. */
const othersMs = 5_000;

const leaderIn = (session: CohortSession): NodeStatus | undefined =>
  session
    .statuses()
    .find(
      ({ state, sleep, term, promisedTerm }) =>
        state === "leader" && sleep === undefined && term === promisedTerm,
    );

export const isAsleep = (statuses: readonly NodeStatus[]): boolean =>
  statuses.some(({ sleep, operatorStopped }) => sleep !== undefined && !operatorStopped);

/** Returns the address of the leader's sidecar. */
export async function wakeCluster(session: CohortSession, withinMs = timeoutMs): Promise<string> {
  const asked = new Set<string>();
  const probe = (): NodeStatus | undefined => {
    for (const { node, sleep } of session.statuses()) {
      if (sleep !== undefined && sleep !== "waking" && !asked.has(node)) {
        asked.add(node);
        void session
          .client(node)
          ?.control({ action: "wake" })
          .catch(() => undefined)
          .then(() => asked.delete(node));
      }
    }
    return leaderIn(session);
  };
  const wasAsleep = isAsleep(session.statuses());
  const { node, host, grpcPort } = await session.require('a leader (see "quorate explain")', probe, withinMs);
  const streams = (each: NodeStatus): boolean =>
    each.node === node || each.operatorStopped || each.receiver?.state === "streaming";
  await session.waitFor(() => !wasAsleep || session.statuses().every(streams) || undefined, othersMs);
  return hostPort(host, grpcPort);
}

/**
 * Wakes the cluster for a command that needs a leader. If it can't elect one, the command goes on anyway, because it
 * may be the repair.
 */
export async function wakeIfAsleep(session: CohortSession): Promise<void> {
  if (isAsleep(session.statuses())) {
    await wakeCluster(session, errandMs).catch(() => undefined);
  }
}

/** Returns false if the cluster was suspended and has been woken again. It throws the leader's refusal. */
export async function suspendCluster(session: CohortSession, force: boolean): Promise<boolean> {
  const first = await session.require(
    'a leader (see "quorate explain")',
    () => leaderIn(session) ?? session.statuses().find(({ sleep }) => sleep === "suspended"),
    timeoutMs,
  );
  await manage(hostPort(first.host, first.grpcPort), "suspend", { force }, 2 * timeoutMs);
  return await untilSuspended(session, first.promisedTerm);
}

/** After the leader of that term has suspended itself. Returns false if the cluster has been woken again. */
export async function untilSuspended(session: CohortSession, term: number): Promise<boolean> {
  const outcome = (): boolean | undefined => {
    const nodes = session.statuses().filter(({ operatorStopped }) => !operatorStopped);
    if (nodes.some(({ promisedTerm }) => promisedTerm > term)) {
      return false;
    }
    return nodes.every(({ sleep, postgres }) => sleep === "suspended" && postgres === "stopped") || undefined;
  };
  return await session.require("an orchestrator to suspend the followers", outcome, timeoutMs);
}
