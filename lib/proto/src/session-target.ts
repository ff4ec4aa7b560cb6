/**
 * A target names a session together with the statement and the transaction that it had when it was listed, as in
 * `2b1f5d12ab-3f9a1c07`. So a signal can't hit work that its sender hasn't seen. A bare id stands for any work.
 */
import { createHash } from "node:crypto";

export const targetPattern = /^[0-9a-f]{10}(-[0-9a-f]{8})?$/;

/** Any values that change when the statement or the transaction does. */
export type Work = { readonly statement: unknown; readonly transaction: unknown };

const markOf = (value: unknown): string =>
  createHash("sha256").update(JSON.stringify(value)).digest("hex").slice(0, 4);

/** All idle periods of a session are alike, because ending it then rolls nothing back. */
export const targetOf = (id: string, work: Work | "idle"): string =>
  work === "idle" ? `${id}-00000000` : `${id}-${markOf(work.statement)}${markOf(work.transaction)}`;

export const idIn = (target: string): string => target.split("-")[0] ?? "";

/** Whether a signal for `shown` may reach the session whose target is `present` now. */
export function isStillMeant(action: "cancel" | "end", shown: string, present: string): boolean {
  const [before, now] = [shown, present].map((target) => target.split("-")[1]);
  if (before === undefined) {
    return true;
  }
  return before.slice(0, 4) === now?.slice(0, 4) || (action === "end" && before.slice(4) === now?.slice(4));
}
