/**
 * A request that only reads by its text may write all the same: through a function of somebody's own that is named like
 * one of PostgreSQL's, or is written as a column, or through a cast, a view, a row security policy or an operator. Asked
 * only when such a request was cut short, before it is made again.
 */

import { fe } from "@quorate/wire/codec.ts";
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { FrontendReader } from "@quorate/wire/frontend.ts";
import type { Connection } from "../backend/connection.ts";
import { secondLoss } from "../backend/losses.ts";
import {
  hasForeignTables,
  mayActOutside,
  namesOutsideEffect,
  outsideEffectsQuery,
} from "../backend/outside-effects.ts";
import { writersSql } from "../backend/probe.ts";
import type { Branch } from "./branch.ts";
import { lostAgain } from "./loss-rows.ts";
import { preparing } from "./phase.ts";
import type { Session } from "./session.ts";

/** It can't be ruled out. */
const unknownWriter = "";

/** `name`: see findWriter. */
export function mayHaveWritten(name: string): WireError {
  return wireError("ERROR", "08007", "outcome unknown: the connection to the server was lost", {
    detail:
      name === unknownWriter
        ? "The request seems to only read, but the gateway can't rule out that it calls a function that writes."
        : `The request uses "${name}", which is or calls a function that may write.`,
    hint: "The request may have been executed. Check before you repeat it.",
  });
}

export const checkOutsideFirst =
  "Nothing was committed here. You can repeat the transaction, unless it has acted outside of the database.";

export const notRepeated: WireError = wireError(
  "ERROR",
  "40001",
  "the transaction was rolled back: the connection to its server was lost",
  {
    detail:
      "The gateway doesn't repeat the request, because it may have had an effect outside of the database.",
    hint: checkOutsideFirst,
  },
);

/** The error of a request that waits in vain. If it waits to be repeated, it may have been executed before. */
export function waitedInVain({ request }: Session, error: WireError): WireError {
  if (request?.mayHaveRun !== true || request.begins || request.isRolledBack) {
    return { ...error, severity: "ERROR" };
  }
  if (error === secondLoss) {
    return lostAgain("in a query of the gateway");
  }
  const unknown = mayHaveWritten(unknownWriter);
  return { ...unknown, message: `${unknown.message}, and no server could be had to repeat the request` };
}

/** `done` gets the name of what may have written, if there is such a thing; it isn't called if the server is lost. */
export function findWriter(
  branch: Branch,
  server: Connection,
  request: Buffer,
  done: (writer: string | undefined) => void,
  sinceMs = lostAtMsOf(branch),
): void {
  const { session, pool } = branch;
  const { host, known } = pool;
  const text = textsOf(session, request);
  const writers = known.writers(sinceMs);
  const isUndone = session.request?.begins === true; // whatever it has written went with the server
  if (isUndone || writers !== undefined) {
    done(isUndone ? undefined : writerIn(text, writers ?? []));
    return;
  }
  if (session.phase !== preparing) {
    session.to(preparing); // else it has awaited an answer that never came
  }
  const goOn = (refused: boolean): void => {
    if (server.phase === "closed" || branch.server !== server) {
      return;
    }
    if (refused) {
      done(unknownWriter);
    } else {
      findWriter(branch, server, request, done, sinceMs);
    }
  };
  // When a server is lost, many clients want to know it at once.
  if (known.awaitWriters(sinceMs, goOn)) {
    return;
  }
  const asking = known.asksWriters(host.nowMs());
  asking.waiting.push(goOn);
  server.internal(writersSql, ({ error, rows }) => {
    const lost = server.phase === "closed";
    if (error === undefined && !lost) {
      known.noteWriters(
        rows.map(([name]) => name ?? ""),
        asking.atMs,
      );
    }
    known.writersAnswered(asking, error !== undefined && !lost);
  });
}

const foreignOutcome = wireError("ERROR", "08007", "outcome unknown: the request was interrupted", {
  detail: "Nothing was committed here, but the server of a foreign table may have committed its part.",
  hint: "Check before you repeat the request.",
});

/**
 * `done` gets the error for a write if the request can have acted outside of its database. It isn't called if the server
 * is lost.
 */
export function askAboutOutside(
  branch: Branch,
  server: Connection,
  request: Buffer,
  done: (refusal: WireError | undefined) => void,
): void {
  const { session } = branch;
  if (session.phase !== preparing) {
    session.to(preparing);
  }
  const isNamed = namesOutsideEffect(textsOf(session, request));
  server.internal(outsideEffectsQuery, (result) => {
    if (server.phase !== "closed" && branch.server === server) {
      const refusal = hasForeignTables(result) ? foreignOutcome : notRepeated;
      done(isNamed || mayActOutside(result) ? refusal : undefined);
    }
  });
}

/** The request can only have used what was there when its server was lost. */
function lostAtMsOf({ session, pool }: Branch): number {
  return Math.min(session.request?.lostAtMs ?? Number.POSITIVE_INFINITY, pool.host.nowMs());
}

const isPlain = /^[a-z0-9_]+$/;
const beyondAscii = /[^\0-\x7f]/;
/** PostgreSQL cuts longer names. */
const longestName = 63;

/** The first of these names that the text uses, or might use. */
export function writerIn(text: string, writers: readonly string[]): string | undefined {
  if (writers.length === 0) {
    return undefined;
  }
  if (/u&"/i.test(text)) {
    return unknownWriter; // U&"\006eame"
  }
  const lower = inLowerCase(text).replaceAll('""', '"');
  const words = new Set(lower.match(/[a-z0-9_]+/g));
  const isOther = beyondAscii.test(text);
  return writers.find((name) => {
    const wanted = inLowerCase(name);
    if (beyondAscii.test(name)) {
      return isOther; // the client may write it in another encoding
    }
    return isPlain.test(wanted) && wanted.length < longestName ? words.has(wanted) : lower.includes(wanted);
  });
}

/** As PostgreSQL does it. */
const inLowerCase = (text: string): string => text.replace(/[A-Z]+/g, (letters) => letters.toLowerCase());

/** All that the request has the server execute. */
export function textsOf(session: Session, request: Buffer): string {
  const texts: string[] = [];
  const message = new FrontendReader();
  for (message.read(request, 0, request.length); message.isReadable; message.readNext(request)) {
    if (message.type === fe.query) {
      texts.push(request.utf8Slice(message.rest, message.next - 1));
    } else if (message.type === fe.parse) {
      texts.push(request.utf8Slice(message.rest, message.textEnd(request)));
    } else if (message.type === fe.bind) {
      const body = session.statements.get(message.statement(request))?.body;
      texts.push(body === undefined ? "" : body.utf8Slice(0, body.indexOf(0)));
    }
  }
  return texts.join("\n");
}
