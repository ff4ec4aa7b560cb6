/** Parse: each one goes to the server. A named statement gets the name there that its text has for all clients. */

import { closeStatement, message } from "@quorate/wire/build.ts";
import { fe, txFailed, txIdle } from "@quorate/wire/codec.ts";
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import type { FrontendMessage } from "@quorate/wire/frontend.ts";
import type { Connection } from "../backend/connection.ts";
import { owed } from "../backend/ledger.ts";
import { Copy } from "../backend/prepared.ts";
import { nameless, Statement, serverNamePrefix } from "../backend/statements.ts";
import { fingerprintOf } from "../facts/fingerprint.ts";
import { admit, mustDrain, parseAs, parseKeyOf, wantsFreshTemp } from "./admission.ts";
import { blocked, done, fail, type Outcome } from "./outcome.ts";
import { refuseBanned } from "./refuse.ts";
import { segmentReads } from "./segment.ts";
import type { Session } from "./session.ts";
import { withTypeIds } from "./type-ids.ts";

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
  const { statements, facts } = pool.host;
  const { typeIds } = session.statements;
  const retyped = typeIds && withTypeIds(bytes.subarray(textAt, next), typeIds);
  const text =
    retyped === undefined
      ? statements.intern(bytes, textAt, next, facts)
      : statements.intern(retyped, 0, retyped.length, facts);
  if (text.facts.sqlPrepare && !admit(session.branch, server, text.facts)) {
    return blocked;
  }
  if (wantsFreshTemp(session.branch, server, text.facts)) {
    session.branch.swap("its temporary buffers are fixed");
    return handleParse(session, bytes, parse);
  }
  const request = session.ensureRequest();
  request.keep(server.status !== txIdle, bytes, at, next, end);
  request.parses(name);
  const previous = session.statements.get(name);
  const isThere = !pinning.verbatim || pinning.notMade?.get(name) === previous;
  const isTaken = name !== "" && previous !== undefined && isThere && !server.ledger.deallocates(previous);
  if (isTaken && request.redo !== "sending") {
    tryParse(server, text.body); // PostgreSQL looks at the name last, so other errors come first
    return fail(session, server, nameTaken(bytes, parse));
  }
  const statement = new Statement(text, name === "" ? undefined : parseKeyOf(session));
  session.statements.set(name, statement);
  const keepsName = name === "" || pinning.verbatim;
  if (!keepsName && server.status === txFailed) {
    // It will most likely be refused, so it must not take the place of a copy that can still be described.
    server.ledger.push(owed.parse, undefined, statement, name, previous);
    send(server, parseAs(tried, statement));
    closeTried(server);
    return done;
  }
  if (name === "" || !pinning.verbatim) {
    makeRoom(server, statement, name !== "");
  }
  server.ledger.push(owed.parse, undefined, statement, name, previous);
  if (keepsName && retyped === undefined) {
    server.link.send(bytes, at, next);
  } else {
    send(server, parseAs(keepsName ? name : statement.serverName.toString(), statement));
  }
  // What is used later, perhaps on another connection, must have the types and rows there that it has got here.
  if (name !== "" || (next < end && bytes[next] === fe.sync)) {
    describe(server, statement, keepsName ? name : undefined);
  }
  return done;
}

function nameTaken(bytes: Buffer, { statementAt, statementEnd }: FrontendMessage): WireError {
  const name = bytes.utf8Slice(statementAt, statementEnd);
  return wireError("ERROR", "42P05", `prepared statement "${name}" already exists`);
}

/** For COMMIT and ROLLBACK, in which a server could find no fault. Returns an error if the name is taken. */
export function parseWithoutServer(
  session: Session,
  bytes: Buffer,
  parse: FrontendMessage,
): WireError | undefined {
  const name = parse.statement(bytes);
  if (name !== "" && session.statements.get(name) !== undefined) {
    return nameTaken(bytes, parse);
  }
  const { statements, facts } = session.branch.pool.host;
  const text = statements.intern(bytes, parse.rest, parse.next, facts);
  session.statements.set(name, new Statement(text, name === "" ? undefined : parseKeyOf(session)));
  return undefined;
}

const send = (server: Connection, bytes: Buffer): void => server.link.send(bytes, 0, bytes.length);

/** The server gets the text under another name, for a moment. If it refuses, it ignores the messages behind it. */
function tryParse(server: Connection, body: Buffer): void {
  server.ledger.push(owed.parseHidden);
  send(server, message(fe.parse, `${tried}\0`, body));
  closeTried(server);
}

function closeTried(server: Connection): void {
  server.ledger.push(owed.closeHidden);
  send(server, closeStatement(tried));
}

const tried = `${serverNamePrefix}tried`;

/** The statement's Parse comes next. */
function makeRoom(server: Connection, statement: Statement, isShared: boolean): Copy {
  const copy = new Copy(statement, isShared, server.ledger.nextPosition);
  for (const closed of server.statements.add(copy)) {
    server.ledger.push(owed.closeHidden, undefined, closed);
    send(server, closeStatement(closed.serverName.toString()));
  }
  return copy;
}

function describe(server: Connection, statement: Statement, name = statement.serverName.toString()): void {
  server.ledger.push(owed.describeHidden, undefined, statement);
  send(server, message(fe.describe, Buffer.from(`S${name}\0`, "latin1")));
}

/** Prepares a statement that its client has parsed earlier. */
export function prepareAgain(session: Session, server: Connection, statement: Statement): Copy {
  const { serverName, parseKey, text } = statement;
  const isShared = serverName !== nameless && (parseKey === parseKeyOf(session) || !text.hasConstants);
  const copy = makeRoom(server, statement, isShared);
  server.ledger.push(owed.parseHidden, undefined, statement);
  send(server, parseAs(serverName.toString(), statement));
  describe(server, statement);
  return copy;
}

/** The name that the statement has on this server, after preparing it there if need be. Undefined: the client's own. */
export function nameOnServer(
  session: Session,
  server: Connection,
  statement: Statement,
  name: string,
  binds = false,
): Buffer | undefined {
  const { pinning } = session.branch;
  if (name !== "" && pinning.verbatim) {
    if (pinning.notMade?.get(name) === statement && !server.ledger.deallocates(statement)) {
      // Perhaps it was made by an earlier try.
      const close = message(fe.close, Buffer.from(`S${name}\0`, "latin1"));
      send(server, Buffer.concat([close, parseAs(name, statement)]));
      server.ledger.push(owed.closeHidden);
      server.ledger.push(owed.parseHidden);
    }
    return undefined;
  }
  const copy = server.statements.find(statement) ?? prepareAgain(session, server, statement);
  if (binds) {
    copy.noteBind();
  }
  return name === "" ? undefined : statement.serverName;
}

export function unknownStatement(session: Session, server: Connection, name: string): Outcome {
  const text =
    name === "" ? "unnamed prepared statement does not exist" : `prepared statement "${name}" does not exist`;
  return fail(session, server, wireError("ERROR", "26000", text));
}
