/**
 * A condition tells a program what an error's code leaves open, so that no decision has to read the message. It is kept
 * in `details.condition`, and calls to a sidecar carry it to the caller. Released error codes can't be split into finer
 * ones, because scripts compare them. docs/internals/formats.md#errors-in-code has the rules.
 */
import { QuorateError } from "./errors.ts";

const conditions = [
  /** The node's release doesn't have the operation. */
  "unknown_operation",
  /** Another command has changed the same thing meanwhile. */
  "concurrent_change",
  /** The operation is refused during a major upgrade. */
  "major_upgrade",
  "certificate_revoked",
  "wrong_token",
  /** The directory of a backup repository doesn't exist. */
  "directory_missing",
  /** The workflow hasn't begun to follow its source yet. */
  "not_following",
  /** A call got no connection or no answer before its deadline. */
  "timed_out",
  /** Nothing listens at the address, there is no route to it, or its name can't be resolved. */
  "unreachable",
  /** A connection failed for another reason, for example in the TLS handshake. */
  "connect_failed",
] as const;

export type Condition = (typeof conditions)[number];

/** Returns undefined for anything else, also for a condition that only a later release knows. */
export const asCondition = (value: unknown): Condition | undefined =>
  conditions.find((each) => each === value);

/** The options for an error with this condition. */
export const withCondition = (condition: Condition | undefined): { details?: { condition: Condition } } =>
  condition === undefined ? {} : { details: { condition } };

/** The condition of any thrown value, or of the first of its causes that has one. */
export function conditionOf(error: unknown): Condition | undefined {
  let current = error;
  for (let depth = 0; current instanceof Error && depth < 8; depth++, current = current.cause) {
    const condition = current instanceof QuorateError ? asCondition(current.details["condition"]) : undefined;
    if (condition !== undefined) {
      return condition;
    }
  }
  return undefined;
}
