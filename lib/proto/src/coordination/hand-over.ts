/** A planned leader change, for operators and for a leader that is asked to stop. */
import { setTimeout as delay } from "node:timers/promises";
import { messageOf } from "@quorate/common";
import {
  beginPlannedChange,
  type PlannedChangeEffect,
  type PlannedChangeEvent,
  type PlannedChangeRequest,
  type PlannedChangeState,
  stepPlannedChange,
} from "@quorate/consensus";
import type { CohortSession } from "./cohort-session.ts";
import { type Preparation, prepareHandOver } from "./hand-over-preparation.ts";

export { askLeader } from "./hand-over-preparation.ts";

const progressDeadlineMs = 500;
const progressIntervalMs = 5;

/**
 * Undefined if it worked, otherwise the reason (then the old leader continues). Without `readiness` the pause begins at
 * once.
 */
export async function changeAsPlanned(
  session: CohortSession,
  request: PlannedChangeRequest,
  say: (line: string) => void,
  readiness?: Preparation,
): Promise<string | undefined> {
  const { to, reason } = request;
  const startedMs = performance.now();
  const problem =
    (readiness && (await prepareHandOver(session, request, readiness, say))) ??
    (await new PlannedChange(session, request, say).run());
  await session.record({
    kind: "planned",
    row: "switchover",
    reason,
    outcome: problem ?? `${to} leads`,
    ok: problem === undefined,
    durationMs: Math.round(performance.now() - startedMs),
    node: to,
  });
  return problem;
}

/** The shell of the core's planned change. */
class PlannedChange {
  readonly #session: CohortSession;
  readonly #request: PlannedChangeRequest;
  readonly #say: (line: string) => void;
  #state: PlannedChangeState | undefined;
  #timer: NodeJS.Timeout | undefined;
  #finish: (problem: string | undefined) => void = () => undefined;
  /** Answers that must arrive before the end: the old leader must know that it may continue. */
  readonly #pending = new Set<Promise<void>>();

  constructor(session: CohortSession, request: PlannedChangeRequest, say: (line: string) => void) {
    this.#session = session;
    this.#request = request;
    this.#say = say;
  }

  async run(): Promise<string | undefined> {
    const finished = new Promise<string | undefined>((resolve) => {
      this.#finish = resolve;
    });
    const step = beginPlannedChange(this.#request);
    this.#state = step.state;
    for (const effect of step.effects) {
      this.#perform(effect);
    }
    const problem = await finished;
    clearTimeout(this.#timer);
    await Promise.all(this.#pending);
    return problem;
  }

  #dispatch(event: PlannedChangeEvent): void {
    if (this.#state === undefined) {
      return;
    }
    const { state, effects } = stepPlannedChange(this.#state, event);
    this.#state = state;
    for (const effect of effects) {
      this.#perform(effect);
    }
  }

  #perform(effect: PlannedChangeEffect): void {
    switch (effect.kind) {
      case "quiesce": {
        const done = this.#quiesce(effect).finally(() => this.#pending.delete(done));
        this.#pending.add(done);
        return;
      }
      case "timer":
        this.#timer = setTimeout(() => this.#dispatch({ kind: "timer" }), effect.afterMs);
        void this.#reportProgress();
        return;
      case "changeLeader":
        void this.#session
          .changeLeader({ reason: effect.reason, candidate: effect.candidate }, 0)
          .then((outcome) => this.#dispatch({ kind: "changed", outcome }));
        return;
      case "finished":
        this.#finish(effect.ok ? undefined : effect.reason);
        return;
    }
  }

  async #quiesce({ node, term, on, timeoutMs }: PlannedChangeEffect & { kind: "quiesce" }): Promise<void> {
    const client = this.#session.client(node);
    const failed = (reason: string): void => {
      if (on) {
        this.#dispatch({ kind: "quiesceFailed", reason });
      }
    };
    if (client === undefined) {
      return failed("no connection");
    }
    try {
      const reply = await client.quiesce({ term, on, timeoutMs });
      if (!reply.ok) {
        failed(reply.refusal.message);
      } else if (on && reply.lsn === null) {
        failed("it didn't report the end of its log");
      } else if (on && reply.lsn !== null) {
        this.#say(`${node} holds new transactions; the running ones are done`);
        this.#dispatch({ kind: "quiesced", lsn: reply.lsn });
      }
    } catch (error) {
      failed(messageOf(error));
    }
  }

  /**
   * Feeds the intended leader's statuses to the core until it has caught up. They are asked for: the position in one
   * that comes by itself may be a quarter of a second old, and all writers wait.
   */
  async #reportProgress(): Promise<void> {
    while (this.#state?.kind === "catchingUp") {
      const status = await this.#session
        .client(this.#request.to)
        ?.getStatus({ deadlineMs: progressDeadlineMs })
        .catch(() => undefined);
      if (status !== undefined && status.flushedLsn !== null) {
        const { node, leader, term, flushedLsn, appliedLsn } = status;
        this.#dispatch({ kind: "progress", node, leader, term, flushedLsn, appliedLsn });
      }
      if (this.#state.kind === "catchingUp") {
        await delay(progressIntervalMs);
      }
    }
  }
}
