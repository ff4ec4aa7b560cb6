/** Before an operator's leader change: names the slots that the next leader lacks, and waits a little for copies. */
import {
  describeSlotLoss,
  isOfWorkflow,
  lostSlots,
  type NodeId,
  noLsn,
  type SlotLoss,
  type SlotOfLeader,
  slotsInStatus,
  successors,
} from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { awaitCopies, listSlots } from "@quorate/proto/coordination/slot-list.ts";
import { withSocketOf } from "../deployment/superuser.ts";
import { leaderAmong } from "../nodes/bring-up-step.ts";
import { say } from "../report.ts";
import { lossNotAccepted } from "./loss-not-accepted.ts";

const askMs = 3_000;
const waitMs = 5_000;

/** Its status lacks a slot that was made a moment ago. */
async function slotsOf(leader: NodeStatus): Promise<readonly SlotOfLeader[]> {
  const place = { host: leader.host, ports: { grpc: leader.grpcPort, postgres: leader.pgPort } };
  const asked = await withSocketOf(place, (server) => listSlots(server, askMs)).catch(() => undefined);
  return asked ?? slotsInStatus(leader);
}

function warn(losses: readonly SlotLoss[], to: NodeId): readonly SlotLoss[] {
  for (const loss of losses) {
    say(`warning: ${describeSlotLoss(loss, to)}`);
  }
  return losses;
}

/** For a failover, which doesn't ask the leader. */
export function warnOfKnownSlots(
  session: CohortSession,
  leader: NodeStatus | undefined,
  to: NodeId,
): readonly SlotLoss[] {
  return warn(lostSlots(slotsInStatus(leader ?? {}), session.status(to) ?? {}), to);
}

/** For a dry run. */
export async function warnOfSlots(
  session: CohortSession,
  leader: NodeStatus,
  to: NodeId,
): Promise<readonly SlotLoss[]> {
  return warn(lostSlots(await slotsOf(leader), session.status(to) ?? {}), to);
}

/** Before these nodes restart one after the other, and the leader among them hands over. */
export async function warnBeforeRestarts(session: CohortSession, ids: readonly string[]): Promise<void> {
  const leader = leaderAmong(session.statuses());
  const flushed = new Map(session.statuses().map((status) => [status.node, status.flushedLsn ?? noLsn]));
  const [to] = successors(session.observation(), leader?.node, flushed);
  if (leader !== undefined && to !== undefined && ids.includes(leader.node)) {
    await warnOfSlots(session, leader, to);
  }
}

/** The wait is short, because a follower that lacks a slot's WAL gets a copy only when the consumer reads on. */
export async function waitForSlots(
  session: CohortSession,
  leader: NodeStatus,
  to: NodeId,
  mayLose = true,
): Promise<void> {
  const slots = await slotsOf(leader);
  if (lostSlots(slots, session.status(to) ?? {}).some(({ why }) => why === "not_copied")) {
    say(`  waiting up to ${waitMs / 1_000} s until ${to} has copies of the logical slots`);
  }
  const losses = await awaitCopies(session, slots, to, waitMs);
  // A workflow whose slot is lost copies again by itself.
  const lost = losses.filter(({ name, why }) => why === "not_copied" && !isOfWorkflow(name));
  if (!mayLose && lost.length > 0) {
    throw lossNotAccepted(
      lost.map(({ name }) => `${to} has no copy of the logical slot ${name}`),
      "Let the slot's consumer catch up",
    );
  }
  warn(losses, to);
}
