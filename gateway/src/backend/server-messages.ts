/** What a server's messages tell of its session, and which of them are for the client. */

import { be, int32 } from "@quorate/wire/codec.ts";
import { readErrorFields, severityAt } from "@quorate/wire/errors.ts";
import { rowShape } from "@quorate/wire/row-shape.ts";
import { placeholdersParameter, readBaseline } from "./baseline.ts";
import type { Connection } from "./connection.ts";
import { isHidden } from "./cut-result.ts";
import { takers } from "./holder.ts";
import { owed } from "./ledger.ts";
import { parseLsn } from "./position.ts";
import { handleError } from "./server-errors.ts";
import { readVoucher, voucherParameter } from "./voucher.ts";

/** True: the client gets it. */
export function handleMessage(
  connection: Connection,
  type: number,
  bytes: Buffer,
  start: number,
  end: number,
): boolean {
  const { ledger, answers, holder } = connection;
  const { head } = ledger;
  if (answers.result.hidden && isHidden(connection, type, bytes, start)) {
    return false;
  }
  switch (type) {
    case be.parseComplete:
      if (head === owed.parseHidden || head === owed.nameHidden) {
        ledger.pop();
        return false;
      }
      if (head !== owed.parse) {
        return true;
      }
      ledger.pop();
      return answers.prelude();
    case be.bindComplete:
      if (head === owed.bind) {
        ledger.pop();
      }
      return answers.prelude();
    case be.closeComplete:
      if (head === owed.closeHidden) {
        ledger.pop();
        return false;
      }
      if (head === owed.close) {
        ledger.pop();
      }
      return answers.prelude();
    case be.noData:
      if (head === owed.describeHidden) {
        noteRows(connection, undefined);
        return false;
      }
      if (head === owed.describe) {
        ledger.pop();
      }
      return answers.prelude();
    case be.parameterDescription: {
      ledger.statement(0)?.noteTypes(bytes, start + 5, end);
      if (head === owed.describeHidden) {
        return false;
      }
      answers.count();
      return true;
    }
    case be.rowDescription: {
      const shape = rowShape(bytes, start, end, connection.endpoint.foreign?.ourTypeIds);
      if (head === owed.describeHidden) {
        noteRows(connection, shape);
        return false;
      }
      if (head === owed.describe) {
        noteRows(connection, shape);
      }
      const shown = answers.describe(shape);
      if (shown === undefined) {
        connection.close("the columns of a repeated request have changed");
      }
      return shown === true;
    }
    case be.commandComplete:
      complete(connection, bytes, start, end);
      answers.count();
      return true;
    case be.emptyQuery:
    case be.portalSuspended:
      if (head === owed.execute) {
        takeEffect(connection, bytes, start, end); // set_config() has run when its row has come
        connection.ran(type === be.portalSuspended ? "paused" : "done");
        ledger.pop();
      }
      answers.count();
      return true;
    case be.copyIn:
      copyInBegins(connection);
      return true;
    case be.copyOut:
      answers.count();
      return true;
    case be.error: {
      const [fingerprint, parsed] = [ledger.executing, ledger.statement(0)];
      const shown = handleError(connection, bytes, start, end);
      const told = shown ? bytes.subarray(start, end) : answers.instead;
      if (told !== undefined) {
        holder?.getsError?.(told, fingerprint, parsed);
      }
      if (shown) {
        holder?.session?.trace?.own?.tells(bytes, start);
      }
      return shown;
    }
    case be.notification:
      return handleNotification(connection, bytes, start, end);
    case be.notice:
      return (
        (severityAt(bytes, start) !== 0x57 || handleWarning(connection, bytes, start, end)) &&
        answers.notice()
      );
    case be.parameterStatus:
      return handleStatus(connection, bytes, start, end);
    default:
      return true;
  }
}

function handleWarning({ holder }: Connection, bytes: Buffer, start: number, end: number): boolean {
  const fields = readErrorFields(bytes, start, end);
  if (fields.get("R") === "pg_signal_backend") {
    holder?.takesCareOf({ kind: "no process", processId: Number(fields.get("M")?.match(/\d+/)?.[0]) });
  }
  // Of a server that is being stopped: what it means for the client is told when it's gone.
  return !stopping.test(fields.get("C") ?? "");
}

