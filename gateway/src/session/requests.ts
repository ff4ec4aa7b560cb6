/**
 * A client's messages, in order. Some pass unchanged, some are rewritten (names of prepared statements), some are
 * answered here, and some must wait for a server connection. Only new texts need memory, not every message.
 */

import { fe, int32, maxMessageBytes, maxSmallMessageBytes, txIdle } from "@quorate/wire/codec.ts";
import { wireError } from "@quorate/wire/errors.ts";
import { owed } from "../backend/ledger.ts";
import { longestAnalysed } from "../facts/facts.ts";
import { fingerprintOf, lookedAt } from "../facts/fingerprint.ts";
import type { Known } from "../facts/patterns.ts";
import { opaque, plainWrite } from "../facts/statement-facts.ts";
import { admit, doubt, noteOther, wantsFreshTemp } from "./admission.ts";
import { aimText } from "./aim.ts";
import { handleBind, handleClose, handleDescribe, handleExecute } from "./execute.ts";
import {
  blocked,
  done,
  ended,
  incomplete,
  longestWhole,
  malformed,
  type Outcome,
  readyIdle,
  sendBeginning,
} from "./outcome.ts";
import { draining, parting } from "./phase.ts";
import { handleParse } from "./prepare.ts";
import { refuseBanned } from "./refuse.ts";
import type { Session } from "./session.ts";
import { handleLost, handleSkipping } from "./without-server.ts";

/** How long a client's messages may be, as PostgreSQL has it: those that are short are kept until they are complete. */
const longest = new Int32Array(256).fill(maxMessageBytes);
for (const type of [
  fe.close,
  fe.describe,
  fe.execute,
  fe.flush,
  fe.sync,
  fe.copyDone,
  fe.copyFail,
  fe.terminate,
]) {
  longest[type] = maxSmallMessageBytes;
}
longest[fe.functionCall] = longestWhole;

/** Handles [start, end); gives where the first message starts that has to be kept. */
export function consume(session: Session, bytes: Buffer, start: number, end: number): number {
  const stopped = handleAll(session, bytes, start, end);
  // Answers of our own go out with the server's next one: it costs a call of the system less. Is there none to come?
  const { server } = session.branch;
  if (server?.ledger.headIsMade && server.ledger.onlyMade) {
    server.sendMade();
  }
  return stopped;
}

function handleAll(session: Session, bytes: Buffer, start: number, end: number): number {
  const { input } = session;
  const { server } = session.branch;
  if (server?.retired || server?.cancels.barred) {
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
    const length = int32(bytes, at + 1);
    if (length < 4 || length > (longest[bytes[at] as number] as number)) {
      session.fatal(wireError("FATAL", "08P01", `invalid message length ${length}`));
      return end;
    }
    const next = at + length + 1;
    const outcome = handle(session, bytes, at, next, end);
    if (outcome === blocked) {
      return at;
    }
    if (outcome === incomplete) {
      input.wants(bytes[at] === fe.query ? neededOf(next - at) : next - at);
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

function handle(session: Session, bytes: Buffer, at: number, next: number, end: number): Outcome {
  const type = bytes[at] as number;
  const { phase } = session;
  if (phase.kind === "skipping") {
    return handleSkipping(session, phase.lost, type, next, end);
  }
  if (phase.kind === "lost") {
    const outcome = handleLost(session, phase.lost, bytes, type, at, next, end);
    if (outcome !== undefined) {
      return outcome;
    }
  }
  switch (type) {
    case fe.query:
      return handleQuery(session, bytes, at, next, end);
    case fe.parse:
      return handleParse(session, bytes, at, next, end);
    case fe.bind:
      return handleBind(session, bytes, at, next, end);
    case fe.describe:
      return next > end ? incomplete : handleDescribe(session, bytes, at, next);
    case fe.execute:
      return next > end ? incomplete : handleExecute(session, bytes, at, next);
    case fe.close:
      return next > end ? incomplete : handleClose(session, bytes, at, next);
    case fe.sync:
      if (next - at !== 5) {
        return malformed(session);
      }
      return handleSync(session, bytes, at, next);
    case fe.flush:
      // Refused here: on the server a malformed one would begin an error that nothing owed accounts for.
      if (next - at !== 5) {
        return malformed(session);
      }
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
      return next > end ? incomplete : handleCopyEnd(session, bytes, at, next);
    case fe.functionCall:
      return next > end ? incomplete : handleFunctionCall(session, bytes, at, next);
    case fe.terminate:
      session.link.close();
      return ended;
    default:
      session.fatal(wireError("FATAL", "08P01", `invalid frontend message type ${type}`));
      return ended;
  }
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

function handleQuery(session: Session, bytes: Buffer, at: number, next: number, end: number): Outcome {
  if (next > end && end - at < neededOf(next - at)) {
    return incomplete;
  }
  const { branch } = session;
  const { host, account } = branch.pool;
  const known: Known =
    next > end
      ? { facts: opaque, fingerprint: fingerprintOf(bytes, at + 5, end) }
      : host.facts.query(bytes, at + 5, next - 1);
  const { facts } = known;
  const fingerprint = host.queries.begins(account, known.fingerprint, bytes, at + 5, Math.min(next - 1, end));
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
    aimText(session, bytes, at + 5, next - 1, facts.signals);
  }
  const effects = facts.effects === null ? undefined : facts;
  server.ledger.push(owed.query, effects, undefined, undefined, undefined, fingerprint);
  session.statements.set("", undefined);
  server.statements.hasUnnamed(undefined);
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
