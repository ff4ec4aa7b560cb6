/** A node that has missed the rollout of a bundle restarts its Postgres by itself, without holding up commits. */
import { manage } from "@quorate/proto/management.ts";
import { peerAddresses } from "../backup/peers.ts";
import { handOverLeadership } from "../planned-stop.ts";
import { followsLeader, leadsWithQuorum } from "../roles.ts";
import type { SidecarNode } from "../sidecar-node.ts";

type Restart = {
  readonly why: string;
  /** For how long the restart has been due. */
  readonly waitedMs: number;
  /** False once the sidecar ends or the node is suspended. */
  readonly isWanted: () => boolean;
};

/** A restart that would hold up commits first waits this long for an absent node to come back. */
const patienceMs = 20_000;
/** The followers go first, so that the leader has a successor with the bundle. */
const leaderWaitsMs = 30_000;
const askMs = 2_000;

/** Returns without a restart if it isn't this node's turn. */
export async function restartInTurn(
  node: SidecarNode,
  peers: readonly string[],
  { why, waitedMs, isWanted }: Restart,
): Promise<void> {
  const { supervisor, logger } = node;
  const { run } = supervisor;
  const status = node.status();
  const cohort = peerAddresses(status.ruleset?.text);
  const leader = cohort.find(({ id }) => id === status.leader)?.grpc;
  if (leadsWithQuorum(status)) {
    if (cohort.length > 1 && waitedMs < leaderWaitsMs) {
      return;
    }
    await (cohort.length > 1 && isWanted() && handOverLeadership(node, peers));
    // As a follower it asks the new leader for its turn.
    if (node.status().state !== "leader") {
      return;
    }
  } else {
    const request = { node: status.node, insists: waitedMs > patienceMs };
    if (
      !followsLeader(status) ||
      leader === undefined ||
      !(await manage(leader, "restartTurn", request, askMs))
    ) {
      return;
    }
  }
  if (isWanted() && node.hold === undefined && supervisor.run === run && supervisor.phase === "running") {
    logger.info(`restarting Postgres: ${why}`);
    await supervisor.restart("fast", run);
  }
}
