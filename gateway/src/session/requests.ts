/**
 * A client's messages, in order. Some pass unchanged, some are rewritten (names of prepared statements), some are
 * answered here, and some must wait for a server connection. Only new texts need memory, not every message.
 */

import { fe, txIdle } from "@quorate/wire/codec.ts";
import { wireError } from "@quorate/wire/errors.ts";
import { type FrontendMessage, FrontendReader, maxWholeMessageBytes } from "@quorate/wire/frontend.ts";
import { callerMessage, maxCallerLength, noteCaller } from "../backend/client-marks.ts";
import { owed } from "../backend/ledger.ts";
import { longestAnalysed } from "../facts/facts.ts";
import { fingerprintOf, lookedAt } from "../facts/fingerprint.ts";
import type { Known } from "../facts/patterns.ts";
import { opaque, plainWrite, unparsed } from "../facts/statement-facts.ts";
import { tenantAssignmentsAt, tenantValuesOf } from "../facts/tenant-settings.ts";
import { admit, doubt, noteOther, wantsFreshTemp } from "./admission.ts";
import { aimText } from "./aim.ts";
import { handleBind, handleClose, handleDescribe, handleExecute } from "./execute.ts";
import { isOfRest } from "./leftovers.ts";
import {
  blocked,
  done,
  ended,
  incomplete,
  malformed,
  type Outcome,
  readyIdle,
  refused,
  sendBeginning,
} from "./outcome.ts";
import { draining, parting } from "./phase.ts";
import { handleParse } from "./prepare.ts";
import { refuseBanned } from "./refuse.ts";
import type { Session } from "./session.ts";
import { handleInFailure, mentionsBegin } from "./without-server.ts";

/** Nobody is using it. A handler may wake another session, which then needs a reader of its own. */
let spareReader: FrontendReader | undefined;

/** Handles [start, end); gives where the first message starts that has to be kept. */
export function consume(session: Session, bytes: Buffer, start: number, end: number): number {
  const reader = spareReader ?? new FrontendReader();
  spareReader = undefined;
  const stopped = handleAll(session, reader, bytes, start, end);
  spareReader = reader;
  // Answers of our own go out with the server's next one: it costs a call of the system less. Is there none to come?
  const { server } = session.branch;
  if (server?.ledger.headIsMade && server.ledger.onlyMade) {
    server.sendMade();
  }
  return stopped;
}

function handleAll(
  session: Session,
  reader: FrontendReader,
  bytes: Buffer,
  start: number,
  end: number,
): number {
  const { input } = session;
  const { server } = session.branch;
  const redo = session.request?.redo;
  // A server that waits for the data of a COPY notices no cancel request. A request that will be repeated must not grow.
  const isBarred = server?.cancels.barred === true && server.ledger.mode !== "copying in";
  if (server?.retired || isBarred || redo === "ended" || redo === "elsewhere") {
    session.to(parting);
    return start;
  }
  let at = input.inParts ? input.passOn(bytes, start, end) : start;
  if (session.phase.keeps) {
    return at; // all was answered before it was complete: something else has begun
  }
  if (server?.answers.result.hidden && !server.skipping) {
    session.to(draining); // whether the server has failed, too, isn't known yet
    return at;
  }
  while (end - at >= 5) {
    if (!reader.read(bytes, at, end)) {
      session.fatal(wireError("FATAL", "08P01", `invalid message length ${reader.length}`));
      return end;
    }
    const { type, next } = reader;
    const outcome = handleMessage(session, bytes, reader);
    if (outcome === blocked) {
      return at;
    }
    if (outcome === refused) {
      continue;
    }
    if (outcome === incomplete) {
      // Of a Bind whose names are incomplete, a little more is enough. Its values are passed on as they come.
      const lacksNames = type === fe.bind && !reader.isReadable;
      const length = lacksNames ? Math.min(next - at, 2 * (end - at)) : next - at;
      input.wants(type === fe.query ? neededOf(length) : length);
      return at;
    }
    if (outcome === ended) {
      return end;
    }
    if (next > end) {
      input.leaves(next - end);
      return end;
    }
    at = next;
  }
  return at;
}

export function handleMessage(session: Session, bytes: Buffer, message: FrontendMessage): Outcome {
  const { type, at, next, end } = message;
  const { failure } = session;
  if (type === callerMessage && isOfRest(session)) {
    return handleCaller(session, bytes, message);
  }
  if (!message.isReadable) {
    return handleUnreadable(session, message);
  }
  const outcome = failure && handleInFailure(session, failure, bytes, message);
  if (outcome !== undefined) {
    return outcome;
  }
  switch (type) {
    case fe.query:
      return handleQuery(session, bytes, message);
    case fe.parse:
      return handleParse(session, bytes, message);
    case fe.bind:
      return handleBind(session, bytes, message);
    case fe.describe:
      return handleDescribe(session, bytes, message);
    case fe.execute:
      return handleExecute(session, bytes, message);
    case fe.close:
      return handleClose(session, bytes, message);
    case fe.sync:
      return handleSync(session, bytes, at, next);
    case fe.flush:
      session.branch.server?.link.send(bytes, at, next);
      return done;
    case fe.copyData:
      if (session.branch.server !== undefined && !session.branch.server.skipping) {
        session.ensureRequest().onlyOnce(); // COPY can't be made again: its data isn't kept
        sendBeginning(session, session.branch.server, bytes, at, next, end);
      }
      return done;
    case fe.copyDone:
    case fe.copyFail:
      return handleCopyEnd(session, bytes, at, next);
    case fe.functionCall:
      return handleFunctionCall(session, bytes, at, next);
    case fe.terminate:
      session.link.close();
      return ended;
    default:
      session.fatal(wireError("FATAL", "08P01", `invalid frontend message type ${type}`));
      return ended;
  }
}

