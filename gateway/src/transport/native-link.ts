/** A connection of the native transport: a number in the addon's table, and the object that gets its events. */
import type { SecureContext } from "node:tls";
import type { NativeTransport } from "./native-transport.ts";
import type { NetLink } from "./net-transport.ts";
import type { LinkOwner, PeerCertificate, ServerSideLink } from "./transport.ts";

/** How long what is queued for a peer may take to go out after `close`. */
const lingerMs = 5_000;

type Connecting = {
  readonly connected: () => void;
  /** Ends the attempt. */
  readonly timer: NodeJS.Timeout;
};

export class NativeLink implements ServerSideLink {
  readonly #transport: NativeTransport;
  /** In the addon's table; -1: it has none yet, or none any more. */
  #id: number;
  #owner: LinkOwner | undefined;
  #connecting: Connecting | undefined;
  #over = false;
  #moved: NetLink | undefined;
  #paused = false;
  #linger: NodeJS.Timeout | undefined;
  #secure: ((link: ServerSideLink) => void) | undefined;
  /** As negotiated by the addon. */
  #alpn: string | false | null = null;
  #client: string | undefined;

  constructor(transport: NativeTransport, id: number) {
    this.#transport = transport;
    this.#id = id;
  }

  get id(): number {
    return this.#id;
  }

  get fd(): number {
    return this.#moved?.fd ?? this.#transport.descriptor(this.#id);
  }

  get over(): boolean {
    return this.#over;
  }

  get owner(): LinkOwner | undefined {
    return this.#owner;
  }

  giveTo(owner: LinkOwner): void {
    this.#owner = owner;
    this.#moved?.giveTo(owner);
  }

  speaksFor(peer: string): void {
    this.#client = peer;
  }

  /** It is a connection of ours, which is being made. The timer is stopped when the link ends. */
  connects(connected: () => void, timer: NodeJS.Timeout): void {
    this.#connecting = { connected, timer };
  }

  /** The client's side of TLS begins. */
  awaitsHandshake(secure: () => void): void {
    this.#secure = secure;
  }

  setId(id: number): void {
    this.#id = id;
  }

  connected(): void {
    this.#connecting?.connected();
  }

  send(bytes: Uint8Array, start: number, end: number): void {
    if (this.#moved !== undefined) {
      this.#moved.send(bytes, start, end);
    } else if (!this.#over && this.#id >= 0) {
      this.#transport.add(this.#id, bytes, start, end);
    }
  }

  get queued(): number {
    if (this.#moved !== undefined) {
      return this.#moved.queued;
    }
    return this.#id < 0 ? 0 : (this.#transport.queued[this.#id] as number);
  }

  pause(): void {
    if (this.#moved !== undefined) {
      this.#moved.pause();
    } else if (!this.#paused && this.#id >= 0) {
      this.#paused = true;
      this.#transport.pause(this.#id, true);
    }
  }

  resume(): void {
    if (this.#moved !== undefined) {
      this.#moved.resume();
    } else if (this.#paused && this.#id >= 0) {
      this.#paused = false;
      this.#transport.pause(this.#id, false);
    }
  }

  close(): void {
    if (this.#moved !== undefined) {
      this.#moved.close();
    } else {
      this.#end(false);
    }
  }

  destroy(): void {
    if (this.#moved !== undefined) {
      this.#moved.destroy();
    } else {
      this.#end(true);
    }
  }

  detach(): number | undefined {
    if (this.#moved !== undefined) {
      return this.#moved.detach();
    }
    const fd = this.#over || this.#id < 0 ? undefined : this.#transport.release(this.#id);
    if (fd !== undefined) {
      this.#over = true;
      this.#id = -1;
      this.#owner = undefined;
    }
    return fd;
  }

  #end(atOnce: boolean): void {
    if (this.#over) {
      return;
    }
    if (this.#id < 0) {
      this.fail("connection given up");
      return;
    }
    if (!this.#transport.closeNow(this.#id, atOnce)) {
      this.#linger ??= setTimeout(() => this.destroy(), lingerMs);
      return;
    }
    // The owner hears of it in a turn of its own, as with any other close.
    this.#over = true;
    this.#transport.forget(this.#id);
    this.#id = -1; // the number may be another link's by then
    this.#transport.endSoon(this);
  }

  /** The handshake is done. */
  secured(alpn: boolean): void {
    this.#alpn = alpn ? "postgresql" : false;
    const secure = this.#secure;
    this.#secure = undefined;
    secure?.(this);
  }

  fail(reason: string): void {
    if (this.#over) {
      return;
    }
    if (this.#id >= 0) {
      this.#transport.closeNow(this.#id, true);
    }
    this.ended(reason);
  }

  /** The connection is gone. */
  ended(reason: string): void {
    clearTimeout(this.#connecting?.timer);
    clearTimeout(this.#linger);
    this.#over = true;
    if (this.#id >= 0) {
      this.#transport.forget(this.#id);
    }
    this.#id = -1;
    const owner = this.#owner;
    this.#owner = undefined;
    owner?.closed(reason);
  }

  get peer(): string {
    if (this.#client !== undefined) {
      return this.#client;
    }
    if (this.#moved !== undefined) {
      return this.#moved.peer;
    }
    return this.#over || this.#id < 0 ? "gone" : this.#transport.peer(this.#id);
  }

  get serverName(): string | undefined {
    return this.#id < 0 || this.#moved !== undefined
      ? this.#moved?.serverName
      : this.#transport.serverName(this.#id);
  }

  peerCertificate(): PeerCertificate | undefined {
    return this.#over || this.#id < 0 || this.#moved !== undefined
      ? this.#moved?.peerCertificate()
      : this.#transport.peerCertificate(this.#id);
  }

  get alpn(): string | false | null {
    return this.#moved === undefined ? this.#alpn : this.#moved.alpn;
  }

  startTls(
    context: SecureContext,
    already: Buffer | undefined,
    secure: (link: ServerSideLink) => void,
  ): void {
    if (this.#over || this.#moved !== undefined) {
      return;
    }
    this.#secure = secure;
    if (this.#transport.startTls(this.#id, context, already)) {
      return;
    }
    const moved = this.#transport.toNet(this);
    if (moved === undefined) {
      this.fail("TLS began too late");
      return;
    }
    this.#moved = moved;
    if (this.#owner !== undefined) {
      moved.giveTo(this.#owner);
    }
    moved.startTls(context, already, () => secure(this));
  }
}
