/**
 * The only place outside the gateway that reads Quorate's own messages. It reads two kinds: those of earlier releases,
 * which send no condition, and stored texts that have no field beside them. Where such a text is written, it is marked
 * as frozen, and tests/message-texts.test.ts fails if it changes. Pure.
 */
import type { Condition } from "./conditions.ts";

// --- Nodes of releases 0.1 and 0.2. These are released exports, and the commands that work with every release use them.

export const saysRevoked = (message: string): boolean => /the certificate of \S+ is revoked/.test(message);

const oldErrors: readonly (readonly [RegExp, Condition])[] = [
  [/has no operation/, "unknown_operation"],
  [/somebody else/, "concurrent_change"],
  [/major upgrade/, "major_upgrade"],
  [/cluster's token/, "wrong_token"],
  [/it is missing/, "directory_missing"],
  [/: wait until it follows$/, "not_following"],
];

export const conditionInOldError = (message: string): Condition | undefined =>
  saysRevoked(message) ? "certificate_revoked" : oldErrors.find(([pattern]) => pattern.test(message))?.[1];

/** For a description without the field `lackOfRoom`. */
export const lackOfRoomInOldWarnings = (warnings: readonly string[]): string | undefined =>
  warnings.find((warning) => warning.startsWith("no room for "));

/** For a description without the field `recoveryProblem`. */
export const recoveryProblemInOldWarnings = (warnings: readonly string[]): string | undefined =>
  warnings.find((warning) => warning.startsWith("the recovery"));

/** For a reply to `use` without the field `runsWorkflow`. */
export const workflowInOldReasons = (busy: readonly string[]): boolean =>
  busy.some((why) => why.includes("a workflow runs"));

/** How the control socket of an earlier extension refuses a rule that it can't parse. */
export const saysUnreadableRule = (message: string): boolean => message.includes("is no rule");

// --- Stored texts

/** A node's `lastExit` begins with the way in which Postgres ended. Then Postgres's own last error may follow. */
export function readLastExit(lastExit: string): { how: "exited" | "stopped" | "other"; error: string } {
  const [exited, error = ""] = /^exit code [^:]*(?:: (.*))?/s.exec(lastExit) ?? [];
  if (exited !== undefined) {
    return { how: "exited", error };
  }
  return { how: lastExit.startsWith("stopped") ? "stopped" : "other", error };
}

/** Whether the problem in a workflow's record is that a server is out of reach. */
export const saysServerIsAway = (problem: string): boolean => /can't connect|doesn't answer/.test(problem);

/** Whether a saved file is what "quorate shard plan" prints without --json. */
export const isPrintedPlan = (text: string): boolean => /^\s*(reading the catalogs|Tenants:)/.test(text);

// --- Advice that doesn't apply where a message is quoted

export const withoutRetryAdvice = (message: string): string => message.replace(/; Quorate keeps trying$/, "");

export const withoutWaitAdvice = (message: string): string => message.replace(/: wait until it follows$/, "");
