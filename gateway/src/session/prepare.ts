/** Parse: statements that clients share, and the names that they have on a server. */

import { closeStatement, message } from "@quorate/wire/build.ts";
import { fe, putInt32, txFailed, txIdle } from "@quorate/wire/codec.ts";
import { wireError } from "@quorate/wire/errors.ts";
import type { FrontendMessage } from "@quorate/wire/frontend.ts";
import type { Connection } from "../backend/connection.ts";
import { owed } from "../backend/ledger.ts";
import { isText, type Statement, serverNamePrefix } from "../backend/statements.ts";
import { fingerprintOf } from "../facts/fingerprint.ts";
import { pins } from "../facts/statement-facts.ts";
import { admit, mightFail, mustDrain, parseAs, parseKeyOf, wantsFreshTemp } from "./admission.ts";
import { blocked, done, fail, type Outcome } from "./outcome.ts";
import { draining } from "./phase.ts";
import { refuseBanned } from "./refuse.ts";
import { segmentReads } from "./segment.ts";
import type { Session } from "./session.ts";
import { withTypeIds } from "./type-ids.ts";

export const scratch = Buffer.allocUnsafeSlow(1024);

export function handleParse(session: Session, bytes: Buffer, parse: FrontendMessage): Outcome {
  const { at, rest: textAt, next, end } = parse;
  session.trace?.own?.reads(bytes, at, next);
  if (!session.branch.pool.host.queries.bans.none) {
    const textEnd = parse.textEnd(bytes);
    const facts = session.branch.pool.host.facts.of(bytes, textAt, textEnd);
    const outcome = refuseBanned(session, fingerprintOf(bytes, textAt, textEnd), facts);
    if (outcome !== undefined) {
      return outcome;
    }
  }
  const server = session.branch.need(session.routes && segmentReads(session, bytes, at, end));
  if (server === undefined) {
    return blocked;
  }
  if (server.skipping) {
    return done;
  }
  const name = parse.statement(bytes);
  if (name !== "" && mustDrain(session, server, name)) {
    return blocked;
  }
  const { pool, pinning } = session.branch;
  const key = parseKeyOf(session);
  const before = name === "" ? session.statements.get("") : undefined;
  const { typeIds } = session.statements;
  const retyped = typeIds && withTypeIds(bytes.subarray(textAt, next), typeIds);
  let statement: Statement;
  if (retyped !== undefined) {
    statement = intern(session, retyped, 0, retyped.length, key);
  } else if (before !== undefined && isText(before, key, bytes, textAt, next)) {
    statement = before;
    statement.parsed();
  } else {
    statement = intern(session, bytes, textAt, next, key);
  }
  if (statement.facts.sqlPrepare && !pinning.verbatim && !admit(session.branch, server, statement.facts)) {
    statement.notParsed();
    return blocked;
  }
  if (wantsFreshTemp(session.branch, server, statement.facts)) {
    statement.notParsed();
    session.branch.swap("its temporary buffers are fixed");
    return handleParse(session, bytes, parse);
  }
  if (server.ledger.length > 0 && (server.ledger.parsedBeforeSync(statement) || mightFail(server))) {
    statement.notParsed();
    session.to(draining);
    return blocked;
  }
  const request = session.ensureRequest();
  request.keep(server.status !== txIdle, bytes, at, next, end);
  request.parses(name);
  const previous = session.statements.get(name);
  if (!pinning.verbatim && server.statements.has(statement) && server.status !== txFailed) {
    if (server.statements.outdated(statement, pool.host.statements.epoch)) {
      statement = pool.host.statements.renew(statement);
    }
    if ((pinning.pins & pins.temp) !== 0) {
      server.statements.drop(statement); // a function may have made a temporary table that hides one of its tables
    } else {
      server.statements.dropIfOld(statement, pool.host.nowMs(), session.statements.definitions);
    }
  }
  const isThere = !pinning.verbatim || pinning.notMade?.get(name) === previous;
  if (name !== "" && previous !== undefined && isThere && request.redo !== "sending") {
    if (!server.statements.has(statement)) {
      // Postgres looks at the name last: other errors come first.
      sendParse(session, server, statement);
      server.ledger.push(owed.parseHidden, undefined, statement);
    } else if (server.status === txFailed) {
      tryParse(server, statement, () => server.ledger.push(owed.parseHidden));
    }
    const shown = bytes.utf8Slice(parse.statementAt, parse.statementEnd);
    return fail(session, server, wireError("ERROR", "42P05", `prepared statement "${shown}" already exists`));
  }
  if (pinning.verbatim || (name === "" && statement.seen < 2)) {
    server.ledger.push(owed.parse, undefined, statement, name, previous);
    if (name === "") {
      server.statements.setUnnamed(statement);
    }
    if (retyped === undefined) {
      server.link.send(bytes, at, next);
    } else {
      const rewritten = parseAs(name, statement);
      server.link.send(rewritten, 0, rewritten.length);
    }
  } else if (server.statements.has(statement)) {
    if (server.status === txFailed) {
      tryParse(server, statement, () => server.ledger.push(owed.parse, undefined, undefined, name, previous));
    } else {
      server.ledger.push(owed.parseMade, undefined, statement, name, previous);
    }
  } else {
    sendParse(session, server, statement);
    server.ledger.push(owed.parse, undefined, statement, name, previous);
  }
  session.statements.set(name, statement);
  if (name !== "") {
    session.statements.told?.forget(statement);
  }
  return done;
}

