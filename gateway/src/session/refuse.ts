/** Requests that get an error of our own in the place of an answer: to the client they have failed like any other. */

import { syncBytes } from "@quorate/wire/build.ts";
import type { WireError } from "@quorate/wire/errors.ts";
import { nature } from "../facts/nature.ts";
import { leavesBlockOpen, type StatementFacts } from "../facts/statement-facts.ts";
import { blocked, done, ended, fail, type Outcome, refused } from "./outcome.ts";
import { draining } from "./phase.ts";
import type { Session } from "./session.ts";

/**
 * Nothing of it reaches a server unless there is a transaction that has to fail. `what`: a message of the extended
 * protocol, a simple query, or one of the two that would have left a block open.
 */
export function refuse(session: Session, error: WireError, what: "message" | "query" | "begins"): Outcome {
  const server = session.branch.server && session.branch.need();
  if (session.phase.keeps) {
    return blocked; // what is in front of it is answered first
  }
  if (server === undefined || (what === "begins" && server.idle && !session.unsynced)) {
    session.failRequest(error);
    session.branch.finishRequest(); // gives back a connection that has only been kept for this message
    return session.phase.keeps ? blocked : refused;
  }
  if (server.skipping) {
    return done;
  }
  // An error on the server would leave the session outside of a block, where each later statement commits by itself.
  if (what === "begins" && server.ledger.countReady() > 0) {
    session.to(draining);
    return blocked;
  }
  if (what === "begins") {
    const hint = "An earlier statement of this request may have committed. Check before you repeat it.";
    session.fatal({ ...error, code: "57P01", ...(session.request?.nature === nature.commits && { hint }) });
    return ended;
  }
  fail(session, server, error);
  if (what === "query") {
    session.ensureRequest().synced();
    server.ledger.synced();
    server.link.send(syncBytes, 0, syncBytes.length);
  }
  return done;
}

/**
 * The outcome of a message with a banned query; undefined: it isn't banned. `fingerprint`: of the text alone. What only
 * begins or ends a transaction, or sets something, can't be banned: a client could not end its transaction.
 */
export function refuseBanned(
  session: Session,
  fingerprint: number,
  facts: StatementFacts,
  whole = false,
): Outcome | undefined {
  const { host, account } = session.branch.pool;
  const error = facts.pure ? undefined : host.queries.bans.refusal(fingerprint ^ account.mark);
  if (error === undefined || !whole) {
    return error && refuse(session, error, "message");
  }
  const { server } = session.branch;
  const isInBlock = server?.ledger.length === 0 && server.state.isInBlock;
  return refuse(
    session,
    error,
    !isInBlock && facts.effects?.reduce(leavesBlockOpen, false) ? "begins" : "query",
  );
}
