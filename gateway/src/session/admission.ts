/** What has to happen, or to be known, before a message may go to the server. */

import { closeStatement, message } from "@quorate/wire/build.ts";
import { fe, txFailed, txIdle } from "@quorate/wire/codec.ts";
import { serialize } from "pg-protocol";
import type { Connection } from "../backend/connection.ts";
import { owed } from "../backend/ledger.ts";
import type { Statement } from "../backend/statements.ts";
import { type Effect, plainWrite, probedPins, type StatementFacts } from "../facts/statement-facts.ts";
import type { Branch } from "./branch.ts";
import { draining, preparing } from "./phase.ts";
import type { Session } from "./session.ts";

/** Notes what is known of a statement before it is on its way. False: something must happen on the server first. */
export function admit(branch: Branch, server: Connection, facts: StatementFacts): boolean {
  const { session, pinning } = branch;
  if (branch.settings.tempPath) {
    pinning.doubt();
  }
  if (
    facts === plainWrite ||
    (!facts.probe &&
      facts.pins === 0 &&
      !facts.sqlPrepare &&
      !facts.changesParsing &&
      !session.transaction?.parsingChanges)
  ) {
    return true;
  }
  const namesItself = facts.sqlPrepare && !pinning.verbatim;
  const { ledger } = server;
  // The server may yet skip the messages that give it the client's own names.
  const isUnsure = namesItself || (facts.sqlPrepare && ledger.count(owed.nameHidden) > 0);
  const isAnswerDue =
    ledger.length > 0 && ledger.mode !== "copying in" && (!session.unsynced || ledger.countReady() > 0);
  if (isUnsure && isAnswerDue) {
    session.to(draining);
    return false;
  }
  if (namesItself && session.unsynced && server.status !== txFailed) {
    enterVerbatimUnsynced(branch, server);
  }
  if (namesItself && server.ledger.length === 0 && !session.unsynced && server.status !== txFailed) {
    enterVerbatim(branch, server);
    return false;
  }
  note(branch, facts);
  return true;
}

/** What has to be remembered of a statement that goes to the server. */
export function note(branch: Branch, facts: StatementFacts): void {
  const { session, pool, pinning } = branch;
  if (facts.probe) {
    doubt(branch);
  }
  pinning.pin(facts.pins);
  if (facts.customNames !== undefined) {
    pool.known.noteCustomNames(facts.customNames);
  }
  session.ensureTransaction().note(facts);
  if (facts.ddl) {
    pool.known.forgetFunctions();
  }
}

/** A statement goes to the server that may do what its text doesn't show. */
export function noteOther({ session }: Branch, server: Connection, facts: StatementFacts | undefined): void {
  session.ensureTransaction().noteOther();
  if (server.reader && !facts?.read) {
    server.ledger.expectHiddenChange();
  }
  // Without the extension, what only reads counts as such: else each of the quickest statements would cost a discard.
  if (!server.login.reportsDraws && !server.reader && !facts?.read) {
    server.usage.draws();
  }
}

/**
 * The request may leave something behind in the session, or may end a reason for a pin. The extension reports the
 * former, so not every function call needs a check afterwards (ready.ts). Nothing reports the latter.
 */
export function doubt({ server, pinning }: Branch): void {
  if (server?.login.reportsSettings !== true || (pinning.pins & probedPins) !== 0) {
    pinning.doubt();
  }
}

/**
 * Requests that are pipelined behind a Sync may depend on whether names were given before it: then they wait for its
 * answer, as a Parse that was skipped after an error has named nothing.
 */
export function mustDrain(
  session: Session,
  server: Connection,
  name: string,
  statement?: Statement,
): boolean {
  const { ledger } = server;
  if (ledger.length === 0) {
    return false;
  }
  const { request } = session;
  const nameUnsure = name === "" ? !request?.parsesUnnamed : request?.namesPending === true;
  const copy = statement && server.statements.find(statement);
  if (ledger.count(owed.sync) === 0 || !(nameUnsure || (copy && ledger.isOwedBeforeSync(copy.position)))) {
    return false;
  }
  session.to(draining);
  return true;
}

/**
 * What behaves otherwise once a connection has had temporary objects gets one that hasn't: `temp_buffers` can't be
 * changed any more, and where search_path names pg_temp, the first look at it counts as work on temporary objects.
 */
export function wantsFreshTemp(branch: Branch, server: Connection, facts: StatementFacts): boolean {
  return (
    server.state.usedTemp &&
    branch.pinning.none &&
    server.status === txIdle &&
    server.ledger.onlyInternal &&
    (branch.settings.tempPath || (facts.effects?.some(setsTempBuffers) ?? false))
  );
}

const setsTempBuffers = (effect: Effect): boolean => effect.kind === "set" && effect.name === "temp_buffers";