function handleCaller(
  { link }: Session,
  bytes: Buffer,
  { rest, next, end, isPartial }: FrontendMessage,
): Outcome {
  if (isPartial && next - rest <= maxCallerLength) {
    return incomplete;
  }
  noteCaller(link, bytes.subarray(rest, Math.min(next, end)));
  return done;
}

/** A malformed message reaches no server: there it could begin an error that nothing owed accounts for. */
function handleUnreadable(session: Session, { type, at, next, isPartial }: FrontendMessage): Outcome {
  if (!isPartial || type === fe.sync || type === fe.flush) {
    return malformed(session);
  }
  if (type === fe.parse && next - at > maxWholeMessageBytes) {
    const text = `the statement to prepare is longer than ${maxWholeMessageBytes} bytes`;
    session.fatal(wireError("FATAL", "54000", text));
    return ended;
  }
  return incomplete;
}

function handleCopyEnd(session: Session, bytes: Buffer, at: number, next: number): Outcome {
  const { server } = session.branch;
  if (server === undefined || server.skipping) {
    return done;
  }
  const request = session.ensureRequest();
  request.onlyOnce();
  if (server.ledger.copyEnds()) {
    request.extend();
  }
  server.link.send(bytes, at, next);
  return done;
}

function handleFunctionCall(session: Session, bytes: Buffer, at: number, next: number): Outcome {
  const { branch } = session;
  const server = branch.need();
  if (server === undefined) {
    return blocked;
  }
  if (server.skipping) {
    return done;
  }
  doubt(branch);
  noteOther(branch, server, undefined);
  const request = session.ensureRequest();
  request.onlyOnce();
  request.executes(plainWrite);
  server.ledger.push(owed.functionCall);
  server.link.send(bytes, at, next);
  return done;
}

/** Of a query that is too long to be analysed, only what makes its fingerprint. The rest is passed on as it comes. */
const neededOf = (length: number): number => (length - 6 > longestAnalysed ? 6 + lookedAt : length);

function handleQuery(session: Session, bytes: Buffer, message: FrontendMessage): Outcome {
  const { at, rest: textAt, next, end } = message;
  if (next > end && end - at < neededOf(next - at)) {
    return incomplete;
  }
  const { branch } = session;
  const { host, account } = branch.pool;
  const known: Known =
    next > end
      ? { facts: opaque, fingerprint: fingerprintOf(bytes, textAt, end) }
      : host.facts.query(bytes, textAt, next - 1);
  const { facts } = known;
  const fingerprint = host.queries.begins(account, known.fingerprint, bytes, textAt, Math.min(next - 1, end));
  session.trace?.own?.reads(bytes, at, Math.min(next, end));
  if (!host.queries.bans.none) {
    const outcome = refuseBanned(session, fingerprint ^ account.mark, facts, true);
    if (outcome !== undefined) {
      return outcome;
    }
  }
  let server = branch.need(session.routes && (session.readOnly || facts.read || facts.readOnly));
  while (server !== undefined && wantsFreshTemp(branch, server, facts)) {
    branch.swap("its temporary buffers are fixed");
    server = branch.need();
  }
  if (server === undefined) {
    return blocked;
  }
  if (server.skipping) {
    return done;
  }
  if (!admit(branch, server, facts)) {
    return blocked;
  }
  const transaction = session.ensureTransaction();
  if (!facts.pure) {
    noteOther(branch, server, facts);
  }
  transaction.bind("", undefined);
  const request = session.ensureRequest();
  request.executes(facts);
  request.keep(server.status !== txIdle, bytes, at, next, end);
  request.synced();
  if (facts.signals) {
    request.onlyOnce(); // elsewhere they would be others' processes
  }
  if (facts.signals || facts.showsProcesses) {
    aimText(session, bytes, textAt, next - 1, facts.signals);
  }
  if (facts === unparsed && mentionsBegin(bytes, textAt, next)) {
    request.mayHideBegin();
  }
  const effects = facts.effects === null && facts.finishesPrepared === undefined ? undefined : facts;
  server.ledger.push(owed.query, effects, undefined, undefined, undefined, fingerprint);
  if (facts.tenantSettings !== undefined && session.link.whole?.meter === undefined) {
    server.ledger.namesTenant(tenantValuesOf(tenantAssignmentsAt(bytes, textAt, next - 1)));
  }
  session.statements.set("", undefined);
  server.statements.forgetUnnamed();
  session.activity.count();
  sendBeginning(session, server, bytes, at, next, end);
  return done;
}

function handleSync(session: Session, bytes: Buffer, at: number, next: number): Outcome {
  const { server } = session.branch;
  if (server === undefined) {
    session.link.send(readyIdle, 0, readyIdle.length);
    session.trace?.tells(readyIdle);
    return done;
  }
  const request = session.ensureRequest();
  request.synced();
  server.ledger.synced();
  server.link.send(bytes, at, next);
  request.keep(server.status !== txIdle, bytes, at, next, next);
  return done;
}
