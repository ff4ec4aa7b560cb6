/** The shell of the core's hand-over-readiness.ts: all that comes before a planned change. */
import { codeOf, hostPort, messageOf, sleep } from "@quorate/common";
import {
  afterFailedDrain,
  backlogOf,
  type HandOverFacts,
  initialReadiness,
  noLsn,
  type PlannedChangeRequest,
  type ReadinessOptions,
  stepReadiness,
} from "@quorate/consensus";
import type { NodeStatus } from "../index.ts";
import { manage } from "../management.ts";
import type { CohortSession } from "./cohort-session.ts";

const askTimeoutMs = 10_000;
const lookAgainMs = 250;
const sayAgainMs = 10_000;

/**
 * Returns null for a sidecar that doesn't answer, or a Postgres without a free connection. The handover then does
 * without these facts.
 */
export function askLeader(
  { host, grpcPort }: NodeStatus,
  checkpoint: boolean,
  timeoutMs = askTimeoutMs,
): Promise<HandOverFacts | null> {
  return manage(hostPort(host, grpcPort), "prepareHandOver", { checkpoint }, timeoutMs).catch(() => null);
}

export type Preparation = ReadinessOptions & {
  /** Is asked just before clients are held, and returns why the handover is no longer wanted. */
  readonly obstacle?: () => Promise<string | undefined>;
};

/**
 * Returns undefined when the leader holds new transactions and the running ones are done. Otherwise it returns the
 * reason, and the leader continues.
 */
export async function prepareHandOver(
  session: CohortSession,
  { leader, term, to }: PlannedChangeRequest,
  options: Preparation,
  say: (line: string) => void,
): Promise<string | undefined> {
  let state = initialReadiness;
  let said = { topic: "", atMs: 0 };
  let checkpoint = false;
  for (;;) {
    const own = session.status(leader);
    const client = session.client(leader);
    if (own?.state !== "leader" || own.term !== term || client === undefined) {
      return `${leader} no longer leads term ${term}, or can't be reached`;
    }
    // The leader's position is from before the follower's, so that new WAL doesn't count as a backlog.
    const facts = await askLeader(own, checkpoint);
    const next = await session
      .client(to)
      ?.getStatus()
      .catch(() => undefined);
    const look = {
      nowMs: performance.now(),
      leader,
      to,
      facts,
      streams: next?.leader === leader && next.receiver?.state === "streaming",
      backlogBytes: backlogOf({ appliedLsn: next?.appliedLsn }, own.commitLsn ?? noLsn) ?? 0n,
    };
    const { state: after, step } = stepReadiness(state, look, options);
    state = after;
    checkpoint = step.kind === "checkpoint";
    if (step.kind === "giveUp") {
      return step.reason;
    }
    if (step.kind === "drain") {
      const obstacle = await options.obstacle?.();
      if (obstacle !== undefined) {
        return obstacle;
      }
      try {
        const reply = await client.quiesce({ term, on: true, timeoutMs: step.timeoutMs });
        if (reply.ok) {
          return undefined;
        }
        if (reply.refusal.code !== "timeout") {
          return `${leader} did not quiesce: ${reply.refusal.message}`;
        }
        state = afterFailedDrain(state, performance.now(), reply.refusal.message);
      } catch (error) {
        if (codeOf(error) !== "rpc_timeout") {
          return `${leader} did not quiesce: ${messageOf(error)}`;
        }
        state = afterFailedDrain(state, performance.now(), messageOf(error));
      }
      continue;
    }
    if (step.topic !== said.topic || look.nowMs - said.atMs >= sayAgainMs) {
      say(step.topic === "checkpoint" ? step.reason : `waiting, while clients continue: ${step.reason}`);
      said = { topic: step.topic, atMs: look.nowMs };
    }
    if (step.topic !== "checkpoint") {
      await sleep(lookAgainMs);
    }
  }
}
