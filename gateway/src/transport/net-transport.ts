/**
 * The transport on Node's own sockets. All sockets of a worker read into one shared buffer (`onread`), so that an
 * idle connection owns no buffer; TLS sockets have to use ordinary streams.
 */
import * as net from "node:net";
import * as tls from "node:tls";
import { pemOf } from "@quorate/wire/secure-context.ts";
import { ConnectionCounts } from "./connection-counts.ts";
import { Descriptors } from "./descriptors.ts";
import { Outbox, type Writable } from "./outbox.ts";
import { descriptorOf, PeerWatch, type Watched } from "./peer-watch.ts";
import { awaitingTlsAnswer, routeOf, serverNameOf, sslRequest } from "./server-tls.ts";
import type {
  ConnectOptions,
  LinkOwner,
  Listener,
  ListenOptions,
  PeerCertificate,
  ServerSideLink,
  Transport,
} from "./transport.ts";

const readBytes = 64 * 1024;
const maxCopiedBytes = 32 * 1024;

/** What Node's Server has and its types hide; when it isn't there, accepted sockets are read as streams. */
type RawServer = net.Server & {
  _handle?: { onconnection?: (status: number, handle: unknown) => void } | null;
};

export class NetTransport implements Transport {
  readonly outbox = new Outbox();
  readonly peers = new PeerWatch();
  readonly serverConnections = new ConnectionCounts();
  readonly #readBuffer: Buffer = Buffer.allocUnsafeSlow(readBytes);
  readonly #onBug: (error: unknown) => void;

  constructor(onBug: (error: unknown) => void) {
    this.#onBug = onBug;
  }

  allowSilence(silentMs: number): void {
    this.peers.allowSilence(silentMs);
  }

