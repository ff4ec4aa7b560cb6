/** Before an operator's leader change: a failover slot is lost if the next leader has no copy of it. */
import { sleep } from "@quorate/common";
import type { NodeId } from "@quorate/consensus";
import type { CohortSession } from "@quorate/orchestrator/shell/cohort-session.ts";
import type { NodeStatus } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import { say } from "./voice.ts";

const waitMs = 5_000;
const againMs = 500;

/** None if one of the two doesn't know its slots. */
function lacking(session: CohortSession, leader: NodeStatus | undefined, to: NodeId): string[] {
  const copies = session.status(to)?.slots;
  const originals = leader === undefined ? undefined : session.status(leader.node)?.slots;
  return copies === undefined || originals === undefined
    ? []
    : originals.filter((name) => !copies.includes(name));
}

export function warnOfSlots(session: CohortSession, leader: NodeStatus | undefined, to: NodeId): void {
  for (const name of lacking(session, leader, to)) {
    say(`warning: ${to} has no copy of the logical slot ${name}. The slot is lost when ${to} leads`);
  }
}

/** Nothing is held meanwhile. The wait is short, because a copy may need traffic that never comes. */
export async function waitForSlots(session: CohortSession, leader: NodeStatus, to: NodeId): Promise<void> {
  const [name] = lacking(session, leader, to);
  const next = session.status(to);
  if (name === undefined || next === undefined) {
    return;
  }
  say(`  waiting up to ${waitMs / 1_000} s until ${to} has copies of the logical slots`);
  const untilMs = performance.now() + waitMs;
  while (lacking(session, leader, to).length > 0 && performance.now() < untilMs) {
    // The question wakes PostgreSQL's copier, which may sleep for 30 s.
    await manage(`${next.host}:${next.grpcPort}`, "lacksSlot", { name }, againMs).catch(() => undefined);
    await sleep(againMs);
  }
  warnOfSlots(session, leader, to);
}
