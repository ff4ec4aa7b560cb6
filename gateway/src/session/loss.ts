/** Carries out what a session gets whose server connection is lost. */

import { readyForQuery } from "@quorate/wire/build.ts";
import { txFailed, txIdle } from "@quorate/wire/codec.ts";
import { errorBytes, type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import { secondLoss } from "../backend/losses.ts";
import { nature } from "../facts/nature.ts";
import { terminated } from "./aim.ts";
import type { Branch } from "./branch.ts";
import { aborted, requestLost } from "./loss-errors.ts";
import { type Loss, type LossRow, lossRowOf, type RequestState } from "./loss-rows.ts";
import { lost, skipping } from "./phase.ts";
import { losesServerBefore, noteLoss, repeat, repeatable, repeatIfItStops } from "./repeats.ts";
import type { Session } from "./session.ts";

export function pinnedSessionLost(reason: string, inFlight: boolean): WireError {
  return wireError("FATAL", "57P01", `the server connection of this session was lost: ${reason}`, {
    detail: inFlight ? "Whether the request in flight was executed is unknown." : "No request was in flight.",
    hint: "The session's state on the server is lost. Connect again.",
  });
}

export function serverLost(
  branch: Branch,
  server: Connection | undefined,
  reason: string,
  lastError: Buffer | undefined,
): void {
  const { session, pool } = branch;
  if (session.gone) {
    session.host.clientGone(session);
  }
  if (server === undefined || session.gone) {
    return;
  }
  if (server.usage.endsHolder && lastError === undefined && !server.inMessage) {
    session.fatal(terminated);
    return;
  }
  const loss = lossOf(branch, server, lastError !== undefined);
  const row = lossRowOf(loss);
  // It was asked for a description, or what a request that waits to be repeated may have written.
  const wasAsked = row.remedy === "another server" || (session.request?.waiting !== undefined && !loss.tied);
  if (wasAsked && !server.reader && losesServerBefore(branch, server)) {
    branch.cancelWaiting(secondLoss);
    return;
  }
  switch (row.remedy) {
    case "another server":
      session.request?.unask();
      branch.acquire(pool);
      return;
    case "repeated if it stops":
      session.request?.noteSeen(server.answers.seen);
      repeatIfItStops(branch, server);
      return;
    case "repeated":
      session.request?.noteSeen(server.answers.seen);
      if (session.request?.redo !== "elsewhere") {
        noteLoss(branch, server.endpoint);
        session.request?.setMayHaveRun(true);
      }
      repeat(branch);
      return;
    case "session ends":
      if (lastError === undefined && !loss.torn) {
        session.send(errorBytes(pinnedSessionLost(reason, isInFlight(loss, server))));
      }
      session.link.close();
      return;
    default:
      goOnWithout(branch, server, loss, row, reason);
  }
}

function fateOf(branch: Branch, server: Connection): RequestState {
  const { request, phase } = branch.session;
  if (phase.kind === "catching up" || request?.asksFirst === true) {
    return "untouched";
  }
  if (request?.redo === "ended") {
    return "ended";
  }
  return request?.redo === "elsewhere" || repeatable(branch, server, "lost") ? "repeatable" : "final";
}

function lossOf(branch: Branch, server: Connection, told: boolean): Loss {
  const { session, pinning } = branch;
  const { request, phase } = session;
  const worst = request?.nature ?? nature.reads;
  return {
    torn: server.inMessage,
    request: fateOf(branch, server),
    tied: told || !pinning.none || phase.kind === "looking",
    transaction: server.status === txIdle ? "none" : "open",
    requests: server.ledger.countReady(),
    // A Sync that came while the server copied in was ignored: another has to come.
    unsynced: session.unsynced || server.ledger.copiesUnsynced,
    worst,
    serversLost: request?.isSecondServer(server.usage.connectedAtMs, server.endpoint.term) === true ? 2 : 1,
  };
}

/** The client awaits an answer. */
const isInFlight = ({ requests, unsynced }: Loss, { ledger }: Connection): boolean =>
  requests > 0 || (unsynced && ledger.length > 0);

/** The session continues, and the client learns what happened to its requests. */
function goOnWithout(branch: Branch, server: Connection, loss: Loss, row: LossRow, reason: string): void {
  const { session } = branch;
  const { phase, request } = session;
  const { unsynced, requests } = loss;
  const begun = loss.transaction === "open";
  if (phase.kind === "restoring") {
    session.send(readyForQuery(phase.status));
  }
  branch.tellChanges();
  session.transactionOver();
  request?.synced(); // nothing of it follows
  session.requestOver(); // a request that waits to be repeated continues
  const error = row.error?.(reason, server.lastWords?.detail);
  if (error !== undefined && !isInFlight(loss, server)) {
    session.to(lost({ error, begun }));
  } else if (error !== undefined) {
    const failed = begun && row.remedy === "rolled back";
    const left = failed ? { error: aborted, begun } : undefined;
    if (unsynced) {
      session.to(skipping(left));
    } else if (left !== undefined) {
      session.to(lost(left));
    }
    session.send(errorBytes(error));
    endRequests(session, requests, failed ? txFailed : txIdle);
    if (unsynced && requests > 0) {
      session.send(errorBytes(requestLost)); // for the one whose Sync is still to come
    }
  }
  branch.goOn();
}

/** One ReadyForQuery for each request that is owed one. */
function endRequests(session: Session, owed: number, status: number): void {
  for (let each = 0; each < owed; each++) {
    if (each > 0) {
      session.send(errorBytes(requestLost));
    }
    session.send(readyForQuery(status));
  }
  session.link.resume();
}
