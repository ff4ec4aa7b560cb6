/**
 * The transport on the native addon (native/): all sockets of a worker in one epoll set, one call from C into
 * JavaScript per turn of the loop. TLS is done by the addon with the OpenSSL that Node has in it; where a Node doesn't
 * offer it, such connections move to Node's sockets when their handshake begins.
 */

import dns from "node:dns";
import { createRequire } from "node:module";
import * as net from "node:net";
import type { SecureContext } from "node:tls";
import { getSystemErrorName } from "node:util";
import { receivesInto } from "@quorate/wire/buffer.ts";
import type { ConnectionCounts } from "./connection-counts.ts";
import { connectNative, type Dialer } from "./native-connect.ts";
import { type ContextMaker, NativeContexts } from "./native-contexts.ts";
import { NativeLink } from "./native-link.ts";
import { NativeLinks } from "./native-links.ts";
import { NativeOutput } from "./native-output.ts";
import { NativeTurn } from "./native-turn.ts";
import { NetLink, NetTransport } from "./net-transport.ts";
import { routeOf } from "./server-tls.ts";
import type {
  ConnectOptions,
  LinkOwner,
  Listener,
  ListenOptions,
  PeerCertificate,
  ServerSideLink,
  Transport,
} from "./transport.ts";

type Addon = {
  start(
    wake: () => void,
    input: ArrayBuffer,
    output: ArrayBuffer,
    ranges: ArrayBuffer,
    events: ArrayBuffer,
    queued: ArrayBuffer,
    counts: ArrayBuffer,
    uring: number,
  ): Instance;
};

type Instance = ContextMaker & {
  /** 1: the kernel's io_uring is used. */
  readonly uring: number;
  send(ranges: number): void;
  listen(host: string, port: number, backlog: number, reusePort: number): number;
  port(id: number): number;
  connect(host: string, port: number): number;
  pause(id: number, on: number): void;
  close(id: number, atOnce: number): number;
  release(id: number): number;
  adopt(fd: number, listens: number): number;
  descriptor(id: number): number;
  peer(id: number): string;
  serverName(id: number): string;
  hold(on: number): void;
  streams(): number;
  peerCertificate(id: number): PeerCertificate | undefined;
  /** With `serverName`, which may be empty, it is the client's side. */
  tls(id: number, context: number, early: Buffer, serverName?: string): number;
};

const event = { accept: 1, connected: 2, data: 3, drain: 4, closed: 5, secure: 6 } as const;

