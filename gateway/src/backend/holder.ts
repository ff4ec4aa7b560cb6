/** What a server connection needs of those around it: the client that holds it, and the pool that it belongs to. */

import type { WireError } from "@quorate/wire/errors.ts";
import type { Effect } from "../facts/statement-facts.ts";
import type { Link } from "../transport/transport.ts";
import type { Connection } from "./connection.ts";
import type { Finding, LostRequests } from "./receipts.ts";
import type { Ended, Result, ResultLimits } from "./result.ts";
import type { Reported } from "./settings.ts";
import type { Statement } from "./statements.ts";

/** Errors that may not be for the client, as its request can be made again. */
export type Trouble =
  /** The server's last words. */
  | { readonly kind: "ending"; readonly code: string }
  /** A follower has refused: the leader can be asked. */
  | { readonly kind: "follower"; readonly code: string }
  /** A side of an import has refused to write, because it doesn't serve. */
  | { readonly kind: "closed side" }
  /** Only a warning, which the client gets: a signal has found no process. */
  | { readonly kind: "no process"; readonly processId: number }
  /** It was cancelled because it was taken back. If the leader had held it, nothing of it has run. */
  | { readonly kind: "taken back"; readonly wasHeld?: boolean };

/** What a server connection reports to the trace of its client's request. */
export interface ServerTrace {
  /** Undefined in a shard session, because there the sharded session tells the trace what its client gets. */
  readonly own: { tells(bytes: Buffer, start: number): void } | undefined;
  committed(times: string): void;
}

/** What a server needs of the client that holds it. */
export interface Holder {
  readonly session?: { readonly trace: ServerTrace | undefined };
  /** The client has left; what it had asked for is still being answered. */
  readonly gone: boolean;
  readonly link: Link;
  /** The process id that it was told; 0: none. */
  readonly processId: number;
  /** What the client has been told of the server's parameters. */
  readonly reported: Reported;
  /** It is told what differs from that. */
  tell(reported: Reported): void;
  /** A statement with an effect on the session has completed. */
  completed(effect: Effect, rolledBack: boolean): void;
  /** What has this fingerprint was executed, or has failed. */
  ran(fingerprint: number, result: Result, ended: Ended): void;
  /** It gets this error in answer to the statement with that fingerprint, or to the Parse of `parsed`. */
  getsError?(error: Buffer, fingerprint: number, parsed: Statement | undefined): void;
  /** Its result has grown beyond this limit. True: the client gets an error in its place, and no more rows. */
  tooLarge(limit: keyof ResultLimits): boolean;
  /** A Parse or Close that had been noted was not executed: `name` stands for `statement` again. */
  undo(name: string, statement: Statement | undefined): void;
  /** Its statements were to be made under its own names, which the server has ignored. */
  notNamed(): void;
  /** A Bind of this statement was not executed. */
  notBound?(statement: Statement): void;
  /** An error has come in front of the Sync that the client has yet to send, or what it waits for is known. */
  wake(): void;
  /** ReadyForQuery has come; true holds it back, the client will be told later. */
  beforeReady(status: number): boolean;
  /** ReadyForQuery has been forwarded (or held back). */
  afterReady(): void;
  /** An error has come; true: it is not for the client. */
  takesCareOf(trouble: Trouble): boolean;
  /** The leader is about to hand over: what has just been asked may be held by it, and is taken back if it can be. */
  takeBack(): void;
  /** Its connection is lost. True: something in flight may have been committed, and it wants to know. */
  isInDoubt?(): boolean;
  serverLost(reason: string, error: Buffer | undefined): void;
  /** Others wait: true if it was kept for something that can be done without, and has been let go. */
  yieldServer(): boolean;
  serverDrained(): void;
}

export type InternalResult = {
  readonly error: WireError | undefined;
  readonly rows: readonly (readonly (string | null)[])[];
};

export type ConnectionOwner = {
  readonly limits: ResultLimits;
  /** The startup packet. */
  startup(server: Connection): Buffer;
  /** Logged in: `settings` and `reported` are set. */
  serverReady(server: Connection): void;
  /** A server has sent ReadyForQuery. */
  serverAnswered?(): void;
  serverFailed(server: Connection, error: WireError, raw: Buffer | undefined): void;
  serverClosed(server: Connection, reason: string): void;
  /** Asks the leader what a lost connection has committed. */
  inquire(lost: LostRequests, done: (finding: Finding) => void): void;
  /** Its network connection doesn't exist any more. */
  serverGone(server: Connection): void;
  /** Its session is clean: it is free again. */
  release(server: Connection): void;
  /** The process id that the client with this server was told; if no client has it now, the last one. 0: none. */
  clientOf(processId: number): number;
  /** Its session can't be cleaned: it ends. */
  dismiss(server: Connection, reason: string): void;
};

/** Holders that take notifications themselves instead of passing them to a client. Each gets a copy of the message. */
export const takers = new WeakMap<Holder, (message: Buffer) => void>();
