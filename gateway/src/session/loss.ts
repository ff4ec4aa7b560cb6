/** Carries out what a session gets whose server connection is lost. */

import { readyForQuery } from "@quorate/wire/build.ts";
import { txIdle } from "@quorate/wire/codec.ts";
import { errorBytes, type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import { secondLoss } from "../backend/losses.ts";
import { namesOutsideEffect } from "../backend/outside-effects.ts";
import type { Verdict } from "../backend/receipts.ts";
import { undoNames } from "../backend/server-errors.ts";
import { nature } from "../facts/nature.ts";
import { terminated } from "./aim.ts";
import type { Branch } from "./branch.ts";
import { type Loss, type LossRow, lossRowOf, type RequestState, rolledBack } from "./loss-rows.ts";
import { losesServerBefore, noteLoss, repeat, repeatable, repeatIfItStops } from "./repeats.ts";
import type { Session } from "./session.ts";
import { failUnanswered } from "./unanswered.ts";
import { checkOutsideFirst, textsOf } from "./writers.ts";

const requestLost = wireError("ERROR", "08006", "the connection to the server was lost");

const whatIsLeft = {
  nothing: "The request in flight has committed nothing.",
  something: "The request in flight was committed, wholly or in part.",
  unknown: "Whether the request in flight was executed is unknown.",
} as const;

export function pinnedSessionLost(
  reason: string,
  inFlight: boolean,
  committed?: Loss["committed"],
): WireError {
  return wireError("FATAL", "57P01", `the server connection of this session was lost: ${reason}`, {
    detail: inFlight ? whatIsLeft[committed ?? "unknown"] : "No request was in flight.",
    hint: "The session's state on the server is lost. Connect again.",
  });
}

/** All that is in flight is one request that leaves a transaction open, so it can't have committed. */
const onlyBegins = ({ request }: Session, { ledger, status }: Connection): boolean =>
  request?.begins === true &&
  request.nature !== nature.commits &&
  !request.unsynced &&
  status === txIdle &&
  ledger.countReady() === 1;

/** Whether to ask the leader what has been committed, before the session hears of the loss. */
export function isInDoubt(branch: Branch, server: Connection): boolean {
  const { session } = branch;
  const { request } = session;
  if (
    request === undefined ||
    session.gone ||
    server.usage.endsHolder ||
    session.link.settlesLosses === true
  ) {
    return false;
  }
  if (isUntouched(session) || request.redo === "ended" || request.redo === "elsewhere") {
    return false;
  }
  const requests = server.ledger.countReady();
  return request.nature === nature.commits
    ? requests > 0 || (request.unsynced && server.ledger.length > 0)
    : requests > 0 && server.status === txIdle && !onlyBegins(session, server);
}

/** A sharded session has its own rules for a transaction that is lost as it begins (fast-path/opening.ts). */
function verdictOf({ session }: Branch, server: Connection): Verdict | undefined {
  const isPlain = session.link.whole === undefined && onlyBegins(session, server);
  return server.verdict ?? (isPlain ? { committed: "nothing", mayActOutside: true } : undefined);
}

/** The request has left nothing at all behind, so it may be repeated even if it writes. */
function isUndone(branch: Branch, server: Connection): boolean {
  const { session } = branch;
  const verdict = verdictOf(branch, server);
  return (
    verdict?.committed === "nothing" &&
    !verdict.mayActOutside &&
    repeatable(branch, server, "ended") &&
    !namesOutsideEffect(textsOf(session, session.ensureRequest().copy))
  );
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
  undoNames(server, server.ledger.length, branch);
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
        session.request?.setMayHaveRun(!isUndone(branch, server), loss.committed === "nothing");
        noteLoss(branch, server.endpoint);
      }
      repeat(branch);
      return;
    case "session ends":
      if (lastError === undefined && !loss.torn) {
        const { verdict } = server;
        const committed =
          verdict?.committed === "nothing" && verdict.sinceError ? "something" : loss.committed;
        session.send(errorBytes(pinnedSessionLost(reason, isInFlight(loss, server), committed)));
      }
      session.link.close();
      return;
    default:
      goOnWithout(branch, server, loss, row, reason);
  }
}

