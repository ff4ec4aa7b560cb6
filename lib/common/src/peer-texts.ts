/**
 * The only place outside the gateway that reads Quorate's own messages, which are texts that have no field beside them.
 * Where such a text is written, it is marked as frozen, and tests/message-texts.test.ts fails if it changes. Pure.
 */

// --- What the TLS layer passes on as a text

export const saysRevoked = (message: string): boolean => /the certificate of \S+ is revoked/.test(message);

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
