/**
 * What the sessions know of the network. A link is one connection; bytes arrive in a buffer that is shared by all
 * links of a worker and valid only during the call, and bytes to send are taken over (copied or written) before
 * `send` returns. Two implementations: net-transport.ts (Node's own sockets) and the native addon.
 */
import type { SecureContext } from "node:tls";
import type { WireError } from "@quorate/wire/errors.ts";
import type { Meter } from "../stats/meter.ts";
import type { ConnectionCounts } from "./connection-counts.ts";

export interface Link {
  /** Takes `bytes[start, end)`; goes out together with what else is sent in this turn. */
  send(bytes: Uint8Array, start: number, end: number): void;
  /** Bytes that the network has not taken yet: the measure for back-pressure. */
  readonly queued: number;
  /** No more `data` until `resume`. */
  pause(): void;
  resume(): void;
  /** Sends what is queued, then closes. */
  close(): void;
  /** Closes at once. */
  destroy(): void;
  /**
   * The descriptor of the connection, which is the caller's from now on; the link is over, and its owner hears no more.
   * Undefined: not now, or never (TLS).
   */
  detach(): number | undefined;
  readonly peer: string;
  /** Only if it is no connection, but the way of a sharded session to one of its shards. */
  readonly whole?: WholeSession;
  readonly shard?: string;
  /** How many answers and notifications that sharded session has got from its other shards. */
  readonly answersElsewhere?: number;
  /** The present request is a simple query that the gateway has written. It may contain the client's statement. */
  readonly hasWrittenQuery?: boolean;
  /** Whoever has made the present request finds out by itself what it has committed, if its server is lost. */
  readonly settlesLosses?: boolean;
  /** Where the present request should go, if its text doesn't tell. */
  readonly route?: Route | undefined;
  /** What a leader must be told in front of the present request. It is given once for each server. */
  takeOrder?(server: object): LeadingOrder | undefined;
}

export type Route = "leader" | "follower";

/** A query whose answer nobody waits for. `done` is called if it has succeeded. */
export type LeadingOrder = { readonly sql: string; readonly done: () => void };

/** What the part of a sharded session on one shard must know of the whole. */
export interface WholeSession {
  /** Without it, a part counts what it runs by itself. */
  readonly meter?: Meter;
  /** It holds locks or a connection on another shard, so others may be waiting for it. */
  readonly holds: boolean;
  /** It has neither a request nor a transaction. */
  readonly rests: boolean;
  /** Since when it has had no request; now, while it has one. */
  readonly idleSinceMs: number;
  /** An estimate of what it keeps in the gateway's memory, with its parts. */
  readonly keptBytes?: number;
  endForMemory?(error: WireError): void;
  cancel(done: () => void): void;
  /** A part has dealt with a server's ReadyForQuery, and can take its next request. */
  answered(): void;
}

/** Takes the place of a link that is gone. */
export const deadLink: Link = {
  send() {},
  queued: 0,
  pause() {},
  resume() {},
  close() {},
  destroy() {},
  detach: () => undefined,
  peer: "gone",
};

export interface LinkOwner {
  /** Its `data` begins nothing asynchronous, or says so by `Transport.began`. */
  readonly plain?: boolean;
  /** The bytes are valid during the call only. */
  data(bytes: Buffer, start: number, end: number): void;
  /** `queued` has fallen to nothing after having been above the mark. */
  drained(): void;
  /** The last call: the peer has gone, or `close`/`destroy` has been carried out. */
  closed(reason: string): void;
}

/** What the peer has shown in the handshake. `problem`: why the authorities of the context don't vouch for it. */
export type PeerCertificate = { readonly der: Buffer; readonly problem: string | undefined };

/** A link whose owner can change (login, then session), and which can begin to speak TLS. */
export interface ServerSideLink extends Link {
  giveTo(owner: LinkOwner): void;
  /** The other end is a proxy: from now on `peer` is its client. */
  speaksFor(peer: string): void;
  /** The server's side of TLS, with the bytes of a handshake that have come already. */
  startTls(context: SecureContext, already: Buffer | undefined, secure: (link: ServerSideLink) => void): void;
  /** ALPN as negotiated; false without, null when there is no TLS. */
  readonly alpn: string | false | null;
  /** Its file descriptor, if it is a connection of its own. */
  readonly fd?: number;
  /** The host that the client has asked for by SNI. */
  readonly serverName?: string | undefined;
  /** Undefined: it has shown none, or wasn't asked for one. */
  peerCertificate?(): PeerCertificate | undefined;
}

export type ListenOptions = {
  readonly host: string;
  readonly port: number;
  readonly reusePort?: boolean;
  readonly backlog?: number;
  /** A socket that listens there already. */
  readonly fd?: number | undefined;
};

export type ConnectOptions = {
  /** A host, or the directory of a Unix socket. */
  readonly host: string;
  readonly port: number;
  readonly timeoutMs: number;
  /** The server must speak TLS and have a certificate that `context` trusts, for `servername` (else for the host). */
  readonly tls?: {
    readonly context: SecureContext;
    readonly servername?: string;
    /** Less than the name is checked only where a user has asked for that. */
    readonly checks?: "nothing" | "authority" | "name";
  };
};

export type Listener = {
  readonly port: number;
  readonly fd: number;
  close(): void;
};

export interface Transport {
  /** For the metrics. A transport that only wraps another one has none. */
  readonly serverConnections?: ConnectionCounts;
  /** A link whose peer answers nothing for so long ends, see peer-watch.ts. */
  allowSilence(silentMs: number): void;
  listen(options: ListenOptions, accept: (link: ServerSideLink) => LinkOwner): Promise<Listener>;
  connect(options: ConnectOptions, owner: LinkOwner & { connected(): void }): Link;
  /** A connection that was detached, here or in another process; false: there is no room for it, and it is closed. */
  adopt(fd: number, accept: (link: ServerSideLink) => LinkOwner): boolean;
  /** Code that is usually `plain` may have begun something asynchronous in this turn (promises, ticks). */
  began(): void;
  /** A clock that may stand still during a turn. */
  nowMs(): number;
  /** Runs something that sends outside of `data`, and sends it at the end. */
  turn(action: () => void): void;
}

/** From here on a fast sender is stopped until its slow reader has caught up. */
export const queueHighBytes = 256 * 1024;
