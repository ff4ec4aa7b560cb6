/** Answers what a lost server still owed to a client whose session continues. */

import { commandComplete, readyForQuery } from "@quorate/wire/build.ts";
import { txFailed } from "@quorate/wire/codec.ts";
import { errorBytes, type WireError } from "@quorate/wire/errors.ts";
import type { Connection } from "../backend/connection.ts";
import { owed } from "../backend/ledger.ts";
import { Failure } from "./failure.ts";
import type { Session } from "./session.ts";
import { statusIn, tagOfLoneBegin } from "./without-server.ts";

export type LossErrors = {
  /** For the first request that fails, and for those after it. */
  readonly first: WireError;
  readonly later: WireError;
  /** For a request with a COMMIT PREPARED or a ROLLBACK PREPARED, if it surely has had no effect. */
  readonly ofPrepared: WireError | undefined;
  /** For a transaction that has begun after those. */
  readonly rolledBack: WireError;
};

/**
 * Gives each request an error and its ReadyForQuery, and returns the failure that outlasts them, if there is one.
 * `isUnsynced`: the last request still lacks its Sync.
 */
export function failUnanswered(
  session: Session,
  { ledger, state, answers, skipping }: Connection,
  errors: LossErrors,
  isUnsynced: boolean,
): Failure | undefined {
  // A sharded session must hear of the loss itself, whatever the server has said before.
  const isPlain = session.link.whole === undefined;
  // The server has failed the first request, and has executed no more of it. So the client lacks only its end.
  let hasFailed = isPlain && (answers.failed || skipping) && (session.request?.redo ?? "no") === "no";
  let failure = new Failure(session, errors.first, state.isInBlock);
  if (hasFailed || (isPlain && state.status === txFailed && !isUnsynced)) {
    failure.noteTold();
  }
  let hasToldLoss = false;
  let own: WireError | undefined;
  const sendError = (): void => session.send(errorBytes(own ?? (hasToldLoss ? errors.later : errors.first)));
  let messages = 0;
  // The request itself may have been about to prepare the transaction that it finishes.
  let mayPrepare = false;
  let hasAnswered = false;
  // A message of this request was sure to fail, so the server would have skipped the statements after it.
  let isDoomed = false;
  for (let index = 0; index < ledger.length; index++) {
    const kind = ledger.kind(index);
    if (kind === owed.internal) {
      continue;
    }
    const facts = ledger.facts(index);
    mayPrepare ||= facts?.effects?.some((each) => each.kind === "commit") === true;
    own ??= mayPrepare ? undefined : facts?.finishesPrepared && errors.ofPrepared;
    const isLone = kind === owed.query && messages++ === 0 && !hasFailed && facts?.effects?.length === 1;
    const begins = isLone && !failure.isInBlock ? tagOfLoneBegin(session, facts) : undefined;
    const [effect] = facts?.effects ?? [];
    const rollsBack = isLone && isPlain && failure.isInBlock && effect?.kind === "rollback" && !effect.chain;
    isDoomed ||= kind === owed.failing;
    if (!hasFailed && !isDoomed) {
      failure.follow(facts?.effects);
    }
    if (kind !== owed.query && kind !== owed.sync && kind !== owed.functionCall) {
      messages++;
      if (!hasFailed && !isDoomed) {
        noteUnansweredParse(failure, ledger, index);
      }
      continue;
    }
    if (kind === owed.query) {
      session.statements.set("", undefined);
    }
    if (begins !== undefined || rollsBack) {
      failure = new Failure(session, hasToldLoss ? errors.rolledBack : errors.first, begins !== undefined);
      if (index > 0 || !ledger.hasCompleted) {
        session.send(commandComplete(begins ?? "ROLLBACK"));
      }
    } else if (!hasFailed) {
      sendError();
      failure.noteTold(effect);
      hasToldLoss = true;
    }
    failure.synced();
    session.send(readyForQuery(statusIn(failure)));
    [messages, mayPrepare, hasFailed, isDoomed, hasAnswered, own] = [0, false, false, false, true, undefined];
  }
  if (isUnsynced && (hasFailed || hasAnswered || messages > 0)) {
    if (!hasFailed) {
      sendError();
    }
    failure.noteTold();
    failure.skipToSync(hasFailed || isDoomed);
  }
  return isUnsynced || failure.isInBlock ? failure : undefined;
}

/** Its Bind may still be on its way from the client. */
function noteUnansweredParse(failure: Failure, ledger: Connection["ledger"], index: number): void {
  const [kind, name] = [ledger.kind(index), ledger.name(index)];
  if (name !== undefined && kind === owed.parse) {
    failure.noteStatement(name, ledger.statement(index)?.facts.effects?.[0]);
  }
}