/** With io_uring the addon gives about half of it to the kernel as buffers. */
const inputBytes = 2304 * 1024;
const maxEvents = 1024;
const maxLinks = 65_536;
const noBytes: Buffer = Buffer.alloc(0);
export class NativeTransport implements Transport {
  readonly #addon: Instance;
  readonly #onBug: (error: unknown) => void;
  readonly #input: Buffer;
  readonly #output: NativeOutput;
  readonly #events: Int32Array;
  /** Events from the addon, ranges for it, and whether something asynchronous may have begun. */
  readonly #counts: Int32Array;
  readonly queued: Uint32Array;
  readonly #links = new NativeLinks((on) => this.#addon.hold(on ? 1 : 0), {
    descriptor: (id) => this.#addon.descriptor(id),
    turn: (action) => this.turn(action),
    peers: () => this.#net.peers,
  });
  readonly #turn = new NativeTurn();
  readonly #listeners = new Map<number, (link: NativeLink) => LinkOwner>();
  readonly #contexts: NativeContexts;
  /** For connections that need TLS, where the addon has none. */
  readonly #net: NetTransport;
  #scheduled = false;
  #ended: NativeLink[] = [];

  static #ofThread: NativeTransport | undefined;

  /** One per thread, because the thread's loop can wait in only one place. `uring` of the first caller counts. */
  static get(file: string, onBug: (error: unknown) => void, uring = true): NativeTransport {
    NativeTransport.#ofThread ??= new NativeTransport(file, onBug, uring);
    return NativeTransport.#ofThread;
  }

  private constructor(file: string, onBug: (error: unknown) => void, uring: boolean) {
    this.#onBug = onBug;
    this.#net = new NetTransport(onBug);
    const input = new ArrayBuffer(inputBytes);
    const events = new ArrayBuffer(maxEvents * 16);
    const queued = new ArrayBuffer(maxLinks * 4);
    const counts = this.#turn.shared;
    this.#input = Buffer.from(input);
    receivesInto(this.#input);
    this.#output = new NativeOutput((ranges) => this.#addon.send(ranges));
    this.#events = new Int32Array(events);
    this.queued = new Uint32Array(queued);
    this.#counts = new Int32Array(counts);
    const addon = createRequire(import.meta.url)(file) as Addon;
    const wake = () => this.#wake();
    const { bytes: output, ranges } = this.#output;
    this.#addon = addon.start(wake, input, output, ranges, events, queued, counts, uring ? 1 : 0);
    this.#contexts = new NativeContexts(this.#addon);
  }

  allowSilence(silentMs: number): void {
    this.#net.allowSilence(silentMs);
  }

  get serverConnections(): ConnectionCounts {
    return this.#net.serverConnections;
  }

  /** Whether the kernel's io_uring is used. */
  get uring(): boolean {
    return this.#addon.uring === 1;
  }

  /** How often a connection was given to the kernel to receive for. */
  get streams(): number {
    return this.#addon.streams();
  }

  /**
   * One turn: the addon has received, and at the end it sends what is listed. Without events, only what was begun
   * before continues.
   */
  #wake(): void {
    this.#turn.beginCall();
    const count = this.#counts[0] as number;
    for (let each = 0; each < count; each++) {
      this.#handle(each * 4);
    }
    if (this.#ended.length > 0) {
      this.#tellEnded();
    }
    this.#turn.end();
    this.#net.outbox.flush();
    if (count === 0) {
      // Promises and ticks run after this call and may send, so the output area must be free by then.
      this.#output.flush();
      return;
    }
    this.#counts[1] = this.#output.take();
    this.#counts[2] = this.#turn.plain ? 0 : 1;
  }

  /** Its owner is told after all others have had this turn. */
  endSoon(link: NativeLink): void {
    this.#turn.isPlain(false);
    this.#ended.push(link);
    if (!this.#turn.on && this.#ended.length === 1) {
      setImmediate(() => this.turn(() => this.#tellEnded()));
    }
  }

  #tellEnded(): void {
    while (this.#ended.length > 0) {
      const links = this.#ended;
      this.#ended = [];
      for (const link of links) {
        try {
          link.ended("connection closed");
        } catch (error) {
          this.#onBug(error);
        }
      }
    }
  }

  began(): void {
    this.#turn.isPlain(false);
  }

  nowMs(): number {
    return this.#turn.nowMs();
  }

  #handle(at: number): void {
    const events = this.#events;
    const id = events[at + 1] as number;
    const link = this.#links.get(id);
    if (events[at] !== event.data) {
      this.#turn.isPlain(false);
    }
    try {
      switch (events[at]) {
        case event.data: {
          const owner = link?.owner;
          if (owner === undefined) {
            return;
          }
          if (owner.plain !== true) {
            this.#turn.isPlain(false);
          }
          owner.data(this.#input, events[at + 2] as number, events[at + 3] as number);
          return;
        }
        case event.accept:
          this.#accepted(id, events[at + 2] as number);
          return;
        case event.connected:
          link?.connected();
          return;
        case event.drain:
          link?.owner?.drained();
          return;
        case event.secure:
          link?.secured(events[at + 2] === 1);
          return;
        case event.closed:
          link?.ended(
            events[at + 2] === 0 ? "connection closed" : `${getSystemErrorName(-(events[at + 2] as number))}`,
          );
          return;
        default:
          return;
      }
    } catch (error) {
      this.#onBug(error);
      link?.destroy();
    }
  }

  #accepted(id: number, listener: number): void {
    const accept = this.#listeners.get(listener);
    const link = this.#add(id);
    if (accept === undefined) {
      link.destroy();
    } else {
      link.giveTo(accept(link));
    }
  }

  #add(id: number): NativeLink {
    const link = new NativeLink(this, id);
    this.#links.add(id, link);
    return link;
  }

  /** The link's number is no longer in use. */
  forget(id: number): void {
    this.#links.forget(id);
  }

  add(id: number, bytes: Uint8Array, start: number, end: number): void {
    this.#output.add(id, bytes, start, end);
    if (!this.#turn.on && !this.#scheduled) {
      this.#scheduled = true;
      setImmediate(() => {
        this.#scheduled = false;
        this.#output.flush();
      });
    }
  }

  turn(action: () => void): void {
    const outer = this.#turn.begin();
    try {
      this.#net.turn(action);
      if (outer && this.#ended.length > 0) {
        this.#tellEnded();
      }
    } finally {
      if (outer) {
        this.#turn.end();
        this.#output.flush();
      }
    }
  }

  async listen(options: ListenOptions, accept: (link: ServerSideLink) => LinkOwner): Promise<Listener> {
    const id = options.fd === undefined ? await this.#listen(options) : this.#addon.adopt(options.fd, 1);
    if (id < 0) {
      throw new Error(`can't listen on port ${options.port}: ${getSystemErrorName(id)}`);
    }
    this.#listeners.set(id, accept);
    this.#links.hold(1);
    return {
      port: this.#addon.port(id),
      fd: this.#addon.descriptor(id),
      close: () => {
        if (!this.#listeners.delete(id)) {
          return;
        }
        this.#addon.close(id, 1);
        this.#links.hold(-1);
      },
    };
  }

  async #listen({ host, port, backlog = 1024, reusePort = false }: ListenOptions): Promise<number> {
    const { address } = await dns.promises.lookup(host);
    return this.#addon.listen(address, port, backlog, reusePort ? 1 : 0);
  }

  adopt(fd: number, accept: (link: ServerSideLink) => LinkOwner): boolean {
    const id = this.#addon.adopt(fd, 0);
    if (id < 0) {
      return false;
    }
    this.turn(() => {
      const link = this.#add(id);
      link.giveTo(accept(link));
    });
    return true;
  }

  /** The connection's descriptor, if it can be had now. */
  release(id: number): number | undefined {
    this.#output.flush();
    const fd = this.#addon.release(id);
    if (fd < 0) {
      return undefined;
    }
    this.forget(id);
    return fd;
  }

  connect(options: ConnectOptions, owner: LinkOwner & { connected(): void }): ServerSideLink {
    const route = routeOf(options);
    const context = route === "tls" && options.tls ? this.#contexts.forServers(options.tls.context) : 0;
    if (context < 0) {
      return this.#net.connect(options, owner);
    }
    this.serverConnections.add(this.uring ? "io_uring" : "epoll", route);
    const take = (link: NativeLink, id: number): number => {
      if (id >= 0) {
        link.setId(id);
        this.#links.add(id, link);
      }
      return id;
    };
    const dialer: Dialer = {
      dial: (link, address, port) => take(link, this.#addon.connect(address, port)),
      attach: (link, fd) => take(link, this.#addon.adopt(fd, 0)),
      beginTls: (link, serverName = "") => this.#addon.tls(link.id, context, noBytes, serverName) === 1,
      turn: (action) => this.turn(action),
    };
    const link = new NativeLink(this, -1);
    connectNative(dialer, link, options, owner);
    return link;
  }

  pause(id: number, on: boolean): void {
    this.#addon.pause(id, on ? 1 : 0);
  }

  /** True if it is closed now. */
  closeNow(id: number, atOnce: boolean): boolean {
    this.#output.flush();
    return this.#addon.close(id, atOnce ? 1 : 0) === 1;
  }

  descriptor(id: number): number {
    return this.#addon.descriptor(id);
  }

  peer(id: number): string {
    return this.#addon.peer(id);
  }

  serverName(id: number): string | undefined {
    return this.#addon.serverName(id) || undefined;
  }

  peerCertificate(id: number): PeerCertificate | undefined {
    return this.#addon.peerCertificate(id);
  }

  /** TLS on this connection; false: the addon can't, Node's own sockets must. */
  startTls(id: number, context: SecureContext, already: Buffer | undefined): boolean {
    const number = this.#contexts.forClients(context);
    if (number < 0) {
      return false;
    }
    this.#output.flush();
    return this.#addon.tls(id, number, already ?? noBytes) === 1;
  }

  /** Returns the connection to Node's own sockets. */
  toNet(link: NativeLink): NetLink | undefined {
    const fd = this.release(link.id);
    if (fd === undefined) {
      return undefined; // no client asks for TLS in so many pieces
    }
    const moved = new NetLink(this.#net);
    const socket = new net.Socket({ fd, readable: true, writable: true });
    socket.setNoDelay(true);
    moved.hold(socket, { data() {}, drained() {}, closed: (reason) => link.ended(reason) });
    this.#net.peers.addSocket(socket, moved);
    return moved;
  }
}
