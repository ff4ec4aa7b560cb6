/** A tenant's connection. What arrives beyond the tenant's share waits here, as if it were still in the network. */
import type { SecureContext } from "node:tls";
import {
  deadLink,
  type Link,
  type LinkOwner,
  type ServerSideLink,
  type Transport,
} from "../transport/transport.ts";
import type { Backlog, Share } from "./shares.ts";

/** Handled without a look at the clock. A client's bytes cost more: they may need the parser. */
const pieceBytes = { client: 1024, server: 16 * 1024 };
/** With so much waiting, the connection isn't read. */
const maxKeptBytes = 16 * 1024;
/** An estimate of TLS and system calls, which run outside the turns. In a large result they are most of the work. */
const msPerByte = 4e-6;

export type Meter = {
  readonly share: Share;
  onBug(error: unknown): void;
  received(bytes: number): void;
  /** A connection to a server begins or ends. */
  servers(change: 1 | -1): void;
};

export class MeteredLink implements ServerSideLink, LinkOwner, Backlog {
  readonly #meter: Meter;
  readonly #pieceBytes: number;
  #isOpenServer: boolean;
  #inner: Link = deadLink;
  #owner: (LinkOwner & { connected?(): void }) | undefined;
  readonly #kept: Buffer[] = [];
  #keptBytes = 0;
  /** What the owner has asked for. */
  #ownerWants: "data" | "pause" | "end" = "data";
  /** The connection has ended behind what is kept. */
  #endReason: string | undefined;

  constructor(meter: Meter, side: keyof typeof pieceBytes) {
    this.#meter = meter;
    this.#pieceBytes = pieceBytes[side];
    this.#isOpenServer = side === "server";
  }

  around(inner: Link): this {
    this.#inner = inner;
    return this;
  }

  // --- for the transport

  get plain(): boolean {
    return this.#owner?.plain === true;
  }

  connected(): void {
    this.#owner?.connected?.();
  }

  data(bytes: Buffer, start: number, end: number): void {
    const { share } = this.#meter;
    this.#meter.received(end - start);
    let at = start;
    while (at < end && this.#keptBytes === 0 && this.#ownerWants === "data" && share.begin()) {
      const from = at;
      at = Math.min(end, at + this.#pieceBytes);
      this.#owner?.data(bytes, from, at);
      share.charge((at - from) * msPerByte);
      share.end();
    }
    if (at < end && this.#ownerWants !== "end") {
      this.#kept.push(Buffer.from(bytes.subarray(at, end)));
      this.#keptBytes += end - at;
      this.#regulate();
      share.defer(this);
    }
  }

  drained(): void {
    this.#owner?.drained();
  }

  closed(reason: string): void {
    if (this.#isOpenServer) {
      this.#isOpenServer = false;
      this.#meter.servers(-1);
    }
    if (this.#keptBytes === 0) {
      this.#owner?.closed(reason);
    } else {
      this.#endReason = reason;
      this.#meter.share.defer(this);
    }
  }

  step(): boolean {
    try {
      return this.#deliver();
    } catch (error) {
      this.#meter.onBug(error);
      this.destroy();
      return true;
    }
  }

  #deliver(): boolean {
    const [first] = this.#kept;
    const reason = this.#endReason;
    if (first === undefined && reason !== undefined) {
      this.#endReason = undefined;
      this.#owner?.closed(reason);
    }
    // As in the native transport, a pause ends when the peer has gone.
    if (first === undefined || (this.#ownerWants === "pause" && reason === undefined)) {
      return false;
    }
    const length = Math.min(first.length, this.#pieceBytes);
    if (length === first.length) {
      this.#kept.shift();
    } else {
      this.#kept[0] = first.subarray(length);
    }
    this.#keptBytes -= length;
    this.#meter.share.charge(length * msPerByte);
    this.#regulate();
    this.#owner?.data(first, 0, length);
    return this.#keptBytes > 0 || this.#endReason !== undefined;
  }

  #regulate(): void {
    if (this.#ownerWants === "pause" || this.#keptBytes >= maxKeptBytes) {
      this.#inner.pause();
    } else {
      this.#inner.resume();
    }
  }

  // --- for its owner

  giveTo(owner: LinkOwner): void {
    this.#owner = owner;
  }

  send(bytes: Uint8Array, start: number, end: number): void {
    this.#inner.send(bytes, start, end);
  }

  get queued(): number {
    return this.#inner.queued;
  }

  pause(): void {
    if (this.#ownerWants === "data") {
      this.#ownerWants = "pause";
      this.#regulate();
    }
  }

  resume(): void {
    if (this.#ownerWants === "pause") {
      this.#ownerWants = "data";
      this.#regulate();
      if (this.#keptBytes > 0) {
        this.#meter.share.defer(this);
      }
    }
  }

  close(): void {
    this.#drop();
    this.#inner.close();
  }

  destroy(): void {
    this.#drop();
    this.#inner.destroy();
  }

  #drop(): void {
    this.#ownerWants = "end";
    this.#kept.length = 0;
    this.#keptBytes = 0;
  }

  detach(): number | undefined {
    return this.#keptBytes === 0 ? this.#inner.detach() : undefined;
  }

  get peer(): string {
    return this.#inner.peer;
  }

  // --- only a client's link has these

  get alpn(): string | false | null {
    return (this.#inner as ServerSideLink).alpn;
  }

  speaksFor(peer: string): void {
    (this.#inner as ServerSideLink).speaksFor(peer);
  }

  startTls(
    context: SecureContext,
    already: Buffer | undefined,
    secure: (link: ServerSideLink) => void,
  ): void {
    (this.#inner as ServerSideLink).startTls(context, already, () => secure(this));
  }
}

/** The thread's transport as one tenant sees it. */
export function meteredTransport(inner: Transport, meter: Meter): Transport {
  const metering = (accept: (link: ServerSideLink) => LinkOwner) => (link: ServerSideLink) => {
    const metered = new MeteredLink(meter, "client").around(link);
    metered.giveTo(accept(metered));
    return metered;
  };
  return {
    listen: (options, accept) => inner.listen(options, metering(accept)),
    adopt: (fd, accept) => inner.adopt(fd, metering(accept)),
    connect(options, owner) {
      const link = new MeteredLink(meter, "server");
      link.giveTo(owner);
      link.around(inner.connect(options, link));
      meter.servers(1);
      return link;
    },
    allowSilence: (silentMs) => inner.allowSilence(silentMs),
    began: () => inner.began(),
    nowMs: () => inner.nowMs(),
    turn: (action) => inner.turn(action),
  };
}
