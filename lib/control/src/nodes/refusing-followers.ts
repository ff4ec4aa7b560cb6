/**
 * A follower can stream, and count towards the quorum, although it accepts no session. Clients can't use it, so a
 * restart isn't complete until it does, and no other node should go down meanwhile.
 */
import { whyNoSessions, whyUnable } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import type { CohortSession } from "@quorate/proto/coordination/cohort-session.ts";
import { cliErrors } from "../error-codes.ts";
import { checkJob } from "../jobs/steps.ts";
import { say } from "../report.ts";
import { acceptsSessions, isStreaming } from "../status/cluster-status.ts";
import { leaderAmong } from "./bring-up-step.ts";

/** The usual cause is a long transaction on the leader, such as that of a batch job. */
const refusalTimeoutMs = 3_600_000;
const tellEveryMs = 30_000;
/** A job that was cancelled ends after this time. */
const lookEveryMs = 2_000;
/** A node's check of its login has a result within a few seconds after it has begun to stream. */
const verdictTimeoutMs = 20_000;

/** Returns the node's own report, with its advice. It is undefined while the node hasn't found that it refuses. */
export function refusalOf(status: NodeStatus | undefined): string | undefined {
  const check = whyNoSessions(status);
  return check && `${status?.node}: ${check.reason.replace(/\.$/, "")}. ${check.mend}`;
}

/** A broken server is left out, because waiting doesn't help it. */
export function refusalsAmong(statuses: readonly NodeStatus[]): string[] {
  const leader = leaderAmong(statuses);
  return statuses
    .filter((status) => isStreaming(status, leader) && whyUnable(status, "serve") === undefined)
    .flatMap((status) => refusalOf(status) ?? []);
}

/** Returns false if `refusals` still returns some after an hour. It says what it waits for. */
export async function outlastRefusals(
  session: Pick<CohortSession, "waitFor">,
  refusals: () => readonly string[],
  tell: (line: string) => void,
): Promise<boolean> {
  for (let waitedMs = 0; waitedMs < refusalTimeoutMs; waitedMs += lookEveryMs) {
    checkJob();
    for (const refusal of waitedMs % tellEveryMs === 0 ? refusals() : []) {
      tell(`waiting, while clients continue: ${refusal}`);
    }
    if (await session.waitFor(() => refusals().length === 0 || undefined, lookEveryMs)) {
      return true;
    }
  }
  return false;
}

/** After the restart of one node, whose new postmaster is `pid`. Without a leader there is nothing to wait for. */
export async function requireSessions(session: CohortSession, id: string, pid: number | null): Promise<void> {
  const verdict = (): string | undefined => {
    const statuses = session.statuses();
    const status = statuses.find(({ node }) => node === id);
    if (pid === null || status === undefined || leaderAmong(statuses) === undefined) {
      return "";
    }
    return status.pid !== pid ? undefined : acceptsSessions(status) ? "" : refusalOf(status);
  };
  const refusal = await session.waitFor(verdict, verdictTimeoutMs);
  if (refusal === undefined) {
    say(
      `${id} accepts no session yet. Take no other node down until "quorate status" shows only "streaming" for it`,
    );
  } else if (refusal !== "") {
    throw cliErrors.error("refused", `${id} has restarted, but ${refusal.slice(`${id}: `.length)}`);
  }
}
