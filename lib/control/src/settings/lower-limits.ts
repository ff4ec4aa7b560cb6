/**
 * Part of quorate cluster set: lowers the limits that followers need as high as their leader. Every node starts as a
 * follower, so one must go below its leader. That one then leads, and the others take its values from the log.
 */
import { type NodeId, noLsn, successors } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { manage } from "@quorate/proto/management.ts";
import { findNode, type Shard } from "../deployment/deployment.ts";
import { grpcAddress } from "../deployment/observe.ts";
import { cliErrors } from "../error-codes.ts";
import { commitStep } from "../jobs/steps.ts";
import { handOver } from "../leader/change-leader.ts";
import { chooseSuccessor } from "../leader/successor.ts";
import { leaderAmong } from "../nodes/bring-up-step.ts";
import { restartAll, whole } from "../nodes/rolling.ts";
import { say } from "../report.ts";

const checkpointMs = 3_600_000;

function leaderIn(session: CohortSession): NodeStatus {
  const leader = leaderAmong(session.statuses());
  if (leader === undefined) {
    throw cliErrors.error("no_leader", "no node leads now");
  }
  return leader;
}

/** `high`: for each node that runs with higher limits than it should, their names. */
export async function lowerLimits(
  session: CohortSession,
  cluster: Shard,
  high: ReadonlyMap<NodeId, string[]>,
): Promise<void> {
  const addressOf = (id: NodeId): string => grpcAddress(findNode(cluster, id));
  // A start must not replay what was written under the higher limits.
  const checkpoint = (): Promise<string> => {
    const { node } = leaderIn(session);
    say(`waiting for a checkpoint on ${node}`);
    return manage(addressOf(node), "checkpoint", {}, checkpointMs);
  };
  const prepare = (id: NodeId, after: string, ahead: string[] = []): Promise<boolean> =>
    manage(
      addressOf(id),
      "prepareLowering",
      id === leaderIn(session).node ? { ahead } : { after, ahead },
      checkpointMs,
    );

  await whole(session, "lower limits need a complete cluster");
  const leader = leaderIn(session).node;
  const names = high.get(leader);
  if (names !== undefined) {
    const observation = session.observation();
    const flushed = new Map(session.statuses().map((status) => [status.node, status.flushedLsn ?? noLsn]));
    const first = observation.rulesets.every(({ leaders }) => leaders.size === 1)
      ? leader
      : (successors(observation, leader, flushed).find((id) => high.has(id)) ??
        chooseSuccessor({ observation, leader, flushed }));
    await prepare(first, await checkpoint(), names);
    await restartAll(session, cluster, [first], {});
    await commitStep(`a handover to ${first}`);
    if (first !== leaderIn(session).node) {
      say(
        `handing the leadership over from ${leaderIn(session).node} to ${first}, which has the lower limits`,
      );
      const problem = await handOver(session, leaderIn(session), first);
      if (problem !== undefined) {
        throw cliErrors.error("leader_change_failed", problem);
      }
      await whole(session, `${first} leads now`);
    }
  }
  const followers = [...high.keys()].filter((id) => id !== leaderIn(session).node);
  const after = followers.length === 0 ? "" : await checkpoint();
  for (const id of followers) {
    if (await prepare(id, after)) {
      await restartAll(session, cluster, [id], {});
    }
  }
}
