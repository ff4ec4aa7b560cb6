/** What became of a message, and answers that several kinds of messages share. */

import { message, readyForQuery } from "@quorate/wire/build.ts";
import { fe, txIdle } from "@quorate/wire/codec.ts";
import { errorBytes, type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import { owed } from "../backend/ledger.ts";
import { serverNamePrefix } from "../backend/statements.ts";
import type { Session } from "./session.ts";

export const readyIdle = readyForQuery(txIdle);

/** What became of a message. */
export const done = 0;
/** It waits for a server: kept from its start. */
export const blocked = 1;
/** More of it must be here first. */
export const incomplete = 2;
/** The client is not spoken to any more. */
export const ended = 3;
/** The session has a failure now, which answers it. */
export const refused = 4;
export type Outcome = 0 | 1 | 2 | 3 | 4;

/** As much of a message as is here; the rest follows to the same server. */
export function sendBeginning(
  session: Session,
  server: Connection,
  bytes: Buffer,
  at: number,
  next: number,
  end: number,
): void {
  server.link.send(bytes, at, Math.min(next, end));
  if (next > end) {
    session.input.restGoesTo(server);
  }
}

/** Asks the server for something that fails, and has its error replaced: the order of answers stays right. */
export function fail(session: Session, server: Connection, error: WireError): Outcome {
  server.answers.fail(errorBytes(error));
  server.ledger.push(owed.failing);
  const bind = message(fe.bind, `\0${serverNamePrefix}none\0`, Buffer.alloc(6));
  server.link.send(bind, 0, bind.length);
  const request = session.ensureRequest();
  request.extend();
  request.onlyOnce(); // Its copy lacks this error, so a repeat would commit what has to fail.
  return done;
}

export function malformed(session: Session): Outcome {
  session.fatal(wireError("FATAL", "08P01", "invalid message format"));
  return ended;
}