const isUntouched = ({ request, phase }: Session): boolean =>
  phase.kind === "catching up" || request?.asksFirst === true;

function fateOf(branch: Branch, server: Connection): RequestState {
  const { request } = branch.session;
  const { verdict } = server;
  if (isUntouched(branch.session)) {
    return "untouched";
  }
  if (request?.redo === "ended") {
    return "ended";
  }
  const isCancelled = server.isLost && server.cancels.isWanted;
  // After waiting in vain for a leader, the client doesn't wait as long again.
  if (
    isCancelled ||
    verdict?.committed === "something" ||
    (verdict?.committed === "unknown" && verdict.isLate)
  ) {
    return "final";
  }
  const repeats =
    request?.redo === "elsewhere" || repeatable(branch, server, "lost") || isUndone(branch, server);
  return repeats ? "repeatable" : "final";
}

/** The lost requests may have committed a change of the session, which no other server would have. */
function mayHaveCommittedState({ link, transaction }: Session, { verdict, ledger }: Connection): boolean {
  if (link.whole !== undefined) {
    return false;
  }
  const known = verdict?.committed === "something" ? verdict.mayLeaveState : undefined;
  return known ?? (transaction?.mayChangeSession === true || ledger.mayDo("set") || ledger.setsBack);
}

function lossOf(branch: Branch, server: Connection, told: boolean): Loss {
  const { session } = branch;
  const { request, phase } = session;
  const worst = request?.nature ?? nature.reads;
  const committed = verdictOf(branch, server)?.committed;
  return {
    torn: server.inMessage,
    request: fateOf(branch, server),
    tied:
      told ||
      request?.hidesBegin === true ||
      !branch.survives(server) ||
      (phase.kind === "looking" && branch.pinning.none),
    transaction: server.status === txIdle ? "none" : "open",
    requests: server.ledger.countReady(),
    // A Sync that came while the server copied in was ignored: another has to come.
    unsynced: session.unsynced || server.ledger.copiesUnsynced,
    worst,
    finishesPrepared: server.ledger.finishesPrepared,
    serversLost: request?.isSecondServer(server.usage.connectedAtMs, server.endpoint.term) === true ? 2 : 1,
    committed: committed === "unknown" ? undefined : committed,
  };
}

/** The client awaits an answer. */
const isInFlight = ({ requests, unsynced }: Loss, { ledger }: Connection): boolean =>
  requests > 0 || (unsynced && ledger.length > 0);

/** The client learns what happened to its requests. Its session continues unless they may have changed it. */
function goOnWithout(branch: Branch, server: Connection, loss: Loss, row: LossRow, reason: string): void {
  const { session } = branch;
  const { phase, request } = session;
  if (phase.kind === "restoring") {
    session.send(readyForQuery(phase.status));
  }
  if (loss.transaction === "open") {
    branch.tell(server.state.reportedAfterRollback); // drivers quote values and read dates by these
  }
  const detail = server.lastWords?.detail;
  // In a pipeline, the other requests get the error that they would get alone.
  const usual = lossRowOf({ ...loss, finishesPrepared: false }).error?.(reason, detail);
  if (usual !== undefined) {
    const mayHaveActed = server.verdict?.committed === "nothing" && server.verdict.mayActOutside;
    const first = usual.code === "40001" && mayHaveActed ? { ...usual, hint: checkOutsideFirst } : usual;
    const errors = {
      first,
      ofPrepared: loss.committed === "nothing" ? row.error?.(reason, detail) : undefined,
      later: loss.committed === undefined ? requestLost : first,
      rolledBack: rolledBack(reason),
    };
    session.setFailure(failUnanswered(session, server, errors, loss.unsynced));
  }
  branch.tellChanges();
  if (row.remedy === "unknown" && mayHaveCommittedState(session, server)) {
    session.fatal(pinnedSessionLost(reason, false));
    return;
  }
  session.transactionOver();
  request?.synced(); // nothing of it follows
  session.requestOver(); // a request that waits to be repeated continues
  branch.goOn();
}
