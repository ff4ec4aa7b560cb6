/**
 * A session may keep only so much in the gateway's memory, which all clients share. It ends beyond that, because after a
 * mere error it would still have everything, and only PostgreSQL can fail a transaction exactly.
 */
import { errorBytes, type WireError, wireError } from "@quorate/wire/errors.ts";
import { MemoryEstimate, maxGrowth, maxSessionBytes } from "../backend/memory-estimate.ts";
import { nature } from "../facts/nature.ts";
import { queueHighBytes } from "../transport/transport.ts";
import type { Session } from "./session.ts";

/** An estimate takes time for each statement, so even a session near its limit gets one only after so many bytes. */
const minStepBytes = 1024 * 1024;
/** A connection that is closed while its client sends is reset, and the client might not read the error. */
const lingerMs = 1_000;

export const tooMuchMemory: WireError = wireError(
  "FATAL",
  "53200",
  `this session needs more than ${maxSessionBytes / 2 ** 20} MB of the gateway's memory`,
  { hint: "Close prepared statements and portals when they are no longer needed, and read all answers." },
);

/** How many more bytes a client may send before its session, which has `keptBytes`, could be beyond the limit. */
export const allowanceAt = (keptBytes: number): number =>
  Math.max(minStepBytes, Math.trunc((maxSessionBytes - keptBytes) / maxGrowth));

/** Ends the session if it is beyond the limit. Returns its allowance, or 0 if it is over. */
export function checkMemory(session: Session): number {
  if (session.gone) {
    return 0;
  }
  if (session.link.whole !== undefined) {
    return allowanceAt(0); // the sharded session counts its parts
  }
  const estimate = new MemoryEstimate();
  session.estimateMemory(estimate);
  estimate.add(0, session.branch.server?.ledger.length);
  const bytes = estimate.take();
  if (bytes <= maxSessionBytes) {
    return allowanceAt(bytes);
  }
  const { host, account } = session.branch.pool;
  const { database, user } = account;
  host.log("warn", tooMuchMemoryLine, { peer: session.link.peer, database, user });
  endForMemory(session, tooMuchMemory);
  return 0;
}

export const tooMuchMemoryLine = "a session needs too much memory, so it is ended";

export const mayBeCommitted = (error: WireError): WireError => ({
  ...error,
  code: "08007",
  detail: "A request that has not been answered may have been committed.",
});

export function endForMemory(session: Session, error: WireError): void {
  const { link, branch, request, host } = session;
  // A client that doesn't read would keep its queue, and no error can follow a part of an answer.
  if (link.queued > queueHighBytes || branch.server?.inMessage === true) {
    link.destroy();
  } else {
    const mayCommit = (branch.server?.ledger.length ?? 0) > 0 && request?.nature !== nature.reads;
    session.send(errorBytes(mayCommit ? mayBeCommitted(error) : error));
    link.resume();
    branch.pool.host.later(lingerMs, () => link.destroy());
  }
  session.closed();
  if (branch.server !== undefined) {
    host.cancelAndClose(branch.server, error.message);
  }
}
