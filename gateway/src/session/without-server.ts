/** Messages of a client whose request has failed, or whose transaction is gone with its server. */

import { commandComplete } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import { errorBytes } from "@quorate/wire/errors.ts";
import type { FrontendMessage } from "@quorate/wire/frontend.ts";
import type { Effect, StatementFacts } from "../facts/statement-facts.ts";
import { aborted } from "./loss-errors.ts";
import { done, ended, incomplete, type Outcome, readyFailed, readyIdle } from "./outcome.ts";
import { type Lost, lost, open, skipping } from "./phase.ts";
import { factsOf, isExecuted } from "./segment.ts";
import type { Session } from "./session.ts";

/** After an error of our own in the extended protocol: nothing counts until Sync. */
export function handleSkipping(
  session: Session,
  before: Lost | undefined,
  type: number,
  next: number,
  end: number,
): Outcome {
  if (type === fe.terminate) {
    session.link.close();
    return ended;
  }
  // A sharded session may end a request with a query, and then awaits ReadyForQuery.
  if (type === fe.sync || (type === fe.query && session.link.whole !== undefined)) {
    if (next > end) {
      return incomplete;
    }
    session.to(before?.begun ? lost(before) : open);
    session.send(before?.begun ? readyFailed : readyIdle);
  }
  return done;
}

/**
 * The transaction's server is gone. The session is like one with a failed transaction until the client ends it. But
 * the client doesn't know yet, and few programs look at the tag ROLLBACK, so its COMMIT fails. Undefined: the message
 * is handled as usual.
 */
export function handleLost(
  session: Session,
  before: Lost,
  bytes: Buffer,
  message: FrontendMessage,
): Outcome | undefined {
  const { type, at, next, end } = message;
  if (next > end) {
    return type === fe.copyData ? done : incomplete;
  }
  if (type === fe.query || type === fe.parse || type === fe.bind) {
    session.trace?.own?.reads(bytes, at, next);
  }
  const told = before.error === aborted;
  switch (type) {
    case fe.query: {
      const facts = session.branch.pool.host.facts.of(bytes, message.rest, next - 1);
      const ending = before.begun ? endingOf(facts) : undefined;
      const alone = facts.effects?.length === 1 && ending?.chain === undefined;
      if (ending?.kind === "rollback" && !alone) {
        session.to(open);
        return undefined;
      }
      if (alone && (ending?.kind === "rollback" || (ending?.kind === "commit" && told))) {
        session.send(commandComplete("ROLLBACK"));
      } else {
        session.send(errorBytes(before.error));
      }
      requestEnds(session, before.begun && ending === undefined);
      return done;
    }
    case fe.functionCall:
      session.send(errorBytes(before.error));
      requestEnds(session, before.begun);
      return done;
    case fe.sync:
      if (before.begun) {
        session.send(readyFailed);
      } else {
        session.send(errorBytes(before.error)); // it would have been the commit
        requestEnds(session, false);
      }
      return done;
    case fe.terminate:
      session.link.close();
      return ended;
    case fe.close:
      return undefined; // answered without a server
    case fe.parse:
    case fe.bind: {
      const ending = before.begun ? endingOf(factsOf(session, bytes, message)) : undefined;
      if (ending === undefined || !(told || isExecuted(bytes, next, end))) {
        break;
      }
      if (ending.kind === "rollback") {
        session.to(open);
        return undefined; // a server warns that there is no transaction
      }
      session.send(errorBytes(before.error));
      session.to(skipping());
      return done;
    }
    case fe.copyData:
    case fe.copyDone:
    case fe.copyFail:
    case fe.flush:
      return done;
    default:
      break;
  }
  session.send(errorBytes(before.error));
  session.to(skipping({ error: aborted, begun: before.begun }));
  return done;
}

/** How a text ends the transaction with its first statement, if it does. */
function endingOf(
  facts: StatementFacts | undefined,
): Extract<Effect, { kind: "commit" | "rollback" }> | undefined {
  const first = facts?.effects?.[0];
  return first?.kind === "commit" || first?.kind === "rollback" ? first : undefined;
}

/** `begun`: the client is still to end its transaction. */
function requestEnds(session: Session, begun: boolean): void {
  session.to(begun ? lost({ error: aborted, begun }) : open);
  session.send(begun ? readyFailed : readyIdle);
}
