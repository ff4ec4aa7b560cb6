/**
 * A statement's rows must keep their shape on every server connection. PostgreSQL refuses to run a plan whose rows differ
 * from those that it was prepared for. But if we prepare a statement on another connection after its tables have changed,
 * it would return other rows without an error. So a statement with rows waits there once for their description.
 */

import { flushBytes } from "@quorate/wire/build.ts";
import { txIdle } from "@quorate/wire/codec.ts";
import { wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import type { Statement } from "../backend/statements.ts";
import { blocked, fail, type Outcome } from "./outcome.ts";
import { draining } from "./phase.ts";
import { prepareAgain } from "./prepare.ts";
import type { Session } from "./session.ts";

/** As PostgreSQL says it, by a routine that drivers look for. */
const changed = wireError("ERROR", "0A000", "cached plan must not change result type", {
  routine: "RevalidateCachedQuery",
});

/** Returns undefined if the message that uses this statement may be sent now, and otherwise what became of it. */
export function checkRows(session: Session, server: Connection, statement: Statement): Outcome | undefined {
  const { rows } = statement;
  if (rows === undefined || session.branch.pinning.verbatim) {
    return undefined;
  }
  const request = session.ensureRequest();
  const asked = request.takeAsked(statement);
  let copy = server.statements.find(statement);
  if (copy?.rows === rows) {
    return undefined;
  }
  if (asked && copy?.rows !== undefined) {
    return fail(session, server, changed);
  }
  const first = !request.unsynced && server.status === txIdle && server.ledger.countReady() === 0;
  if (!asked || copy?.isAwaited !== true) {
    copy = prepareAgain(session, server, statement);
    copy.await();
    server.link.send(flushBytes, 0, flushBytes.length);
  }
  request.ask(statement, first);
  session.to(draining);
  return blocked;
}
