/** What the general path and the fast path share for a read of several shards that is its own transaction. */
import { nextStamp } from "../connections/clock.ts";
import { Failure } from "../connections/messages.ts";
import type { Planned } from "../routing/statements.ts";
import type { Context } from "./context.ts";
import { needsNoRest, type Outcome, piecesCall, type Question } from "./pieces.ts";

/** Returns the request for one attempt, with a new stamp. The session's read has a name until `readsAloneAs` drops it. */
export function callAlone(
  { transactions }: Pick<Context, "transactions">,
  { text, parameters, gatherer, formats, merges }: Omit<Question, "alone" | "temporary">,
  now: bigint,
  tries: number,
): Buffer {
  const stamp = nextStamp(tries);
  // As quorate.pieces() names it. Transactions count seconds, so in a deadlock it seems the youngest.
  transactions.readsAloneAs(`${now} ${stamp}`);
  const alone = { stamp, nowUs: now };
  return piecesCall({ text, parameters, gatherer, formats, merges, alone, temporary: undefined });
}

export const isDeadlock = (error: unknown): boolean => error instanceof Failure && error.code === "40P01";

/** A SERIALIZABLE read must stay open on all shards until each has checked it. */
export const needsBlockOnShards = (error: unknown): boolean =>
  error instanceof Failure && error.code === "0A000" && error.condition === "needs_block";

/**
 * The fingerprints of statements that have needed no rest. A text with literal values is new each time, and would otherwise
 * get a BEGIN and a ROLLBACK on the gatherer. A wrong guess only costs another attempt.
 */
const withoutRest = new Set<number>();
const maxWithoutRest = 10_000;

export const expectsNoRest = ({ outcome }: Planned, fingerprint: number): boolean =>
  outcome === undefined ? withoutRest.has(fingerprint) : needsNoRest(outcome);

/** Undefined: nothing is known of the statement any more. */
export function noteOutcome(plan: Planned, fingerprint: number, kind: Outcome["kind"] | undefined): void {
  void (withoutRest.size >= maxWithoutRest && withoutRest.clear());
  withoutRest[needsNoRest(kind) ? "add" : "delete"](fingerprint);
  plan.outcome = kind;
}
