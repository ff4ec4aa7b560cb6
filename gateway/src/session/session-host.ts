/** What stands around a session: its worker. */

import type { Connection } from "../backend/connection.ts";
import type { Pool } from "../backend/pool.ts";
import type { Branch } from "./branch.ts";
import type { Session } from "./session.ts";
import type { SessionTrace } from "./session-trace.ts";

/** How LISTEN (listen/) attaches to sessions. An idle listener is "parked": it gives up its own server connection. */
export interface ListenerHooks {
  isParked(branch: Branch): boolean;
  /** The session's request is answered, and only LISTEN pins it to its server, so it may be parked. */
  rests(branch: Branch): void;
  /** The session has got a connection. Returns true if it was parked, because its request must then wait for LISTEN. */
  comesBack(branch: Branch, server: Connection): boolean;
  /** The leader hands over. Returns true if the session listens, because its next request must then wait. */
  holds(branch: Branch): boolean;
  /** The session listens, and may go on doing so without this server. */
  survives(branch: Branch, server: Connection): boolean;
  /**
   * The session's server is lost. `isTold`: its client has heard the server's last words. Returns true if the session
   * has gone on, because nothing of its client's was there.
   */
  serverLost(branch: Branch, isTold: boolean): boolean;
}

/** What a session needs of its worker. */
export type SessionHost = {
  readonly tracer?: { follow(session: Session): SessionTrace } | undefined;
  readonly listeners: ListenerHooks;
  nowMs(): number;
  clientGone(session: Session): void;
  /** Its machine is lost. Its request has kept its locks for long enough. */
  clientVanished(session: Session): void;
  /** It can go to another process now, before it begins something new here. */
  leaves(session: Session): boolean;
  /** Of the client that was told this number in the place of a process id, if it is one of this worker's. */
  branchOf(processId: number): Branch | undefined;
  /** The pool of the follower that should answer a read, if there is one. */
  reader(branch: Branch): Pool | undefined;
  /** Asks the server to cancel what it is doing for this session. */
  cancelRequest(branch: Branch, server: Connection): void;
  /** The same, and the connection ends. */
  cancelAndClose(server: Connection, reason: string): void;
  /** How long a request took, for the statistics. */
  requestDone(ms: number): void;
};

export const nothing: Buffer = Buffer.alloc(0);
