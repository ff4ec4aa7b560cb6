/**
 * The keys of a TLS connection can't leave their process. So the session moves with one end of a socket pair, and this
 * process copies bytes between the other end and the client.
 */
import { closeSync, writeSync } from "node:fs";
import { Descriptors } from "./descriptors.ts";
import {
  type Link,
  type LinkOwner,
  queueHighBytes,
  type ServerSideLink,
  type Transport,
} from "./transport.ts";

type Relay = {
  readonly client: Link;
  /** This process's end of the pair, and its descriptor. */
  readonly session: Link;
  readonly fd: number;
  /** Those of the two links that aren't closed yet. */
  readonly open: Set<Link>;
  /** When a sweep first saw that one side had ended. */
  endedAtMs?: number;
};

/** When one side has ended, the other has this time to read what is left. */
const lingerMs = 5_000;
const noBytes: Buffer = Buffer.alloc(0);

export class Relays {
  readonly #transport: Transport;
  readonly #all = new Set<Relay>();

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  get size(): number {
    return this.#all.size;
  }

  /** Like `Link.detach`, with a descriptor that carries the plain bytes. Undefined: no descriptors are left. */
  detach(client: ServerSideLink): number | undefined {
    const pair = Descriptors.get()?.streamPair();
    if (pair === undefined) {
      return undefined;
    }
    const [fd, other] = pair;
    const adopted = this.#transport.adopt(fd, (session) => {
      const relay: Relay = { client, session, fd, open: new Set([client, session]) };
      this.#all.add(relay);
      client.giveTo(this.#copier(relay, client, session));
      return this.#copier(relay, session, client);
    });
    if (!adopted) {
      closeSync(other);
      return undefined;
    }
    client.resume(); // its session may have paused it
    return other;
  }

  #copier(relay: Relay, from: Link, to: Link): LinkOwner {
    return {
      data(bytes, start, end) {
        to.send(bytes, start, end);
        if (to.queued > queueHighBytes) {
          from.pause();
        }
      },
      drained: () => to.resume(),
      closed: () => {
        relay.open.delete(from);
        if (relay.open.size === 0) {
          this.#all.delete(relay);
        } else {
          to.close();
        }
      },
    };
  }

  /** A client that doesn't read must not keep the process alive after its session. */
  sweep(nowMs: number): void {
    for (const relay of this.#all) {
      if (relay.open.size < 2 || (relay.client.queued > 0 && isHungUp(relay.fd))) {
        relay.endedAtMs ??= nowMs;
        if (nowMs - relay.endedAtMs > lingerMs) {
          cut(relay);
        }
      }
    }
  }

  close(): void {
    this.#all.forEach(cut);
  }
}

function cut({ client, session }: Relay): void {
  client.destroy();
  session.destroy();
}

/** A paused link may not notice that its other end is closed. An empty write does. */
function isHungUp(fd: number): boolean {
  try {
    writeSync(fd, noBytes);
    return false;
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === "EPIPE";
  }
}