/** From now on the client's own names stand on the server; those it has already are made there. */
export function enterVerbatim(branch: Branch, server: Connection): void {
  const { session, pinning } = branch;
  session.to(preparing);
  // A function may have prepared something for the client, also in the open transaction: then only what is shared goes.
  const hasOwn =
    (pinning.pins & probedPins) !== 0 ||
    pinning.unsure ||
    server.status !== txIdle ||
    server.state.settingsChanged;
  pinning.beVerbatim();
  if (hasOwn) {
    server.closeShared();
  }
  server.internalMessages(besidePortals(hasOwn ? [] : ["DEALLOCATE ALL"]), () => {
    if (server.phase === "closed") {
      return;
    }
    server.statements.clear();
    makeNamed(branch, server, [...(session.statements.named ?? [])].reverse());
  });
}

/**
 * The same in the middle of a request, where nothing can be tried: an error would be the client's. So what might be
 * refused by now is made when it is used.
 */
function enterVerbatimUnsynced({ session, pinning }: Branch, server: Connection): void {
  pinning.beVerbatim();
  session.ensureRequest().changesNames();
  // If the server skips these messages, the skipped Parse takes the change back, also where no statement is made.
  const marker = Buffer.concat([serialize.parse({ name: guard, text: "" }), closeStatement(guard)]);
  server.ledger.push(owed.nameHidden);
  server.ledger.push(owed.closeHidden);
  server.link.send(marker, 0, marker.length);
  server.closeShared();
  const key = parseKeyOf(session);
  for (const [name, statement] of session.statements.named ?? []) {
    if (readsAs(statement.parseKey) === readsAs(key) && !server.ledger.deallocates(statement)) {
      const parse = parseAs(name, statement);
      server.ledger.push(owed.nameHidden);
      server.link.send(parse, 0, parse.length);
    } else {
      pinning.couldNotMake(name, statement);
    }
  }
}

/** Of a key for parsing: what decides whether a text can be read at all. */
function readsAs(parseKey: string): string {
  const [key = ""] = parseKey.split("\0");
  if (!key.startsWith("[")) {
    return key.replace(/\/\d+$/, ""); // most changes within a transaction are only calls of functions
  }
  const decisive = (JSON.parse(key) as [string, string][]).filter(([name]) => decidesReading.has(name));
  return decisive.length === 0 ? "" : JSON.stringify(decisive);
}
const decidesReading = new Set(["search_path", "role", "datestyle", "standard_conforming_strings"]);

/**
 * What a text means depends on this. Inside a transaction that has changed it, nothing is shared: neither with other
 * clients, nor with what was parsed before the last change.
 */
export function parseKeyOf(session: Session): string {
  const { id, transaction, activity, settings } = session;
  const changes = transaction?.parsingChanges ?? 0;
  if (changes > 0) {
    return `${id} ${activity.transactions}/${changes}`;
  }
  // PostgreSQL checks the rights to schemas and inlined functions only when it parses and plans.
  const { identity } = session.branch.pinning;
  return identity === "" ? settings.now.parseKey : `${settings.now.parseKey}\0${identity}`;
}

/** Prepares it under this name, which is kept as its bytes. */
export function parseAs(name: string, { typedBody }: Statement): Buffer {
  return message(fe.parse, Buffer.from(`${name}\0`, "latin1"), typedBody);
}

/**
 * The client's named statements, the last of `left` first. Where its tables can't be found at present (by another
 * search_path, say) one can't be prepared; on a direct connection it is there all the same. It is made when it is used.
 */
function makeNamed(branch: Branch, server: Connection, left: [string, Statement][]): void {
  const [name, statement] = left.pop() ?? [];
  if (name === undefined || statement === undefined) {
    branch.goOn();
    return;
  }
  const more = () => {
    if (server.phase !== "closed") {
      makeNamed(branch, server, left);
    }
  };
  // A failure would end an open transaction.
  const guarded = server.status !== txIdle;
  if (guarded) {
    server.internalMessages(besidePortals([`SAVEPOINT ${guard}`]), () => {});
  }
  const parse = Buffer.concat([parseAs(name, statement), message(fe.sync)]);
  server.internalMessages(parse, ({ error }) => {
    if (server.phase === "closed") {
      return;
    }
    if (error !== undefined) {
      branch.pinning.couldNotMake(name, statement);
    }
    if (guarded) {
      const undo = error === undefined ? [] : [`ROLLBACK TO ${guard}`];
      server.internalMessages(besidePortals([...undo, `RELEASE ${guard}`]), more);
    } else {
      more();
    }
  });
}

const guard = "__quorate_named";

/** A request with these statements. A simple query would close the client's unnamed portal. */
function besidePortals(statements: readonly string[]): Buffer {
  const close = closeStatement(guard);
  const messages = statements.flatMap((text) => [
    close, // An earlier one may have failed before its end.
    serialize.parse({ name: guard, text }),
    serialize.bind({ portal: guard, statement: guard }),
    serialize.execute({ portal: guard }),
    serialize.close({ type: "P", name: guard }),
    close,
  ]);
  return Buffer.concat([...messages, serialize.sync()]);
}
