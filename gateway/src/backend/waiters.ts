/** Clients that wait for a connection, in the order in which they get one. */

import type { WireError } from "@quorate/wire/errors.ts";
import type { Baseline } from "./baseline.ts";
import type { Connection } from "./connection.ts";
import type { Holder } from "./holder.ts";
import type { Settings } from "./settings.ts";

/** A client that waits for a connection. */
export interface Waiter extends Holder {
  readonly settings: Settings;
  /** Its startup parameters. */
  readonly startup: Settings;
  /** Undefined: any will do. */
  readonly baseline?: Baseline;
  /** It takes only a new connection. */
  readonly own: boolean;
  /** It may hold what others wait for: it is served first, and beyond the size of the pool if that takes long. */
  readonly urgent: boolean;
  /** It is urgent, and a transaction that PAUSE waits for needs its answer. */
  readonly passesPause?: true;
  /** Counts a server that was lost before it got its request. True: it is the second. Undefined: there is no request. */
  losesServer?(server: Connection): boolean | undefined;
  granted(server: Connection): void;
  /** No connection can be had. `raw`: the server's own words. */
  refused(error: WireError, raw: Buffer | undefined): void;
}

/** One that waits, and since when. */
export type Place = { readonly client: Waiter; readonly sinceMs: number };

/** A queue that gives its places up now and then, not at each step. */
export class Waiters {
  #queue: Place[] = [];
  #head = 0;

  get count(): number {
    return this.#queue.length - this.#head;
  }

  add(place: Place): void {
    this.#queue.push(place);
  }

  /** In front of all others: it had its turn already. */
  addFirst(place: Place): void {
    if (this.#head > 0) {
      this.#queue[--this.#head] = place;
    } else {
      this.#queue.unshift(place);
    }
  }

  /** It waits no longer. */
  remove(client: Waiter): void {
    for (let at = this.#head; at < this.#queue.length; at++) {
      if (this.#queue[at]?.client !== client) {
        continue;
      }
      this.#queue.splice(at, 1);
      return;
    }
  }

  /** Takes out the one that has waited longest. */
  next(): Place | undefined {
    return this.count === 0 ? undefined : this.#takeHead();
  }

  /** Takes out the one that has waited longest if it began to wait by then. */
  nextSince(sinceMs: number): Place | undefined {
    const oldest = this.#queue[this.#head];
    return oldest === undefined || oldest.sinceMs > sinceMs ? undefined : this.#takeHead();
  }

  /** The first that fits. It stays. */
  find(fits: (place: Place) => boolean): Place | undefined {
    return this.#queue.find((place, at) => at >= this.#head && fits(place));
  }

  /** In their order. They stay. */
  filter(fits: (place: Place) => boolean): Place[] {
    return this.#queue.slice(this.#head).filter(fits);
  }

  longestWaitMs(nowMs: number): number {
    const oldest = this.#queue[this.#head];
    return oldest === undefined ? 0 : nowMs - oldest.sinceMs;
  }

  #takeHead(): Place {
    const place = this.#queue[this.#head] as Place;
    this.#head++;
    if (this.#head > 64 && this.#head * 2 > this.#queue.length) {
      this.#queue = this.#queue.slice(this.#head);
      this.#head = 0;
    }
    return place;
  }
}
