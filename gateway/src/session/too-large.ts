/**
 * A result that is larger than its client may have. The server is asked to cancel the statement. If the error certainly
 * means that nothing was changed, the client gets no more rows. Otherwise it gets all that comes, and the server decides
 * how it ends: a client is never told that something failed which was committed.
 */

import { flushBytes } from "@quorate/wire/build.ts";
import { txFailed, txIdle } from "@quorate/wire/codec.ts";
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import type { ResultLimits } from "../backend/result.ts";
import { nature } from "../facts/nature.ts";
import type { Branch } from "./branch.ts";
import { type Resume, restore } from "./restore.ts";

/** Other requests are on their way behind it: the cancel request must not come so late that it hits one of them. */
const pipelinedMs = 250;

/** True: the client gets no more of it. */
export function tooLarge(branch: Branch, server: Connection, limit: keyof ResultLimits): boolean {
  const { session, pool } = branch;
  const { ledger, cancels, answers, link } = server;
  const error = errorOf(limit, pool.limits[limit]);
  const cut = mayCut(branch, server);
  answers.result.becomes(cut ? "cut" : "too large");
  cancels.because(error);
  if (cut && session.unsynced) {
    // Its Sync waits until it is known how this ends, and without one the server would keep the end to itself.
    link.send(flushBytes, 0, flushBytes.length);
  }
  pool.host.later(ledger.countReady() > 1 ? pipelinedMs : 0, () => {
    const { state } = answers.result;
    if (branch.server === server && cancels.reason === error && (state === "cut" || state === "too large")) {
      session.host.cancelRequest(branch, server);
    }
  });
  return cut;
}

function mayCut({ session }: Branch, { ledger, status }: Connection): boolean {
  if (session.gone || session.input.inParts || ledger.hasEffects) {
    return false;
  }
  const worst = session.request?.nature ?? nature.commits;
  // A sharded session sends BEGIN with the first statement.
  const isInBlock =
    status !== txIdle || (session.link.whole !== undefined && session.request?.begins === true);
  return isInBlock ? worst !== nature.commits && ledger.countReady() <= 1 : worst === nature.reads;
}

function errorOf(limit: keyof ResultLimits, max: number): WireError {
  const text = limit === "resultRows" ? `has more than ${max} rows` : `is larger than ${max} bytes`;
  return wireError("ERROR", "53400", `canceling statement: its result ${text}`, {
    hint: `Ask for less (WHERE, LIMIT), or raise limits.${limit} of the gateway, for all clients or in overrides for this user or database.`,
  });
}

/** The server has come to the end of a statement that has failed for the client: so the transaction has to fail there. */
export function failTransaction(branch: Branch, server: Connection, resume: Resume): boolean {
  const { session } = branch;
  if (session.gone || session.unsynced || server.ledger.length > 0) {
    return false;
  }
  restore(branch, server, `ROLLBACK TO "result larger than the gateway allows"`, txFailed, resume);
  return true;
}
