/** A server's errors: which are the client's, which are answered otherwise, and what has come to nothing with them. */
import { message, syncBytes } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { errorBytes, readError, readErrorFields, severityAt, wireError } from "@quorate/wire/errors.ts";
import type { Connection } from "./connection.ts";
import { errorCondition } from "./extension-protocol.ts";
import type { Holder } from "./holder.ts";
import { owed } from "./ledger.ts";
import { type Statement, serverNamePrefix } from "./statements.ts";

const sharedName = new RegExp(`${serverNamePrefix}\\d+`, "g");

/** The code with which a side of an import refuses writes while it doesn't serve. */
const closedSide = "QR020";

/** What is taken back and can't be made again, as some of it has been answered. */
export const handedOver = wireError(
  "ERROR",
  "40001",
  "the transaction was rolled back: another node is about to lead",
  {
    hint: "Nothing was committed. You can repeat the transaction.",
  },
);

/** True: the client gets it. */
export function handleError(connection: Connection, bytes: Buffer, start: number, end: number): boolean {
  const { ledger, holder, answers, cancels } = connection;
  const { head } = ledger;
  const severity = severityAt(bytes, start);
  if (severity === 0x46 || severity === 0x50) {
    return lastWords(connection, bytes, start, end);
  }
  answers.fails();
  ledger.copyInEnds();
  if (ledger.completed()?.kind === "commit") {
    connection.state.completed({ kind: "commit" }); // A COMMIT that fails ends its block, and chains no other.
  }
  if (head === owed.execute || head === owed.bind) {
    connection.ran("failed");
  }
  const { code, dataType } = readError(bytes, start, end);
  const goesElsewhere = connection.reader
    ? holder?.takesCareOf({ kind: "follower", code })
    : code === closedSide && holder?.takesCareOf({ kind: "closed side" });
  if (goesElsewhere) {
    if (head !== owed.query) {
      skipToSync(connection, true);
    }
    return false;
  }
  if (head === owed.none) {
    // Nothing is owed: the server will ignore everything up to a Sync.
    connection.skips();
    return true;
  }
  const reason = cancels.reason ?? (cancels.takesBack ? handedOver : undefined);
  if (reason !== undefined && code === "57014") {
    // A cancellation has this condition only if it has ended the wait of a transaction that the leader held.
    const wasHeld = errorCondition({ dataType }) === "nothing_committed";
    if (cancels.takesBack && holder?.takesCareOf({ kind: "taken back", wasHeld })) {
      if (head !== owed.query) {
        skipToSync(connection, true);
      }
      return false;
    }
    answers.replace(errorBytes(dataType === undefined ? reason : { ...reason, dataType }));
    answers.count();
    if (head !== owed.query && head !== owed.functionCall) {
      skipToSync(connection);
    }
    return false;
  }
  answers.count(); // A repeat might commit what the client knows to have failed.
  if (head === owed.query || head === owed.functionCall) {
    return true;
  }
  const passOn = isForClient(connection, bytes, start, end);
  skipToSync(connection);
  return passOn;
}

/** The error of a server that is being stopped, or of a connection that an administrator ends. */
function lastWords(connection: Connection, bytes: Buffer, start: number, end: number): boolean {
  const { ledger, holder } = connection;
  const error = readError(bytes, start, end);
  connection.says(error);
  if (holder !== undefined && !holder.takesCareOf({ kind: "ending", code: error.code })) {
    connection.says(error, Buffer.from(bytes.subarray(start, end)));
    return true;
  }
  // The end of the connection may come later. Until then no client may get it, and it gets no more requests.
  if (holder === undefined || ledger.length === 0) {
    connection.close(error.message);
  }
  return false;
}

/** An error in the extended protocol: whether the client gets it as it is, and not another one or none. */
function isForClient(connection: Connection, bytes: Buffer, start: number, end: number): boolean {
  const { ledger, answers } = connection;
  if (ledger.head === owed.failing) {
    answers.replace(answers.failure);
    return false;
  }
  if (ledger.head === owed.sync) {
    return true;
  }
  const fields = readErrorFields(bytes, start, end);
  if (!fields.get("M")?.includes(serverNamePrefix)) {
    return true;
  }
  if (fields.get("R") === "FetchPreparedStatement" && ledger.head !== owed.execute) {
    connection.statements.distrust(); // a function has run DEALLOCATE ALL
  }
  // It names a shared statement: the client gets it with its own name.
  const text = bytes.utf8Slice(start + 5, end).replace(sharedName, ledger.name(0) ?? "");
  answers.replace(message(be.error, text));
  return false;
}

/**
 * After an error in the extended protocol everything up to Sync has been ignored: as if it had never been noted.
 * `isHidden`: the client doesn't hear of the error.
 */
export function skipToSync(connection: Connection, isHidden = false): void {
  const { ledger, holder, answers, statements } = connection;
  // The request ends with a query. Neither such a client nor a sharded session sends the Sync that it now needs.
  const needsSync =
    ledger.find(owed.sync) < 0 && ledger.count(owed.query) > 0 && connection.phase !== "closed";
  if (needsSync && (isHidden || holder?.link.whole !== undefined)) {
    ledger.synced();
    connection.link.send(syncBytes, 0, syncBytes.length);
  }
  const sync = ledger.find(owed.sync);
  const skipped = sync < 0 ? ledger.length : sync;
  for (let index = skipped - 1; index >= 0; index--) {
    const kind = ledger.kind(index);
    const statement = ledger.statement(index);
    // An older one may be there yet: its Close was ignored as well.
    if (
      (kind === owed.parse || kind === owed.parseHidden || kind === owed.describeHidden) &&
      statement !== undefined
    ) {
      statements.notParsed(statement);
    } else if (kind === owed.closeHidden && statement !== undefined) {
      statements.notClosed(statement);
    } else if (kind === owed.nameHidden) {
      holder?.notNamed();
    } else if (kind === owed.bind && statement?.facts.effects && !ledger.binds(statement, skipped)) {
      holder?.notBound?.(statement);
    }
  }
  undoNames(connection, skipped, holder);
  for (let index = 0; index < skipped; index++) {
    if (ledger.head === owed.failing) {
      answers.failureOver();
    }
    ledger.pop();
  }
  answers.hideNoMore();
  if (sync >= 0) {
    return;
  }
  answers.wakeHolder();
  connection.skips();
}

/** The first `count` entries have come to nothing, so the client's names mean again what they meant before. */
export function undoNames({ ledger, answers }: Connection, count: number, holder: Holder | undefined): void {
  let unnamed: { readonly was: Statement | undefined } | undefined;
  for (let index = count - 1; index >= 0; index--) {
    const kind = ledger.kind(index);
    const name = ledger.name(index);
    if (name === undefined || kind === owed.bind || kind === owed.describe) {
      continue;
    }
    // A Parse that failed has dropped the unnamed statement all the same, unless the client had its answer before a repeat.
    if (name === "") {
      unnamed = { was: index === 0 && !answers.hides ? undefined : ledger.previous(index) };
    } else {
      holder?.undo(name, ledger.previous(index));
    }
  }
  if (unnamed !== undefined && !ledger.restoreUnnamed(count, unnamed.was)) {
    holder?.undo("", unnamed.was);
  }
}