/** The client is told just before ReadyForQuery. */
export function handleStatus(connection: Connection, bytes: Buffer, start: number, end: number): boolean {
  const { ledger, state, reader, usage } = connection;
  const stop = bytes.indexOf(0, start + 5);
  const name = bytes.utf8Slice(start + 5, stop);
  const value = bytes.utf8Slice(stop + 1, end - 1);
  if (name === voucherParameter) {
    state.noteVoucher(readVoucher(value));
    return false;
  }
  if (name === placeholdersParameter) {
    state.notePlaceholders(readBaseline(value));
    return false;
  }
  if (name === "quorate_own.held") {
    connection.cancels.noteHeld(value === "on");
    return false;
  }
  if (name === "quorate.commit_times") {
    connection.holder?.session?.trace?.committed(value);
    return false;
  }
  if (name === "quorate.sequence_values") {
    usage.draws();
    return false;
  }
  if (name === "quorate.settings_changes" && value === "replication") {
    state.noteLeftForGood();
    return false;
  }
  if (name === "quorate.settings_changes" && value === "deallocated") {
    connection.statements.distrust();
    if (ledger.head !== owed.internal) {
      connection.holder?.completed({ kind: "deallocate-all" }, false); // perhaps in a function
    }
    return false;
  }
  if (name === "quorate.settings_changes") {
    if (connection.answersClient) {
      state.noteChange();
    }
    return false;
  }
  if (name.startsWith("quorate.") && name !== "quorate.read") {
    state.shows(parseLsn(value));
    return ledger.head !== owed.internal;
  }
  if (name !== "in_hot_standby" || !reader) {
    state.reports(state.reported.with(name, value));
  }
  return false;
}

/** The statement of the first entry has been described. A client that waits for that can continue. */
function noteRows({ ledger, statements, answers }: Connection, shape: number | undefined): void {
  const statement = ledger.statement(0);
  const isOurs = ledger.head === owed.describeHidden;
  ledger.pop();
  statement?.noteRows(shape);
  // The description of a portal is that of an earlier copy, if a hidden one is yet to come.
  const copy = statement && statements.madeFor(statement);
  if ((isOurs || copy?.isAwaited === false) && copy?.noteRows(shape)) {
    answers.wakeHolder();
  }
}

/** Replaces the server's process id in a notification by the one that the sending client was told. */
export function handleNotification(
  { owner, answers, holder }: Connection,
  bytes: Buffer,
  start: number,
  end: number,
): boolean {
  const told = owner.clientOf(int32(bytes, start + 5));
  const take = holder && takers.get(holder);
  if (told === 0 && take === undefined) {
    return true;
  }
  const renamed = Buffer.from(bytes.subarray(start, end));
  renamed.writeInt32BE(told || int32(bytes, start + 5), 5);
  if (take === undefined) {
    answers.replace(renamed);
  } else {
    take(renamed);
  }
  return false;
}

/** The message in [start, end) says that a statement has been executed. */
function takeEffect({ ledger, holder, state }: Connection, bytes: Buffer, start: number, end: number): void {
  const effect = ledger.completed();
  if (effect === undefined || effect.kind === "none") {
    return;
  }
  const wasInBlock = state.isInBlock;
  state.completed(effect);
  const tag = bytes[start] === be.commandComplete ? bytes.latin1Slice(start + 5, end - 1) : "";
  // Without a row, an earlier Execute of this portal has had the effect.
  if (tag !== "SELECT 0") {
    // Outside of a block, PREPARE TRANSACTION commits, and yet answers with this tag.
    holder?.completed(effect, tag === "ROLLBACK" && wasInBlock);
  }
}

function complete(connection: Connection, bytes: Buffer, start: number, end: number): void {
  const { ledger } = connection;
  takeEffect(connection, bytes, start, end);
  if (ledger.head === owed.execute) {
    connection.ran("done");
    ledger.pop();
  }
  ledger.copyInEnds();
}

/** The server ignores Sync while it copies in, so those that were sent meanwhile get no answer. */
function copyInBegins(connection: Connection): void {
  const { ledger } = connection;
  for (let index = 1; index < ledger.length;) {
    const kind = ledger.kind(index);
    if (kind === owed.copyEnd) {
      return; // the client had sent all of it already
    }
    if (kind === owed.sync) {
      ledger.remove(index);
    } else {
      index++;
    }
  }
  connection.copyInBegins();
  connection.answers.wakeHolder(); // No answer comes now, so a message that waits for one must go on.
}

/** Codes of a server that is being stopped, or has crashed. */
const stopping = /^57P0[12]$/;
