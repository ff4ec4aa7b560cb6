/** Requests that get an error of our own in the place of an answer: to the client they have failed like any other. */

import { syncBytes } from "@quorate/wire/build.ts";
import type { WireError } from "@quorate/wire/errors.ts";
import { leavesBlockOpen, type StatementFacts } from "../facts/statement-facts.ts";
import { blocked, done, fail, type Outcome, refused } from "./outcome.ts";
import type { Session } from "./session.ts";

/** Nothing of it reaches a server unless there is a transaction that has to fail. `whole`: it is a simple query. */
function refuse(session: Session, error: WireError, facts: StatementFacts, whole: boolean): Outcome {
  const server = session.branch.server && session.branch.need();
  if (session.phase.keeps) {
    return blocked; // what is in front of it is answered first
  }
  if (server === undefined) {
    session.failRequest(error);
    return refused;
  }
  if (server.skipping) {
    return done;
  }
  if (whole && facts.effects?.reduce(leavesBlockOpen, false) === true) {
    server.internal("BEGIN", () => {}); // Otherwise the statements after this query would commit one by one.
  }
  fail(session, server, error);
  if (whole) {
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
  return error && refuse(session, error, facts, whole);
}
