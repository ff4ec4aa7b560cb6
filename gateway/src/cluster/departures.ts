/** Sends clients to the process that has taken over the ports, as soon as they rest. */
import { closeSync } from "node:fs";
import { serialize } from "node:v8";
import { type MovedClient, rests, weightOf } from "../session/moving.ts";
import type { Session } from "../session/session.ts";
import type { Relays } from "../transport/relays.ts";
import { deadLink, type Link, type ServerSideLink } from "../transport/transport.ts";
import type { Clients } from "./clients.ts";

/** Connections of clients, and what belongs to them. */
export type Parcel = {
  readonly worker: number;
  readonly fds: readonly number[];
  readonly clients: Uint8Array;
  /** In a fleet: whose clients they are. */
  readonly tenant?: { readonly name: string; readonly id: string } | undefined;
};

export function refuseParcel({ fds }: Parcel): boolean[] {
  for (const fd of fds) {
    closeSync(fd);
  }
  return fds.map(() => false);
}

/** Which of them go on there; undefined: nobody knows, and nobody will take more. */
export type Pass = (parcel: Parcel) => Promise<readonly boolean[] | undefined>;

export const maxAtOnce = 64;
/** Clients with many prepared statements go in smaller groups: nobody is served while one is packed. */
export const maxBytesAtOnce = 1_000_000;
export const maxTries = 50;

type Leaving = { readonly session: Session; readonly peer: string; readonly fd: number };

export const hasTls = (link: Link): link is ServerSideLink => "alpn" in link && link.alpn !== null;

export class Departures {
  readonly #clients: Clients;
  readonly #pass: Pass;
  readonly #relays: Relays;
  /** They were not taken. */
  readonly #staying = new WeakSet<Session>();
  /** How often those who wait to go could not. */
  readonly #tries = new WeakMap<Session, number>();
  /** Those who have begun a request, which waits until they have gone. */
  readonly #waiting = new Set<Session>();
  /** Those that this round has yet to look at. */
  #ahead: Iterable<Session>;
  #over = false;

  constructor(clients: Clients, pass: Pass, relays: Relays) {
    this.#clients = clients;
    this.#pass = pass;
    this.#relays = relays;
    this.#ahead = clients.values();
  }

  /** Begins another round. Each parcel goes on where the last one has stopped, so a round looks at each client once. */
  lookAgain(): void {
    this.#ahead = this.#clients.values();
  }

  /** The session wants to begin a request. Returns true if it has to wait, because it goes first. */
  holds(session: Session): boolean {
    const goes = this.#takes(session);
    if (goes) {
      this.#waiting.add(session);
    }
    return goes;
  }

  /** It is between transactions, and can go: a busy client would otherwise never be found at rest. */
  #takes(session: Session): boolean {
    const { link } = session;
    return (
      link !== deadLink &&
      link.whole === undefined &&
      !this.#over &&
      !this.#staying.has(session) &&
      rests(session)
    );
  }

  /** Returns how many have gone. */
  async send(): Promise<number> {
    const { workerId, transport } = this.#clients.shared.options;
    const leaving: Leaving[] = [];
    const packed: MovedClient[] = [];
    transport.turn(() => (this.#over ? this.#stayAll() : this.#collect(leaving, packed)));
    if (leaving.length === 0) {
      return 0;
    }
    const fds = leaving.map(({ fd }) => fd);
    const taken = await this.#pass({ worker: workerId, fds, clients: serialize(packed) });
    this.#over = taken === undefined;
    transport.turn(() => {
      for (const [at, each] of leaving.entries()) {
        this.#settle(each, taken === undefined || taken[at] === true);
      }
    });
    return leaving.length;
  }

  /** Those who have begun a request go first: they wait. */
  #collect(leaving: Leaving[], packed: MovedClient[]): void {
    let bytes = 0;
    for (const some of [this.#waiting, this.#ahead]) {
      for (const session of some) {
        if (session.phase.kind !== "leaving") {
          this.#waiting.delete(session);
        }
        if (!this.#takes(session)) {
          continue;
        }
        const { link } = session;
        const { peer } = link;
        const fd = hasTls(link) ? this.#relays.detach(link) : link.detach();
        if (fd !== undefined) {
          session.setLink(deadLink); // a relayed link lives on, and only the next owner may write to it
          leaving.push({ session, peer, fd });
          const client = this.#clients.packUp(session, peer);
          packed.push(client);
          bytes += weightOf(client);
        } else if (session.phase.kind === "leaving") {
          this.#tryAgain(session);
        }
        if (leaving.length === maxAtOnce || bytes > maxBytesAtOnce) {
          return;
        }
      }
    }
  }

  /** What is on its way to it, or from it, comes first. If that takes long, it goes on here. */
  #tryAgain(session: Session): void {
    const tries = (this.#tries.get(session) ?? 0) + 1;
    this.#tries.set(session, tries);
    if (tries > maxTries) {
      this.#stay(session);
    }
  }

  /** The other process has ended. */
  #stayAll(): void {
    for (const session of this.#clients.values()) {
      this.#stay(session);
    }
  }

  #stay(session: Session): void {
    this.#staying.add(session);
    if (session.phase.kind === "leaving") {
      session.branch.goOn();
    }
  }

  /** If nobody knows, the client may have been heard there: it must not wait here for an answer. */
  #settle({ session, peer, fd }: Leaving, taken: boolean): void {
    if (taken) {
      closeSync(fd);
      session.closed();
      return;
    }
    const stays = this.#clients.shared.options.transport.adopt(fd, (link) => {
      link.speaksFor(peer);
      session.setLink(link);
      return session;
    });
    if (stays) {
      this.#stay(session);
    } else {
      session.closed();
    }
  }
}
