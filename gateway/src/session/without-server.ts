/**
 * Answers the messages of a session that has a `Failure`, as PostgreSQL does after an error. No server is needed for
 * that, so a client can end its transaction while there is no leader.
 */

import {
  closeCompleteBytes,
  commandComplete,
  parseCompleteBytes,
  readyForQuery,
  message as serverMessage,
} from "@quorate/wire/build.ts";
import { be, fe, int16, txFailed, txIdle, txOpen } from "@quorate/wire/codec.ts";
import { errorBytes, type WireError, wireError } from "@quorate/wire/errors.ts";
import { BindReader, type FrontendMessage, FrontendReader, target } from "@quorate/wire/frontend.ts";
import { longestAnalysed } from "../facts/facts.ts";
import { type Effect, opaque, pins, type StatementFacts, unparsed } from "../facts/statement-facts.ts";
import { Failure } from "./failure.ts";
import { done, ended, incomplete, type Outcome } from "./outcome.ts";
import { parseWithoutServer } from "./prepare.ts";
import type { Session } from "./session.ts";

const havePreludes: ReadonlySet<number> = new Set([fe.parse, fe.bind, fe.describe, fe.close]);
const bindComplete = serverMessage(be.bindComplete);
const noData = serverMessage(be.noData);
const noParameters = serverMessage(be.parameterDescription, Buffer.alloc(2));

/** The gateway doesn't know the isolation level and the access mode that the next transaction would inherit. */
const cannotChain = wireError(
  "FATAL",
  "57P01",
  "the transaction was rolled back, and no other can be chained to it",
  {
    detail: "The transaction had lost its server, or never had one.",
    hint: "Connect again, and repeat the transaction.",
  },
);

const endsBlock = (effect: Effect | undefined): effect is Extract<Effect, { kind: "commit" | "rollback" }> =>
  effect?.kind === "commit" || effect?.kind === "rollback";

/** A client that hasn't heard of the failure gets an error for its COMMIT, because few programs look at the tag. */
const rollsBack = (failure: Failure, effect: Effect | undefined): boolean =>
  failure.isInBlock && (effect?.kind === "rollback" || (effect?.kind === "commit" && failure.isAccepted));

/** The message must be readable. Undefined: it is handled as usual. */
export function handleInFailure(
  session: Session,
  failure: Failure,
  bytes: Buffer,
  message: FrontendMessage,
): Outcome | undefined {
  const { type, at, next } = message;
  if (!failure.skips && !message.isPartial && (type === fe.query || type === fe.parse || type === fe.bind)) {
    session.trace?.own?.reads(bytes, at, next);
  }
  switch (type) {
    case fe.query:
      return handleQuery(session, failure, bytes, message);
    case fe.functionCall:
      if (!failure.skips) {
        session.send(errorBytes(failure.errorFor(undefined)));
        endRequest(session, failure);
      }
      return done;
    case fe.sync:
      if (!failure.isInBlock && !failure.isKnown) {
        session.send(errorBytes(failure.errorFor(undefined))); // it would have been the commit
      }
      endRequest(session, failure);
      return done;
    case fe.parse:
    case fe.bind:
    case fe.describe:
    case fe.execute:
    case fe.close:
      return handleExtended(session, failure, bytes, message);
    case fe.copyData:
    case fe.copyDone:
    case fe.copyFail:
    case fe.flush:
      return done;
    default:
      return undefined;
  }
}

/**
 * Fails a request that has waited to be repeated. It is complete, and is owed one ReadyForQuery. The client has had
 * `answered` answers of its prelude.
 */
export function failCopy(session: Session, failure: Failure, copy: Buffer, answered: number): void {
  const message = new FrontendReader();
  let left = answered;
  for (message.read(copy, 0, copy.length); message.isReadable; message.readNext(copy)) {
    if (havePreludes.has(message.type) && left-- > 0) {
      effectOf(session, failure, copy, message);
    } else {
      handleInFailure(session, failure, copy, message);
    }
  }
  if (failure.skips) {
    endRequest(session, failure);
  }
}

export function statusIn(failure: Failure): number {
  if (!failure.isInBlock) {
    return txIdle;
  }
  return failure.isKnown ? txFailed : txOpen;
}

function endRequest(session: Session, failure: Failure): void {
  failure.synced();
  session.setFailure(failure.isInBlock ? failure : undefined);
  session.send(readyForQuery(statusIn(failure)));
}

/**
 * The tag of a simple query that only begins a block. Such a query succeeds, and the next statement gets the error:
 * PostgreSQL never fails a BEGIN, so drivers don't roll back after one, and would return a failed session to their pool.
 */
export function tagOfLoneBegin({ link }: Session, facts: StatementFacts | undefined): string | undefined {
  const [effect, other] = facts?.effects ?? [];
  if (effect?.kind !== "begin" || other !== undefined || link.whole !== undefined) {
    return undefined;
  }
  return effect.start === true ? "START TRANSACTION" : "BEGIN";
}

/** For a text that the gateway can't parse: one of its statements, perhaps after a comment, may begin a block. */
export const mentionsBegin = (bytes: Buffer, start: number, end: number): boolean =>
  /(?:^|[;\n\r/])[ \t\f\v]*(?:begin|start)\b/i.test(bytes.latin1Slice(start, end));

