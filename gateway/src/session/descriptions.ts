/**
 * What a client was told about a statement's rows and parameters must hold on every server connection. PostgreSQL
 * refuses to run a plan whose rows differ from those that it was prepared for. But if we prepare a statement on
 * another connection after its tables have changed, it would return other rows without an error. So a client with a
 * description, on a connection whose rows are unknown, waits there once for a new description.
 */

import { describeStatement, flushBytes } from "@quorate/wire/build.ts";
import { txIdle } from "@quorate/wire/codec.ts";
import { wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import { owed } from "../backend/ledger.ts";
import type { Statement } from "../backend/statements.ts";
import { blocked, fail, type Outcome } from "./outcome.ts";
import { draining } from "./phase.ts";
import { sendParse } from "./prepare.ts";
import type { Session } from "./session.ts";

/** As PostgreSQL says it, by a routine that drivers look for. */
const changed = wireError("ERROR", "0A000", "cached plan must not change result type", {
  routine: "RevalidateCachedQuery",
});

/**
 * The statement to use, whose rows and parameters are those that the client knows, if it knows of any; or what became of
 * the message.
 */
export function asTold(
  session: Session,
  server: Connection,
  statement: Statement,
  name: string,
): Statement | Outcome {
  if (name === "" && session.request?.parsesUnnamed) {
    return statement;
  }
  const { told } = session.statements;
  const rows = told?.rows(statement);
  const types = told?.types(statement);
  if ((rows === undefined && types === undefined) || session.branch.pinning.verbatim) {
    return statement;
  }
  const here = server.statements.has(statement);
  const request = session.ensureRequest();
  if (name === "" && !here && server.statements.unnamed === statement) {
    return statement;
  }
  const rowsHere = here ? server.statements.rows(statement) : undefined;
  const typesHere = here ? server.statements.types(statement) : undefined;
  const asked = request.takeAsked(statement);
  if (types !== undefined && typesHere !== undefined && types !== typesHere && !types.equals(typesHere)) {
    const typed = withTypes(session, statement, types);
    if (typed !== statement) {
      // The client's names and descriptions now belong to that statement.
      session.statements.replace(statement, typed);
      told?.move(statement, typed);
      return asTold(session, server, typed, name);
    }
  }
  const rowsKnown = rows === undefined || rows === rowsHere;
  if (rowsKnown && (types === undefined || typesHere !== undefined)) {
    return statement;
  }
  if (!rowsKnown && rowsHere !== undefined) {
    server.statements.drop(statement);
    if (asked) {
      session.branch.pool.host.statements.outdate(statement); // a client that parses it from now on gets a new one
      return fail(session, server, changed);
    }
  }
  ask(session, server, statement, server.statements.has(statement));
  return blocked;
}

/**
 * The server has found other types for the parameters than the client was told. PostgreSQL keeps those that it found
 * first, so they are given to it here.
 */
function withTypes(session: Session, { body, parseKey, facts }: Statement, types: Buffer): Statement {
  const typed = Buffer.concat([body.subarray(0, body.indexOf(0) + 1), types]);
  return session.branch.pool.host.statements.intern(typed, 0, typed.length, parseKey, () => facts);
}

function ask(session: Session, server: Connection, statement: Statement, prepared: boolean): void {
  if (!prepared) {
    sendParse(session, server, statement);
    server.ledger.push(owed.parseHidden, undefined, statement);
  }
  const describe = describeStatement(statement.serverName.toString());
  server.ledger.push(owed.describeHidden, undefined, statement);
  server.link.send(describe, 0, describe.length);
  server.link.send(flushBytes, 0, flushBytes.length);
  askRows(session, server, statement);
}

/** The next message waits for the description of this statement's rows on the server. */
function askRows(session: Session, server: Connection, statement: Statement): void {
  const request = session.ensureRequest();
  const first = !request.unsynced && server.status === txIdle && server.ledger.countReady() === 0;
  request.ask(statement, first);
  session.to(draining);
}