  /** Starts to listen; `accept` gives the owner of each new link. */
  async listen(options: ListenOptions, accept: (link: ServerSideLink) => LinkOwner): Promise<Listener> {
    const server: RawServer = net.createServer({ noDelay: true }, (socket) => {
      this.#adopt(new NetLink(this), socket, accept);
    });
    await new Promise<void>((resolve, reject) => {
      server.once("error", reject);
      const listening = (): void => {
        server.off("error", reject);
        resolve();
      };
      if (options.fd === undefined) {
        server.listen(options, listening);
      } else {
        server.listen({ fd: options.fd }, options.backlog, listening);
      }
    });
    const handle = server._handle;
    if (handle && typeof handle.onconnection === "function") {
      handle.onconnection = (status, clientHandle) => {
        if (status !== 0 || clientHandle === undefined) {
          return;
        }
        const link = new NetLink(this);
        const given = { handle: clientHandle, onread: this.#onread(link) };
        const socket = new net.Socket(given as net.SocketConstructorOpts);
        socket.setNoDelay(true);
        this.#adopt(link, socket, accept);
      };
    }
    const address = server.address();
    return {
      port: typeof address === "object" && address !== null ? address.port : options.port,
      fd: descriptorOf(server),
      close: () => server.close(),
    };
  }

  adopt(fd: number, accept: (link: ServerSideLink) => LinkOwner): boolean {
    const link = new NetLink(this);
    const given = { fd, readable: true, writable: true, onread: this.#onread(link) };
    this.#adopt(link, new net.Socket(given), accept);
    return true;
  }

  #adopt(link: NetLink, socket: net.Socket, accept: (link: NetLink) => LinkOwner): void {
    this.turn(() => {
      link.start(socket, undefined); // its owner may ask for its descriptor
      link.giveTo(accept(link));
      this.peers.addSocket(socket, link);
    });
  }

  connect(options: ConnectOptions, owner: LinkOwner & { connected(): void }): NetLink {
    const link = new NetLink(this);
    const route = routeOf(options);
    const secure = route === "tls";
    this.serverConnections.add("node", route);
    const socket = net.connect({
      ...(route === "socket"
        ? { path: `${options.host}/.s.PGSQL.${options.port}` }
        : { host: options.host, port: options.port, noDelay: true }),
      ...(secure ? {} : { onread: this.#onread(link) }),
    } as net.NetConnectOpts);
    const timer = setTimeout(() => {
      socket.destroy(
        new Error(`no connection to ${options.host}:${options.port} after ${options.timeoutMs} ms`),
      );
    }, options.timeoutMs).unref();
    socket.once("close", () => clearTimeout(timer));
    const connected = () => {
      clearTimeout(timer);
      link.giveTo(owner);
      owner.connected();
    };
    socket.once("connect", () => this.peers.addSocket(socket, link));
    if (secure) {
      socket.once("connect", () => socket.write(sslRequest));
    } else {
      socket.once("connect", () => this.turn(connected));
    }
    const beginTls = (): void => link.startTlsAsClient(tlsOptionsOf(options), connected);
    link.start(socket, secure ? awaitingTlsAnswer(link, owner, beginTls) : owner);
    return link;
  }

  #onread(link: NetLink): net.OnReadOpts {
    return {
      buffer: this.#readBuffer,
      callback: (bytes: number, buffer: Uint8Array) => {
        this.read(link, buffer as Buffer, bytes);
        return true;
      },
    };
  }

  read(link: NetLink, buffer: Buffer, bytes: number): void {
    this.outbox.beginTurn();
    try {
      link.owner?.data(buffer, 0, bytes);
    } catch (error) {
      this.#onBug(error);
      link.destroy();
    }
    this.outbox.endTurn();
  }

  began(): void {}

  nowMs(): number {
    return performance.now();
  }

  /** Runs something that sends, and sends it at the end. */
  turn(action: () => void): void {
    this.outbox.beginTurn();
    try {
      action();
    } catch (error) {
      this.#onBug(error);
    }
    this.outbox.endTurn();
  }
}

export class NetLink implements ServerSideLink, Writable, Watched {
  readonly #transport: NetTransport;
  #socket: net.Socket | undefined;
  #owner: LinkOwner | undefined;
  #reason = "connection closed";
  #upgrading = false;
  #client: string | undefined;

  constructor(transport: NetTransport) {
    this.#transport = transport;
  }

  get owner(): LinkOwner | undefined {
    return this.#owner;
  }

  giveTo(owner: LinkOwner): void {
    this.#owner = owner;
  }

  speaksFor(peer: string): void {
    this.#client = peer;
  }

  /** A socket without a reader: TLS takes it over. */
  hold(socket: net.Socket, owner: LinkOwner): void {
    this.#owner = owner;
    this.#socket = socket;
    socket.on("error", () => {});
  }

  start(socket: net.Socket, owner: LinkOwner | undefined): void {
    this.#owner = owner;
    this.#attach(socket);
  }

  #attach(socket: net.Socket): void {
    this.#socket = socket;
    const streams = socket instanceof tls.TLSSocket || !hasOnread(socket);
    if (streams) {
      socket.on("data", (chunk: Buffer) => this.#transport.read(this, chunk, chunk.length));
    }
    socket.on("drain", () => this.#transport.turn(() => this.#owner?.drained()));
    socket.on("error", (error) => {
      this.#reason = error.message;
    });
    socket.on("close", () => {
      this.#transport.peers.remove(this);
      if (this.#socket !== socket) {
        return;
      }
      this.#transport.turn(() => this.#owner?.closed(this.#reason));
      this.#owner = undefined;
    });
  }

  /** The server's side of TLS on this link, with the bytes of a handshake that have come already. */
  startTls(
    context: tls.SecureContext,
    already: Buffer | undefined,
    secure: (link: ServerSideLink) => void,
  ): void {
    const plain = this.#socket;
    if (plain === undefined || this.#upgrading) {
      return;
    }
    this.#upgrading = true;
    this.#transport.outbox.flush();
    plain.removeAllListeners("data");
    plain.removeAllListeners("drain");
    plain.removeAllListeners("close");
    if (already !== undefined) {
      plain.unshift(already);
    }
    const secured = new tls.TLSSocket(plain, {
      isServer: true,
      secureContext: context,
      ALPNProtocols: ["postgresql"],
      // The login decides whether it needs a good one.
      requestCert: pemOf(context)?.clients !== undefined,
      rejectUnauthorized: false,
    } as tls.TLSSocketOptions);
    this.#attach(secured);
    secured.once("secure", () => this.#transport.turn(() => secure(this)));
  }

  /** The client's side of TLS, towards a server that has answered 'S'. */
  startTlsAsClient(options: tls.ConnectionOptions, secure: (link: NetLink) => void): void {
    const plain = this.#socket;
    if (plain === undefined) {
      return;
    }
    plain.removeAllListeners("data");
    plain.removeAllListeners("drain");
    plain.removeAllListeners("close");
    const secured = tls.connect({ ...options, socket: plain });
    this.#attach(secured);
    secured.once("secureConnect", () => this.#transport.turn(() => secure(this)));
  }

  get serverName(): string | undefined {
    return (this.#socket instanceof tls.TLSSocket && this.#socket.servername) || undefined;
  }

  peerCertificate(): PeerCertificate | undefined {
    const socket = this.#socket instanceof tls.TLSSocket ? this.#socket : undefined;
    const der = socket?.getPeerX509Certificate()?.raw;
    // Only a tls.Server sets `authorized`, and this is what it asks.
    const handle = (socket as { ssl?: { verifyError?(): Error | null } } | undefined)?.ssl;
    const problem = handle?.verifyError ? handle.verifyError()?.message : "this Node can't check it";
    return der && { der, problem };
  }

  /** ALPN as negotiated; false without. */
  get alpn(): string | false | null {
    return this.#socket instanceof tls.TLSSocket ? this.#socket.alpnProtocol : null;
  }

  send(bytes: Uint8Array, start: number, end: number): void {
    if (end > start) {
      this.#transport.outbox.add(this, bytes, start, end);
    }
  }

  write(view: Buffer): boolean {
    const socket = this.#socket;
    if (socket === undefined || socket.destroyed || socket.writableEnded) {
      return true;
    }
    const keepsIt = socket instanceof tls.TLSSocket || socket.writableLength > 0;
    // A new slab for each short message would cause a full garbage collection every thousand messages.
    if (keepsIt && view.length <= maxCopiedBytes) {
      socket.write(Buffer.from(view));
      return true;
    }
    socket.write(view);
    return !keepsIt && socket.writableLength === 0;
  }

  get queued(): number {
    return this.#socket?.writableLength ?? 0;
  }

  pause(): void {
    this.#socket?.pause();
  }

  resume(): void {
    this.#socket?.resume();
  }

  close(): void {
    this.#transport.outbox.flush();
    this.#socket?.destroySoon();
  }

  destroy(): void {
    this.#socket?.destroy();
  }

  detach(): number | undefined {
    this.#transport.outbox.flush();
    const socket = this.#socket;
    const plain = socket !== undefined && !(socket instanceof tls.TLSSocket) && hasOnread(socket);
    if (!plain || socket.destroyed || socket.writableLength > 0) {
      return undefined;
    }
    const fd = Descriptors.get()?.duplicate(descriptorOf(socket));
    if (fd !== undefined) {
      this.#socket = undefined;
      this.#owner = undefined;
      socket.destroy(); // closes no more than its own descriptor
    }
    return fd;
  }

  get fd(): number {
    return this.#socket === undefined ? -1 : descriptorOf(this.#socket);
  }

  fail(reason: string): void {
    this.#socket?.destroy(new Error(reason));
  }

  get peer(): string {
    if (this.#client !== undefined) {
      return this.#client;
    }
    const { remoteAddress = "", remotePort } = this.#socket ?? {};
    if (remoteAddress === "") {
      return "local";
    }
    return `${remoteAddress.includes(":") ? `[${remoteAddress}]` : remoteAddress}:${remotePort}`;
  }
}

function tlsOptionsOf(options: ConnectOptions): tls.ConnectionOptions {
  const { host, tls: wanted } = options;
  const name = serverNameOf(options);
  return {
    host,
    ...(wanted && { secureContext: wanted.context }),
    ...(name === undefined ? {} : { servername: name }),
    ...(wanted?.checks === "nothing" && { rejectUnauthorized: false }),
    ...(wanted?.checks === "authority" && { checkServerIdentity: () => undefined }),
  };
}

function hasOnread(socket: net.Socket): boolean {
  return Object.getOwnPropertySymbols(socket).some(
    (symbol) => symbol.description === "kBuffer" && (socket as never)[symbol] !== null,
  );
}
