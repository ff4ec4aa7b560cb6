/** Bind, Describe, Execute and Close: names are those of the client, and become those of the server. */

import { copyBytes } from "@quorate/wire/buffer.ts";
import { closeCompleteBytes } from "@quorate/wire/build.ts";
import { fe, putInt32, txIdle } from "@quorate/wire/codec.ts";
import { wireError } from "@quorate/wire/errors.ts";
import { type FrontendMessage, target } from "@quorate/wire/frontend.ts";
import type { Connection } from "../backend/connection.ts";
import { owed } from "../backend/ledger.ts";
import type { Statement } from "../backend/statements.ts";
import { unparsed } from "../facts/statement-facts.ts";
import { tenantValuesOf } from "../facts/tenant-settings.ts";
import { doubt, mustDrain, note, noteOther } from "./admission.ts";
import { aimParameters, aimStatement } from "./aim.ts";
import { readsCurrent } from "./catch-up.ts";
import { checkRows } from "./descriptions.ts";
import { blocked, done, incomplete, type Outcome, sendBeginning } from "./outcome.ts";
import { nameOnServer, unknownStatement } from "./prepare.ts";
import { refuse, refuseBanned } from "./refuse.ts";
import { beginsAnew } from "./result-parts.ts";
import { segmentReads } from "./segment.ts";
import type { Session } from "./session.ts";

const scratch = Buffer.allocUnsafeSlow(1024);

/** A portal's name of this length fits into `scratch` with the rest of Bind's head. */
const maxCopiedPortalBytes = 512;

/** Where the client's own names stand on the server, that tells by itself. Its unnamed statement may be another client's. */
function isUnknown(session: Session, server: Connection, name: string, statement?: Statement): boolean {
  if (name === "") {
    return statement === undefined;
  }
  return (
    !session.branch.pinning.verbatim && (statement === undefined || server.ledger.deallocates(statement))
  );
}

export function handleBind(session: Session, bytes: Buffer, message: FrontendMessage): Outcome {
  const { at, portalAt, statementAt, statementEnd, rest: valuesAt, next, end } = message;
  const name = message.statement(bytes);
  const statement = session.statements.get(name);
  statement?.noteBind();
  if (statement !== undefined && !session.branch.pool.host.queries.bans.none) {
    const outcome = refuseBanned(session, statement.fingerprint, statement.facts);
    if (outcome !== undefined) {
      return outcome;
    }
  }
  if (statement === undefined && session.statements.isFailedBegin(name)) {
    const error = wireError(
      "ERROR",
      "40001",
      "the transaction can't begin: its BEGIN has not been prepared",
      {
        hint: "Nothing was committed. You can repeat the transaction.",
      },
    );
    return refuse(session, error, "begins");
  }
  const server = session.branch.need(session.routes && segmentReads(session, bytes, at, end));
  if (server === undefined) {
    return blocked;
  }
  if (server.skipping) {
    return done;
  }
  if (mustDrain(session, server, name, statement)) {
    return blocked;
  }
  if (isUnknown(session, server, name, statement)) {
    if (next > end) {
      return incomplete;
    }
    return unknownStatement(session, server, bytes.utf8Slice(statementAt, statementEnd));
  }
  const outcome = statement && checkRows(session, server, statement);
  if (outcome !== undefined) {
    return outcome;
  }
  // Planning calls functions, so it may fail before its Execute, or leave something behind without one.
  if (!statement?.facts.pure) {
    noteOther(session.branch, server, statement?.facts);
  }
  if (statement?.facts.probe) {
    doubt(session.branch);
  }
  const fingerprint = statement === undefined ? 0 : statement.fingerprint ^ session.branch.pool.account.mark;
  if (statement !== undefined && server.answers.result.inParts) {
    beginsAnew(statement, server.answers.result, fingerprint);
  }
  const request = session.ensureRequest();
  request.keep(server.status !== txIdle, bytes, at, next, end);
  request.extend();
  session.ensureTransaction().bind(message.portal(bytes), statement);
  let serverName = statement === undefined ? undefined : nameOnServer(session, server, statement, name, true);
  const { signals = false, showsProcesses = false, tenantSettings } = statement?.facts ?? {};
  if (tenantSettings !== undefined && session.link.whole?.meter === undefined) {
    const values = bytes.subarray(valuesAt, Math.min(next, end));
    session.ensureTransaction().bindTenant(tenantValuesOf(tenantSettings, values));
  }
  if (statement !== undefined && (signals || showsProcesses) && next <= end) {
    if (signals) {
      request.onlyOnce();
    }
    serverName = aimStatement(session, server, statement, signals) ?? serverName;
    aimParameters(session, statement, bytes, valuesAt, next, signals);
  }
  server.ledger.push(owed.bind, undefined, statement, name, undefined, fingerprint);
  if (serverName === undefined) {
    sendBeginning(session, server, bytes, at, next, end);
    return done;
  }
  const portalLength = statementAt - portalAt;
  scratch[0] = fe.bind;
  putInt32(scratch, 1, next - at - 1 + serverName.length - (statementEnd - statementAt));
  let nameAt = 0;
  if (portalLength <= maxCopiedPortalBytes) {
    copyBytes(bytes, portalAt, statementAt, scratch, 5);
    nameAt = 5 + portalLength;
  } else {
    server.link.send(scratch, 0, 5);
    server.link.send(bytes, portalAt, statementAt);
  }
  copyBytes(serverName, 0, serverName.length, scratch, nameAt);
  scratch[nameAt + serverName.length] = 0;
  server.link.send(scratch, 0, nameAt + serverName.length + 1);
  sendBeginning(session, server, bytes, valuesAt, next, end);
  return done;
}