function intern({ branch }: Session, bytes: Buffer, start: number, end: number, key: string): Statement {
  const { statements, facts } = branch.pool.host;
  return statements.intern(bytes, start, end, key, (body) => facts.of(body, 0, body.indexOf(0)));
}

/**
 * A failed transaction accepts hardly any statement, and only the server can decide that. So it gets the text under
 * another name, for a moment. If it refuses, it ignores the messages behind it.
 */
function tryParse(server: Connection, { body }: Statement, note: () => void): void {
  const parse = Buffer.concat([message(fe.parse, `${tried}\0`, body), closeStatement(tried)]);
  note();
  server.ledger.push(owed.closeHidden);
  server.link.send(parse, 0, parse.length);
}
const tried = `${serverNamePrefix}tried`;

export function sendParse({ host, statements }: Session, server: Connection, statement: Statement): void {
  const { serverName, body } = statement;
  const evicted = server.statements.evict();
  if (evicted !== undefined) {
    const close = closeStatement(evicted.serverName.toString());
    server.ledger.push(owed.closeHidden, undefined, evicted);
    server.link.send(close, 0, close.length);
  }
  if (server.statements.takeStale(statement)) {
    const close = closeStatement(serverName.toString());
    server.ledger.push(owed.closeHidden, undefined, statement);
    server.link.send(close, 0, close.length);
  }
  scratch[0] = fe.parse;
  putInt32(scratch, 1, 4 + serverName.length + 1 + body.length);
  scratch.set(serverName, 5);
  scratch[5 + serverName.length] = 0;
  server.link.send(scratch, 0, 6 + serverName.length);
  server.link.send(body, 0, body.length);
  server.statements.add(statement, host.nowMs(), statements.definitions);
}

export const nameless: Buffer = Buffer.alloc(0);

/** The name that the statement has on this server, after preparing it there if need be. */
export function nameOnServer(
  session: Session,
  server: Connection,
  statement: Statement,
  name: string,
): Buffer | undefined {
  const { pinning } = session.branch;
  if (pinning.verbatim) {
    if (name === "" && server.statements.unnamed !== statement) {
      // A query of our own has come in between, which drops it.
      const parse = message(fe.parse, "\0", statement.body);
      server.link.send(parse, 0, parse.length);
      server.ledger.push(owed.parseHidden, undefined, statement);
      server.statements.setUnnamed(statement);
    } else if (pinning.notMade?.get(name) === statement) {
      // Perhaps it was made by an earlier try.
      const close = message(fe.close, Buffer.from(`S${name}\0`, "latin1"));
      const parse = Buffer.concat([close, parseAs(name, statement)]);
      server.link.send(parse, 0, parse.length);
      server.ledger.push(owed.closeHidden);
      server.ledger.push(owed.parseHidden);
    }
    return undefined;
  }
  if (server.statements.has(statement)) {
    return statement.serverName;
  }
  if (name === "" && server.statements.unnamed === statement) {
    return nameless;
  }
  sendParse(session, server, statement);
  server.ledger.push(owed.parseHidden, undefined, statement);
  return statement.serverName;
}

export function unknownStatement(session: Session, server: Connection, name: string): Outcome {
  const text =
    name === "" ? "unnamed prepared statement does not exist" : `prepared statement "${name}" does not exist`;
  return fail(session, server, wireError("ERROR", "26000", text));
}
