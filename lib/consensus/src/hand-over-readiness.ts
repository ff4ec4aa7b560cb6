/**
 * What comes before a planned change, while no client waits: the next leader replays, long transactions end, and the
 * leader makes a checkpoint, because it restarts as a follower and replays everything since the last one.
 */

import type { NodeId } from "./types.ts";

export type OpenTransaction = {
  readonly pid: number;
  readonly user: string;
  readonly database: string;
  readonly application: string;
  readonly state: string;
  readonly ageMs: number;
  /** A session of Quorate's own, or one that waits for a prepared transaction: probably no obstacle. */
  readonly excused: boolean;
};

/** What the leader says. */
export type HandOverFacts = {
  /** The oldest first. */
  readonly transactions: readonly OpenTransaction[];
  readonly sinceCheckpointBytes: number;
  readonly checkpointing: boolean;
};

export type ReadinessLook = {
  readonly nowMs: number;
  readonly leader: NodeId;
  readonly to: NodeId;
  /** Null: its release can't tell, or it didn't answer. */
  readonly facts: HandOverFacts | null;
  readonly streams: boolean;
  /** What `to` must still receive and replay. */
  readonly backlogBytes: bigint;
};

export type ReadinessOptions = {
  /** For long transactions, and for a backlog that doesn't shrink. */
  readonly waitMs: number;
  /** The next leader may replay during the pause. */
  readonly force: boolean;
};

export const defaultReadinessOptions: ReadinessOptions = { waitMs: 60_000, force: false };

export type Readiness = {
  readonly lookedAtMs: number | null;
  /** Time that long transactions have taken, and that the backlog hasn't shrunk. */
  readonly waitedMs: number;
  readonly leastBacklogBytes: bigint | null;
  /** How much WAL there was before each checkpoint so far. */
  readonly checkpoints: readonly number[];
  readonly failedDrain: { readonly reason: string; readonly againAtMs: number } | null;
  readonly last: ReadinessStep["kind"] | "replay";
};

export const initialReadiness: Readiness = {
  lookedAtMs: null,
  waitedMs: 0,
  leastBacklogBytes: null,
  checkpoints: [],
  failedDrain: null,
  last: "checkpoint",
};

export type ReadinessStep =
  /** `topic` stays the same while only the numbers in `reason` change. */
  | { readonly kind: "wait"; readonly topic: string; readonly reason: string }
  | { readonly kind: "checkpoint"; readonly topic: string; readonly reason: string }
  /** Quiesce for at most so long. If that works, the planned change begins. */
  | { readonly kind: "drain"; readonly timeoutMs: number }
  | { readonly kind: "giveUp"; readonly reason: string };

/** Replaying so much takes a fraction of a second. */
export const harmlessWalBytes = 16 * 1024 * 1024;
const maxCheckpoints = 4;
const maxNamed = 3;

/** Where transactions of a few seconds always overlap, a handover needs a longer pause. It gets one late. */
function drainMs(waitedMs: number): number {
  return Math.min(10_000, 1_000 + Math.round(waitedMs / 6));
}

export function megabytes(bytes: bigint | number): string {
  return `${Math.ceil(Number(bytes) / 2 ** 20)} MB`;
}

export function describeTransactions(transactions: readonly OpenTransaction[]): string {
  const named = transactions.slice(0, maxNamed).map(({ pid, user, database, application, state, ageMs }) => {
    const program = application === "" ? "" : `, application ${application}`;
    return `pid ${pid} (user ${user}, database ${database}${program}, ${state}, open for ${Math.round(ageMs / 1_000)} s)`;
  });
  const more = transactions.length - named.length;
  return `${named.join(", ")}${more > 0 ? ` and ${more} more` : ""}`;
}

export function afterFailedDrain(state: Readiness, nowMs: number, reason: string): Readiness {
  return { ...state, failedDrain: { reason, againAtMs: nowMs + 3 * drainMs(state.waitedMs) } };
}

export function stepReadiness(
  before: Readiness,
  look: ReadinessLook,
  options: ReadinessOptions,
): { readonly state: Readiness; readonly step: ReadinessStep } {
  const { nowMs, leader, to, facts, backlogBytes } = look;
  const shrinks = before.leastBacklogBytes === null || backlogBytes < before.leastBacklogBytes;
  const passedMs = before.last === "checkpoint" ? 0 : nowMs - (before.lookedAtMs ?? nowMs);
  const waitedMs = before.last === "replay" && shrinks ? 0 : before.waitedMs + passedMs;
  const state = { ...before, lookedAtMs: nowMs, waitedMs };
  const wait = (topic: string, reason: string, advice: string, more: Partial<Readiness> = {}) => {
    const step: ReadinessStep =
      waitedMs >= options.waitMs
        ? { kind: "giveUp", reason: `${reason}. ${leader} still leads. ${advice}` }
        : { kind: "wait", topic, reason };
    return { state: { ...state, last: "wait" as const, ...more }, step };
  };
  if (!look.streams) {
    return wait("stream", `${to} doesn't stream from ${leader}`, 'See "quorate explain"');
  }
  if (backlogBytes > harmlessWalBytes && !options.force) {
    return wait(
      "replay",
      `${to} has ${megabytes(backlogBytes)} of WAL to replay`,
      `Choose another node, or end what holds up its replay. With "quorate switchover --force", writes wait while it replays`,
      { last: "replay", leastBacklogBytes: shrinks ? backlogBytes : before.leastBacklogBytes },
    );
  }
  const { failedDrain, checkpoints } = state;
  const long = (facts?.transactions ?? []).filter(
    ({ ageMs, excused }) => ageMs >= drainMs(waitedMs) && (!excused || failedDrain !== null),
  );
  if (long[0] !== undefined) {
    return wait(
      `pid ${long[0].pid}`,
      `${leader} has ${long.length === 1 ? "a long transaction" : "long transactions"}: ${describeTransactions(long)}`,
      `Wait longer with --wait, or end it on ${leader} with: SELECT pg_terminate_backend(${long[0].pid})`,
    );
  }
  if (failedDrain !== null && (nowMs < failedDrain.againAtMs || waitedMs >= options.waitMs)) {
    return wait("drain", `${leader} did not quiesce: ${failedDrain.reason}`, "Wait longer with --wait");
  }
  const bytes = facts?.sinceCheckpointBytes ?? 0;
  // Under heavy load each checkpoint leaves WAL for the next. Another one helps only if that gets less.
  const helps = before.last !== "checkpoint" || bytes < (checkpoints.at(-1) ?? Infinity) / 2;
  const begins = bytes > harmlessWalBytes && helps && checkpoints.length < maxCheckpoints;
  if (facts?.checkpointing === true || begins) {
    const reason = `${leader} makes a checkpoint, so that it needn't replay ${megabytes(bytes)} of WAL as a follower`;
    return facts?.checkpointing === true
      ? { state: { ...state, last: "checkpoint" }, step: { kind: "wait", topic: "checkpoint", reason } }
      : {
          state: { ...state, last: "checkpoint", checkpoints: [...checkpoints, bytes] },
          step: { kind: "checkpoint", topic: "checkpoint", reason },
        };
  }
  return { state: { ...state, last: "drain" }, step: { kind: "drain", timeoutMs: drainMs(waitedMs) } };
}