export function handleDescribe(session: Session, bytes: Buffer, message: FrontendMessage): Outcome {
  const { at, next } = message;
  const server = session.branch.need();
  if (server === undefined) {
    return blocked;
  }
  if (server.skipping) {
    return done;
  }
  const ofStatement = message.target === target.statement;
  let statement: Statement | undefined;
  let serverName: Buffer | undefined;
  let name: string | undefined;
  if (ofStatement) {
    name = message.statement(bytes);
    statement = session.statements.get(name);
    if (mustDrain(session, server, name, statement)) {
      return blocked;
    }
    if (isUnknown(session, server, name, statement)) {
      return unknownStatement(session, server, bytes.utf8Slice(message.statementAt, message.statementEnd));
    }
    const outcome = statement && checkRows(session, server, statement);
    if (outcome !== undefined) {
      return outcome;
    }
    if (statement !== undefined) {
      serverName = nameOnServer(session, server, statement, name);
    }
  } else {
    statement = session.transaction?.portal(message.portal(bytes));
  }
  const request = session.ensureRequest();
  request.keep(server.status !== txIdle, bytes, at, next, next);
  request.extend();
  server.ledger.push(owed.describe, undefined, statement, name);
  if (serverName === undefined) {
    server.link.send(bytes, at, next);
  } else {
    scratch[0] = fe.describe;
    putInt32(scratch, 1, 6 + serverName.length);
    scratch[5] = target.statement;
    copyBytes(serverName, 0, serverName.length, scratch, 6);
    scratch[6 + serverName.length] = 0;
    server.link.send(scratch, 0, 7 + serverName.length);
  }
  return done;
}

export function handleExecute(session: Session, bytes: Buffer, message: FrontendMessage): Outcome {
  const { at, next } = message;
  const server = session.branch.need();
  if (server === undefined) {
    return blocked;
  }
  if (server.skipping) {
    return done;
  }
  const transaction = session.ensureTransaction();
  const statement = transaction.portal(message.portal(bytes));
  const facts = statement?.facts;
  if (facts !== undefined) {
    note(session.branch, facts);
  }
  if (!facts?.pure) {
    noteOther(session.branch, server, facts);
  }
  const request = session.ensureRequest();
  request.executes(facts ?? unparsed);
  request.keep(server.status !== txIdle, bytes, at, next, next);
  request.extend();
  session.activity.count();
  session.trace?.request.executes(statement);
  const { host, account } = session.branch.pool;
  const fingerprint = statement === undefined ? 0 : host.queries.beginsPrepared(account, statement);
  const effects = facts?.effects || facts?.finishesPrepared ? facts : undefined;
  server.ledger.push(owed.execute, effects, statement, undefined, undefined, fingerprint);
  if (facts?.tenantSettings !== undefined) {
    server.ledger.namesTenant(transaction.boundTenant);
  }
  server.link.send(bytes, at, next);
  return done;
}

export function handleClose(session: Session, bytes: Buffer, message: FrontendMessage): Outcome {
  const { at, next } = message;
  const { server, pinning } = session.branch;
  if (server?.skipping) {
    return done;
  }
  // It may begin a batch, and only between batches can a session wait for a reset, or a follower become current.
  const mayWait = server?.ledger.setsBack === true || (server?.reader === true && readsCurrent(session));
  if (mayWait && session.branch.need(true) === undefined) {
    return blocked;
  }
  const name = message.statement(bytes);
  const previous = message.target === target.statement ? session.statements.get(name) : undefined;
  const closed = previous === undefined ? undefined : name;
  if (message.target === target.statement) {
    if (server !== undefined && mustDrain(session, server, name)) {
      return blocked;
    }
    if (server !== undefined) {
      const request = session.ensureRequest();
      request.keep(server.status !== txIdle, bytes, at, next, next);
      request.changesNames();
    }
    session.statements.set(name, undefined);
    if (server !== undefined && !pinning.verbatim) {
      server.ledger.push(owed.closeMade, undefined, undefined, closed, previous);
      return done;
    }
  }
  if (server === undefined) {
    session.link.send(closeCompleteBytes, 0, closeCompleteBytes.length);
    return done;
  }
  const request = session.ensureRequest();
  if (message.target !== target.statement) {
    session.transaction?.closePortal(name);
    request.keep(server.status !== txIdle, bytes, at, next, next);
  }
  request.extend();
  server.ledger.push(owed.close, undefined, undefined, closed, previous);
  server.link.send(bytes, at, next);
  return done;
}
