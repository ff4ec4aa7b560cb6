/** The waiters for a connection of a pool. Some take any connection. Others need a new one, for themselves or with their startup parameters. */
import type { WireError } from "@quorate/wire/errors.ts";
import type { Connection } from "./connection.ts";
import { noSettings, type Settings } from "./settings.ts";
import { type Place, type Waiter, Waiters } from "./waiters.ts";

/** Sessions on several shards may be waiting for each other's last connections. */
const overdueMs = 200;

export class Queues {
  readonly #forAny = new Waiters();
  readonly #forNew = new Waiters();
  readonly #urgent = new Waiters();
  /** Those whose connection is being given their settings. */
  readonly #served = new Map<Waiter, Place>();

  get count(): number {
    return this.countForAny + this.#forNew.count;
  }

  get countForAny(): number {
    return this.#forAny.count + this.#urgent.count;
  }

  get countForNew(): number {
    return this.#forNew.count;
  }

  #of(client: Waiter): Waiters {
    return client.own ? this.#forNew : client.urgent ? this.#urgent : this.#forAny;
  }

  /** An urgent waiter has waited so long that it gets a connection beyond the size of the pool. */
  overdue(nowMs: number): boolean {
    return this.#urgent.longestWaitMs(nowMs) > overdueMs;
  }

  add(place: Place): void {
    this.#of(place.client).add(place);
  }

  /** In front of all others: it had its turn already. */
  addFirst(place: Place): void {
    this.#of(place.client).addFirst(place);
  }

  /** It has gone, or wants nothing any more. */
  remove(client: Waiter): void {
    if (!this.#served.delete(client)) {
      this.#forAny.remove(client);
      this.#forNew.remove(client);
      this.#urgent.remove(client);
    }
  }

  /** It has a connection as soon as that has its settings. */
  serve(place: Place): void {
    this.#served.set(place.client, place);
  }

  /** The settings are made, or can't be. False: the client wants it no more; it may have asked again since. */
  served(place: Place): boolean {
    return this.#served.get(place.client) === place && this.#served.delete(place.client);
  }

  /** Its server can't be given startup parameters, so it waits for a connection that is opened with them. */
  addForLogin(place: Place): void {
    this.#forNew.add(place);
  }

  /** The startup parameters for the next connection. `coming`: those of the connections that are being opened. */
  nextLogin(coming: Settings[]): Settings {
    for (const { client } of this.#forNew.filter(() => true)) {
      const login = client.startup.forLogin;
      const at = coming.findIndex((each) => each.same(login));
      if (at < 0) {
        return login;
      }
      coming.splice(at, 1);
    }
    return noSettings;
  }

  #newFor({ state, usage }: Connection): Place | undefined {
    const isNew = usage.turns === 0;
    return this.#forNew.count === 0 || (state.takesStartup && !isNew)
      ? undefined
      : this.#forNew.find(({ client }) => (isNew || !client.own) && state.suits(client.startup));
  }

  /** Whether this connection is of use to one who would otherwise need a new one. */
  servesForNew(server: Connection): boolean {
    return this.#newFor(server) !== undefined;
  }

  /** Removes and returns the waiter that gets this connection. */
  nextFor(server: Connection): Place | undefined {
    let place = this.#newFor(server);
    if (place !== undefined) {
      this.#forNew.remove(place.client);
      return place;
    }
    for (
      place = this.nextForAny();
      place && !server.state.suits(place.client.startup);
      place = this.nextForAny()
    ) {
      this.addForLogin(place);
    }
    return place;
  }

  nextForAny(): Place | undefined {
    return this.#urgent.next() ?? this.#forAny.next();
  }

  /**
   * Those whose transaction has begun on another shard, and who have waited since that time. During a change of the
   * leader, also the questions of the gateway that such transactions wait for.
   */
  underWay(sinceMs: number): Place[] {
    return this.#urgent.filter(
      (place) =>
        (Number.isFinite(sinceMs) ||
          place.client.link.whole !== undefined ||
          place.client.passesPause === true) &&
        place.sinceMs <= sinceMs,
    );
  }

  nextUnderWay(sinceMs: number): Place | undefined {
    const [place] = this.underWay(sinceMs);
    if (place !== undefined) {
      this.#urgent.remove(place.client);
    }
    return place;
  }

  longestWaitMs(nowMs: number): number {
    return Math.max(
      this.#urgent.longestWaitMs(nowMs),
      this.#forAny.longestWaitMs(nowMs),
      this.#forNew.longestWaitMs(nowMs),
    );
  }

  /** A waiter for a new connection has waited longest. */
  newIsFirst(nowMs: number): boolean {
    return this.#forNew.longestWaitMs(nowMs) >= this.#forAny.longestWaitMs(nowMs);
  }

  refuseAll(error: WireError, raw?: Buffer): void {
    for (const queue of [this.#urgent, this.#forAny, this.#forNew]) {
      for (let next = queue.next(); next !== undefined; next = queue.next()) {
        next.client.refused(error, raw);
      }
    }
  }

  refuseIf(fits: (place: Place) => boolean, error: WireError, raw?: Buffer): void {
    for (const queue of [this.#urgent, this.#forAny, this.#forNew]) {
      for (const { client } of queue.filter(fits)) {
        queue.remove(client);
        client.refused(error, raw);
      }
    }
  }

  /** Refuses all waiters since that time. */
  refuseSince(sinceMs: number, error: () => WireError): void {
    for (const queue of [this.#urgent, this.#forAny, this.#forNew]) {
      for (let next = queue.nextSince(sinceMs); next !== undefined; next = queue.nextSince(sinceMs)) {
        next.client.refused(error(), undefined);
      }
    }
  }
}
