/**
 * Statements that name a process by the number that a client was told at its login: pg_cancel_backend(),
 * pg_terminate_backend(), pg_stat_activity, pg_locks. The server gets the process in its place that works for this client
 * now, and checks whether whoever asks may do so. Until a signal is answered, the process is given to nobody else.
 */

import { closeStatement, message } from "@quorate/wire/build.ts";
import { fe, int32, putInt32 } from "@quorate/wire/codec.ts";
import { wireError } from "@quorate/wire/errors.ts";
import { BindReader } from "@quorate/wire/frontend.ts";
import type { Connection } from "../backend/connection.ts";
import { owed } from "../backend/ledger.ts";
import { type Statement, serverNamePrefix } from "../backend/statements.ts";
import { processNumbersIn } from "../facts/process-numbers.ts";
import { sameEndpoint } from "../route/endpoint.ts";
import type { Branch } from "./branch.ts";
import { aboveProcessIds } from "./process-ids.ts";
import type { Session } from "./session.ts";

/** The numbers in the text at [start, end) of a request that is about to be sent. */
export function aimText(session: Session, bytes: Buffer, start: number, end: number, signals: boolean): void {
  // Most texts name no process: only those that might are parsed for it.
  if (!namesClient(session, bytes, start, end)) {
    return;
  }
  for (const [offset, ends] of processNumbersIn(bytes, start, end).constants) {
    const at = start + offset;
    const [told] = /^\d{7,10}\b/.exec(bytes.latin1Slice(at, Math.min(at + 11, end))) ?? [];
    const processId = told === undefined ? undefined : processOf(session, Number(told), signals, ends);
    if (told !== undefined && processId !== undefined) {
      write(bytes, at, told.length, processId);
    }
  }
}

const namesClient = (session: Session, bytes: Buffer, start: number, end: number): boolean =>
  (bytes.latin1Slice(start, end).match(/\b\d{7,10}\b/g) ?? []).some(
    (told) => Number(told) > aboveProcessIds && session.host.branchOf(Number(told)) !== undefined,
  );

/** Given to a statement for one execution, in place of its own. */
const aimedName = Buffer.from(`${serverNamePrefix}aimed`);

/**
 * A prepared statement whose text names a process: whom that number means may be another one each time, so it is
 * prepared anew for this execution. Undefined: there is no such number in it.
 */
export function aimStatement(
  session: Session,
  server: Connection,
  { body }: Statement,
  signals: boolean,
): Buffer | undefined {
  const end = body.indexOf(0);
  if (!namesClient(session, body, 0, end)) {
    return undefined;
  }
  const aimed = Buffer.from(body);
  aimText(session, aimed, 0, end, signals);
  if (aimed.equals(body)) {
    return undefined;
  }
  const parse = Buffer.concat([
    closeStatement(aimedName.toString()),
    message(fe.parse, aimedName, Buffer.alloc(1), aimed),
  ]);
  server.ledger.push(owed.closeHidden);
  server.ledger.push(owed.parseHidden);
  server.link.send(parse, 0, parse.length);
  return aimedName;
}

/** The same of a statement's parameters: [start, end) is what follows the names in Bind. */
export function aimParameters(
  session: Session,
  { body }: Statement,
  bytes: Buffer,
  start: number,
  end: number,
  signals: boolean,
): void {
  const values = new BindReader();
  let parameters: ReadonlyMap<number, boolean> | undefined;
  values.begin(bytes, start, end);
  for (let each = 0; each < values.count && values.readValue(bytes); each++) {
    const [at, length] = [values.valueAt, values.valueEnd - values.valueAt];
    const isText = length >= 7 && length <= 10; // its format tells no more
    const told = isText ? Number(bytes.latin1Slice(at, at + length)) : length === 4 ? int32(bytes, at) : 0;
    if (told > aboveProcessIds && session.host.branchOf(told) !== undefined) {
      parameters ??= processNumbersIn(body, 0, body.indexOf(0)).parameters;
    }
    const ends = parameters?.get(each + 1);
    const processId = ends === undefined ? undefined : processOf(session, told, signals, ends);
    if (processId !== undefined && isText) {
      write(bytes, at, length, processId);
    } else if (processId !== undefined) {
      putInt32(bytes, at, processId);
    }
  }
}

/** As long as the number that it replaces, which never has fewer digits. */
const write = (bytes: Buffer, at: number, length: number, processId: number): void =>
  void bytes.write(String(processId).padEnd(length), at, "latin1");

/** As PostgreSQL says it. */
export const terminated = wireError("FATAL", "57P01", "terminating connection due to administrator command");

/** Who may end another client, or keep its connection from being let go: its own role in its database, and superusers. */
const mayReach = ({ pool, server }: Branch, target: Branch): boolean =>
  pool === target.pool ||
  (pool.account.mayBeSuperuser && server?.state.reported.get("is_superuser") === "on");

function processOf(session: Session, told: number, signals: boolean, ends: boolean): number | undefined {
  const target = told > aboveProcessIds ? session.host.branchOf(told) : undefined;
  if (target === undefined || !mayReach(session.branch, target)) {
    return undefined;
  }
  const { server } = target;
  // The client itself has to go, but only if the server executes the call: it then ends the process, or finds none.
  if (server === undefined || !sameEndpoint(server.endpoint, session.branch.server?.endpoint)) {
    if (ends) {
      session.ensureRequest().mayEnd(told);
    }
    return undefined;
  }
  if (ends && target !== session.branch) {
    server.usage.mayBeEnded();
    server.cancels.beLate();
  }
  if (signals && target !== session.branch) {
    server.cancels.sent();
    session.ensureRequest().whenOver(() => target.cancelDone(server));
  }
  return server.processId;
}

/** The server was to signal a process with this number, and has none. */
export function noSuchProcess({ request, host }: Session, told: number): void {
  if (request?.ends(told)) {
    host.branchOf(told)?.session.fatal(terminated);
  }
}
