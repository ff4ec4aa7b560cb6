/**
 * A transport without sockets, for counting what the gateway does. As the native one, it sends once for each link at the
 * end of a turn, and lets promises run only after a turn that says so.
 */
import { receivesInto } from "@quorate/wire/buffer.ts";
import type {
  ConnectOptions,
  LinkOwner,
  Listener,
  ListenOptions,
  ServerSideLink,
  Transport,
} from "../../src/transport/transport.ts";

/** The other end of a link. It gets what the gateway has sent in one turn, and gives its answer. */
export type Peer = (bytes: Buffer) => Buffer | undefined;

const input = Buffer.allocUnsafeSlow(1024 * 1024);
const output = Buffer.allocUnsafeSlow(1024 * 1024);

const promisesHaveRun = (): Promise<void> => new Promise((resolve) => process.nextTick(resolve));

export class MemoryLink implements ServerSideLink {
  readonly queued = 0;
  readonly peer = "127.0.0.1:1";
  readonly alpn = null;
  readonly #transport: MemoryTransport;
  readonly hear: Peer;
  owner: LinkOwner | undefined;

  constructor(transport: MemoryTransport, hear: Peer) {
    this.#transport = transport;
    this.hear = hear;
  }

  send(bytes: Uint8Array, start: number, end: number): void {
    this.#transport.add(this, bytes, start, end);
  }

  /** The other end sends this. */
  receive(bytes: Buffer): void {
    this.#transport.later(this, bytes);
  }

  close(): void {
    this.#transport.later(this, "closed");
  }

  destroy(): void {
    this.close();
  }

  giveTo(owner: LinkOwner): void {
    this.owner = owner;
  }

  detach = (): undefined => undefined;
  pause(): void {}
  resume(): void {}
  speaksFor(): void {}
  startTls(): void {}
}

type Event = Buffer | "closed" | (() => void);

export class MemoryTransport implements Transport {
  /** Turns that weren't plain, and the processor time in all turns. */
  readonly counts = { asynchronous: 0, us: 0 };
  readonly #serve: (port: number, link: () => MemoryLink) => Peer;
  readonly #events: (readonly [MemoryLink, Event])[] = [];
  readonly #links: MemoryLink[] = [];
  readonly #ends: number[] = [];
  #accept: ((link: ServerSideLink) => LinkOwner) | undefined;
  #plain = true;
  #nowMs = 1_000_000;

  /** `serve` gives the server of a new connection. */
  constructor(serve: (port: number, link: () => MemoryLink) => Peer) {
    this.#serve = serve;
    receivesInto(input);
  }

  /** A client connects. */
  open(hear: Peer): MemoryLink {
    const link = new MemoryLink(this, hear);
    this.later(link, () => link.giveTo((this.#accept as (link: ServerSideLink) => LinkOwner)(link)));
    return link;
  }

  add(link: MemoryLink, bytes: Uint8Array, start: number, end: number): void {
    let to = this.#ends.at(-1) ?? 0;
    for (let at = start; at < end; at++) {
      output[to++] = bytes[at] as number;
    }
    this.#links.push(link);
    this.#ends.push(to);
  }

  later(link: MemoryLink, event: Event): void {
    this.#events.push([link, event]);
  }

  /** Until nothing is on its way. */
  async run(): Promise<void> {
    this.#flush();
    for (let next = this.#events.shift(); next !== undefined; next = this.#events.shift()) {
      const [link, event] = next;
      const length = Buffer.isBuffer(event) ? event.copy(input) : 0;
      const { owner } = link;
      this.#plain = length > 0 && owner?.plain === true;
      const before = process.threadCpuUsage();
      if (event === "closed") {
        link.owner = undefined;
        owner?.closed("connection closed");
      } else if (Buffer.isBuffer(event)) {
        owner?.data(input, 0, length);
      } else {
        event();
      }
      if (!this.#plain) {
        this.counts.asynchronous++;
        await promisesHaveRun();
      }
      const { user, system } = process.threadCpuUsage(before);
      this.counts.us += user + system;
      this.#flush();
    }
  }

  #flush(): void {
    const all = new Map<MemoryLink, Buffer[]>();
    for (const [at, link] of this.#links.entries()) {
      all.set(link, [...(all.get(link) ?? []), output.subarray(this.#ends[at - 1] ?? 0, this.#ends[at])]);
    }
    this.#links.length = 0;
    this.#ends.length = 0;
    for (const [link, pieces] of all) {
      const answer = link.owner && link.hear(Buffer.concat(pieces));
      void (answer?.length && link.receive(answer));
    }
  }

  async listen(_: ListenOptions, accept: (link: ServerSideLink) => LinkOwner): Promise<Listener> {
    this.#accept = accept;
    return { port: 1, fd: -1, close() {} };
  }

  connect({ port }: ConnectOptions, owner: LinkOwner & { connected(): void }): MemoryLink {
    const link: MemoryLink = new MemoryLink(
      this,
      this.#serve(port, () => link),
    );
    link.giveTo(owner);
    this.later(link, () => owner.connected());
    return link;
  }

  began(): void {
    this.#plain = false;
  }

  /** It stands still until a test moves it, so the gateway does nothing by the clock. */
  nowMs(): number {
    return this.#nowMs;
  }

  advance(ms: number): void {
    this.#nowMs += ms;
  }

  turn(action: () => void): void {
    action();
  }

  adopt = (): boolean => false;
  allowSilence(): void {}
}
