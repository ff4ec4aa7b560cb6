/**
 * Ends connections whose other end has vanished. Keepalives do that while nothing is on its way there. Otherwise the
 * addon asks the kernel how long the peer has been silent. TCP_USER_TIMEOUT isn't used: it also ends the connection of
 * a live client that doesn't read.
 */
import { createRequire } from "node:module";
import type { Server, Socket } from "node:net";
import { buildNative } from "./native-build.ts";

type Addon = {
  keepAlive(fd: number, silentMs: number): void;
  abortIfLost(fd: number, silentMs: number): number;
};

export interface Watched {
  /** -1: it has none now. */
  readonly fd: number;
  fail(reason: string): void;
}

/** What Node has and its types hide: the descriptor of a socket; -1 where there is none. */
export const descriptorOf = (socket: Socket | Server): number =>
  (socket as { _handle?: { fd?: number } | null })._handle?.fd ?? -1;

/** By the reason for which a link has ended. A router or ARP may have said more than that time is up. */
export const hasVanished = (reason: string | undefined): boolean =>
  /\b(ETIMEDOUT|EHOSTUNREACH|ENETUNREACH|EHOSTDOWN)\b/.test(reason ?? "");

/** Within the time that a peer may be silent. */
const rounds = 8;
/** Others are served in between. */
const maxAtOnce = 1_000;
/** libuv's own ten probes, a second apart. */
const nodeProbesMs = 10_000;

function loadAddon(): Addon | null {
  const build = buildNative();
  return "file" in build ? (createRequire(import.meta.url)(build.file) as Addon) : null;
}

export class PeerWatch {
  readonly #all = new Set<Watched>();
  #addon: Addon | null | undefined;
  #silentMs = 0;
  #timer: NodeJS.Timeout | undefined;

  /** 0: the system's own timeouts. Connections that are open follow, if there is the addon. */
  allowSilence(silentMs: number): void {
    if (silentMs === this.#silentMs && this.#addon !== undefined) {
      return;
    }
    this.#silentMs = silentMs;
    this.#addon ??= loadAddon();
    for (const { fd } of this.#all) {
      this.#addon?.keepAlive(fd, silentMs);
    }
  }

  add(watched: Watched): void {
    this.#all.add(watched);
    this.#addon?.keepAlive(watched.fd, this.#silentMs);
    this.#lookLater();
  }

  remove(watched: Watched): void {
    this.#all.delete(watched);
  }

  /** One of Node's, which is connected. `watched`: if TLS may take it over, or its end is told otherwise. */
  addSocket(socket: Socket, watched = watchedSocket(socket)): void {
    if (this.#addon == null) {
      socket.setKeepAlive(true, this.#silentMs && Math.max(this.#silentMs - nodeProbesMs, 1_000));
      return;
    }
    this.add(watched);
    socket.once("close", () => this.remove(watched));
  }

  #lookLater(): void {
    if (this.#timer === undefined && this.#addon != null && this.#all.size > 0) {
      const pauseMs = Math.min(this.#silentMs / rounds || 5_000, 5_000);
      this.#timer = setTimeout(() => this.#look(this.#all.values()), pauseMs).unref();
    }
  }

  #look(left: SetIterator<Watched>): void {
    for (let count = 0; count < maxAtOnce; count++) {
      const { value: watched } = left.next();
      if (watched === undefined || this.#silentMs === 0) {
        this.#timer = undefined;
        this.#lookLater();
        return;
      }
      if (this.#addon?.abortIfLost(watched.fd, this.#silentMs) === 1) {
        this.#all.delete(watched);
        watched.fail("ETIMEDOUT");
      }
    }
    this.#timer = setTimeout(() => this.#look(left), 1).unref();
  }
}

function watchedSocket(socket: Socket): Watched {
  return {
    get fd() {
      return descriptorOf(socket);
    },
    fail: (reason) => void socket.destroy(new Error(reason)),
  };
}