function handleQuery(
  session: Session,
  failure: Failure,
  bytes: Buffer,
  { rest, next, isPartial }: FrontendMessage,
): Outcome | undefined {
  if (isPartial && next - 1 - rest <= longestAnalysed) {
    return incomplete;
  }
  const facts = isPartial ? opaque : session.branch.pool.host.facts.of(bytes, rest, next - 1);
  const isUnread = facts === unparsed || ((facts.pins & pins.opaque) !== 0 && facts.effects === null);
  if (isUnread && !failure.isInBlock && (isPartial || mentionsBegin(bytes, rest, next))) {
    session.fatal(failure.cause); // it may have begun a block
    return ended;
  }
  if (failure.skips) {
    failure.follow(facts.effects);
    // A sharded session may end a request with a query, and then awaits ReadyForQuery.
    if (session.link.whole !== undefined) {
      endRequest(session, failure);
    }
    return done;
  }
  session.statements.set("", undefined);
  const [first, second] = facts.effects ?? [];
  const tag = failure.isInBlock ? undefined : tagOfLoneBegin(session, facts);
  if (tag !== undefined) {
    session.send(commandComplete(tag));
    endRequest(session, new Failure(session, failure.cause, true));
    return done;
  }
  if (failure.isInBlock && endsBlock(first) && first.chain === true) {
    session.fatal(cannotChain);
    return ended;
  }
  if (failure.isInBlock && first?.kind === "rollback" && second !== undefined) {
    session.setFailure(undefined);
    return undefined; // the rest needs a server, which warns that there is no transaction to roll back
  }
  const succeeds = second === undefined && rollsBack(failure, first);
  session.send(succeeds ? commandComplete("ROLLBACK") : errorBytes(failure.errorFor(first)));
  if (!failure.isInBlock || endsBlock(first)) {
    failure.follow(facts.effects);
  }
  endRequest(session, failure);
  return done;
}

/** Returns what the statement of a Parse, Bind, Describe or Execute does, and notes the name that it gives. */
function effectOf(
  session: Session,
  failure: Failure,
  bytes: Buffer,
  message: FrontendMessage,
): Effect | undefined {
  if (message.type === fe.parse) {
    const { effects } = session.branch.pool.host.facts.of(bytes, message.rest, message.textEnd(bytes));
    const effect = effects?.length === 1 ? effects[0] : undefined;
    failure.noteStatement(message.statement(bytes), effect);
    return effect;
  }
  if (message.type === fe.bind) {
    const effect = failure.effectOfStatement(message.statement(bytes));
    failure.notePortal(message.portal(bytes), effect);
    return effect;
  }
  return message.type === fe.execute || message.target === target.portal
    ? failure.effectOfPortal(message.portal(bytes))
    : failure.effectOfStatement(message.statement(bytes));
}

function handleExtended(
  session: Session,
  failure: Failure,
  bytes: Buffer,
  message: FrontendMessage,
): Outcome {
  const { type } = message;
  const effect = effectOf(session, failure, bytes, message);
  if (failure.hasTooManyNames) {
    session.fatal(failure.cause);
    return ended;
  }
  if (failure.skips) {
    if (type === fe.execute && effect !== undefined) {
      failure.follow([effect]);
    }
    return done;
  }
  if (type === fe.close) {
    if (message.target === target.statement) {
      session.statements.set(message.statement(bytes), undefined);
    }
    session.send(closeCompleteBytes);
    return done;
  }
  if (failure.isInBlock && endsBlock(effect)) {
    return handleEndOfBlock(session, failure, bytes, message, effect);
  }
  if (type === fe.parse && message.statement(bytes) === "") {
    session.statements.set("", undefined);
  }
  session.send(errorBytes(failure.errorFor(effect)));
  failure.skipToSync();
  if (type === fe.execute && effect !== undefined) {
    failure.follow([effect]);
  }
  return done;
}

/** A client whose Parse has failed may take an earlier COMMIT of that name for its new statement. */
function checkValues(session: Session, bytes: Buffer, bind: FrontendMessage): WireError | undefined {
  const name = bind.statement(bytes);
  const body = session.statements.get(name)?.body;
  const wanted = body === undefined ? 0 : int16(body, body.indexOf(0) + 1);
  const values = new BindReader();
  if (!values.begin(bytes, bind.rest, Math.min(bind.next, bind.end)) || values.count === wanted) {
    return undefined;
  }
  const text = `bind message supplies ${values.count} parameters, but prepared statement "${name}" requires ${wanted}`;
  return wireError("ERROR", "08P01", text);
}

function handleEndOfBlock(
  session: Session,
  failure: Failure,
  bytes: Buffer,
  message: FrontendMessage,
  effect: Extract<Effect, { kind: "commit" | "rollback" }>,
): Outcome {
  if (message.type === fe.parse || message.type === fe.bind) {
    const [check, answer] =
      message.type === fe.parse ? [parseWithoutServer, parseCompleteBytes] : [checkValues, bindComplete];
    const error = check(session, bytes, message);
    session.send(error === undefined ? answer : errorBytes(error));
    if (error !== undefined) {
      failure.noteTold();
      failure.skipToSync();
    }
  } else if (message.type === fe.describe) {
    session.send(message.target === target.statement ? Buffer.concat([noParameters, noData]) : noData);
  } else if (effect.chain === true) {
    session.fatal(cannotChain);
    return ended;
  } else if (rollsBack(failure, effect)) {
    session.setFailure(undefined);
    session.send(commandComplete("ROLLBACK"));
  } else {
    session.send(errorBytes(failure.errorFor(effect)));
    failure.follow([effect]);
    failure.skipToSync();
  }
  return done;
}
