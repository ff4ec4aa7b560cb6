/** The first release's modules below session/. package.json leads their paths here. */

import { txIdle } from "@quorate/wire/codec.ts";
import { messageAt } from "@quorate/wire/frontend.ts";
import type { Connection } from "../backend/connection.ts";
import { mockSecretOf } from "../logins/login.ts";
import { serverLost } from "../session/loss.ts";
import type { Outcome } from "../session/outcome.ts";
import type { Lost } from "../session/phase.ts";
import { handleMessage } from "../session/requests.ts";
import type { Session } from "../session/session.ts";
import { handleLost as whileLost } from "../session/without-server.ts";

export { maxWholeMessageBytes as longestWhole } from "@quorate/wire/frontend.ts";
export {
  mockVerifier,
  readVerifier,
  ScramClient,
  type ScramKeys,
  ScramServer,
  type ScramServerResult,
  type Secret,
  type Verifier,
} from "@quorate/wire/scram.ts";
export { SessionSweep as ClientSweep, stateOf } from "../cluster/session-sweep.ts";
export type { Tls } from "../config/config-files.ts";
export type { UserEntry } from "../logins/access.ts";
export { Login, type LoginHost } from "../logins/login.ts";
export { asTold } from "../session/descriptions.ts";
export { keptBytes as keptWhileBlocked } from "../session/input.ts";
export { pinnedSessionLost } from "../session/loss.ts";
export {
  blocked,
  done,
  ended,
  fail,
  incomplete,
  malformed,
  type Outcome,
  readyFailed,
  readyIdle,
  sendBeginning,
} from "../session/outcome.ts";
export { nameless, nameOnServer, scratch, sendParse, unknownStatement } from "../session/prepare.ts";
export { describesAll, keptRequestBytes } from "../session/request.ts";
export {
  Session as ClientInput,
  Session as ClientRepeats,
  Session as ClientSettings,
  Session as ClientState,
  Session as Client,
} from "../session/session.ts";
export { nothing, type SessionHost as ClientHost } from "../session/session-host.ts";
export { handleSkipping } from "../session/without-server.ts";
export { deadLink } from "../transport/transport.ts";

export const newMockSecret = (): Buffer => mockSecretOf(undefined);

export const toldOf = ({ statements }: Session): boolean => statements.told !== undefined;

export function keep(
  { request }: Session,
  server: Connection,
  bytes: Buffer,
  at: number,
  next: number,
  end: number,
): void {
  request?.keep(server.status !== txIdle, bytes, at, next, end);
}

export function tellLoss({ branch }: Session, server: Connection, reason: string): void {
  serverLost(branch, server, reason, undefined);
}

/** The handlers took offsets. */
function handle(session: Session, bytes: Buffer, at: number, next: number, end = next): Outcome {
  return handleMessage(session, bytes, messageAt(bytes, at, end));
}

export {
  handle as handleBind,
  handle as handleClose,
  handle as handleDescribe,
  handle as handleExecute,
  handle as handleParse,
};

export function handleLost(
  session: Session,
  before: Lost,
  bytes: Buffer,
  _type: number,
  at: number,
  _next: number,
  end: number,
): Outcome | undefined {
  return whileLost(session, before, bytes, messageAt(bytes, at, end));
}
