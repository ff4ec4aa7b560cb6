/** A statement has ended: it is counted for the console, for traces, and for the limits of results. */
import type { Ended, Result } from "../backend/result.ts";
import type { Branch } from "./branch.ts";
import { noteParts } from "./result-parts.ts";

export function ran({ session, pool }: Branch, fingerprint: number, result: Result, ended: Ended): void {
  if (fingerprint === 0) {
    return;
  }
  const { limits, account, host } = pool;
  const ms = session.activity.executed(session.host.nowMs());
  host.queries.ran(fingerprint, account, ms, result, ended === "failed");
  session.trace?.ran(fingerprint, ms);
  if (limits.resultRows > 0 || limits.resultBytes > 0) {
    noteParts(result, fingerprint, account.mark, ended);
  }
}
