/**
 * The stamps of one shard, as a model of extension/src/sharding/transaction/stamps.c and transaction/clock.c. Each
 * `yield` lets others run. The C code is tested in regress/test/shard-stamps.test.ts; this model tries the design in
 * all orders.
 */

/** Each takes one guard away. */
export const stampBugs = [
  "a reader doesn't raise the clock",
  "a reader takes its snapshot before it raises the clock",
  "a reader ignores stamps that have ended",
  "a reader ignores what is visible but still in flight",
  "a reader doesn't wait",
  "a reader shows all that it has waited for",
  "a reader takes a new snapshot after its wait",
  "a reader takes an upper bound for the stamp",
  "the stamp ignores the bounds",
  "a member that has only read tells no clock",
  "a single writer draws no stamp",
  "bounds and stamps are drawn before deferred triggers",
  "COMMIT PREPARED doesn't raise the clock",
  "the resolver reads the clock before the decision",
  "the ceiling isn't waited for",
  "a new leader's clock begins at 0",
  "a new leader forgets what has ended",
  "a new leader forgets prepared transactions",
] as const;

export type StampBug = (typeof stampBugs)[number];
export type Steps<Result = void> = Generator<void, Result>;

/** Its leader has changed. */
export class Lost extends Error {}

/** low <= stamp <= high */
type Flight = { low: number; high: number };

const ceilingStep = 6;

/** What the quorum has. */
export class Durable {
  ceiling = 0;
  readonly prepared = new Set<number>();
  readonly committed = new Set<number>();
}

/** One life of a leader. */
export class Leader {
  readonly #durable: Durable;
  readonly #bug: StampBug | undefined;
  readonly #flights = new Map<number, Flight>();
  #clock: number;
  #ended: number;
  #ceiling: number;
  #leads = true;

  constructor(durable: Durable, bug: StampBug | undefined) {
    this.#durable = durable;
    this.#bug = bug;
    this.#ceiling = durable.ceiling;
    this.#clock = bug === "a new leader's clock begins at 0" ? 0 : durable.ceiling;
    this.#ended = bug === "a new leader forgets what has ended" ? 0 : durable.ceiling;
    for (const id of bug === "a new leader forgets prepared transactions" ? [] : durable.prepared) {
      this.#flights.set(id, { low: 0, high: Number.POSITIVE_INFINITY });
    }
  }

  get clock(): number {
    return this.#clock;
  }

  dies(): void {
    this.#leads = false;
  }

  *pause(): Steps {
    yield;
    if (!this.#leads) {
      throw new Lost();
    }
  }

  *#raise(least: number, step: number): Steps<number> {
    while (Math.max(this.#clock, least) + step > this.#ceiling) {
      const ceiling = Math.max(this.#clock, least) + step + ceilingStep;
      if (this.#bug !== "the ceiling isn't waited for") {
        yield* this.pause();
      }
      const durable = this.#bug === "the ceiling isn't waited for" ? this.#ceiling : ceiling;
      this.#durable.ceiling = Math.max(this.#durable.ceiling, durable);
      this.#ceiling = Math.max(this.#ceiling, ceiling);
    }
    this.#clock = Math.max(this.#clock, least) + step;
    return this.#clock;
  }

  /** `bound`: undefined for a participant. `triggers`: its last look at the rows. */
  *takeOff(id: number, bound: number | undefined, triggers: () => void): Steps<number> {
    yield* this.pause();
    triggers();
    const low = yield* this.#raise(this.#bug === "the stamp ignores the bounds" ? 0 : (bound ?? 0), 1);
    this.#flights.set(id, { low, high: bound === undefined ? Number.POSITIVE_INFINITY : low });
    yield* this.pause();
    if (this.#bug === "bounds and stamps are drawn before deferred triggers") {
      triggers();
    }
    (bound === undefined ? this.#durable.prepared : this.#durable.committed).add(id);
    return low;
  }

  *land(id: number): Steps {
    yield* this.pause();
    const flight = this.#flights.get(id);
    this.#flights.delete(id);
    if (flight !== undefined && this.#durable.committed.has(id)) {
      this.#ended = Math.max(this.#ended, flight.high);
    }
  }

  /** COMMIT PREPARED with the stamp or an upper bound. Without one: ROLLBACK PREPARED. */
  *finish(id: number, stamp?: { readonly value: number; readonly exact: boolean }): Steps {
    yield* this.pause();
    if (stamp !== undefined && this.#bug !== "COMMIT PREPARED doesn't raise the clock") {
      yield* this.#raise(stamp.value, 0);
    }
    const flight = this.#flights.get(id);
    if (stamp !== undefined && flight !== undefined) {
      flight.high = Math.min(flight.high, stamp.value);
      flight.low =
        stamp.exact || this.#bug === "a reader takes an upper bound for the stamp" ? stamp.value : flight.low;
    }
    yield* this.pause();
    if (this.#durable.prepared.delete(id) && stamp !== undefined) {
      this.#durable.committed.add(id);
    }
    yield* this.land(id);
  }

  /** The transactions that it shows. Undefined: it is late. */
  *snapshotAsOf(stamp: number): Steps<Set<number> | undefined> {
    const [bug, { committed }] = [this.#bug, this.#durable];
    yield* this.pause();
    const early = new Set(committed);
    yield* this.pause();
    yield* this.#raise(bug === "a reader doesn't raise the clock" ? 0 : stamp, 0);
    const awaited = [...this.#flights].filter(
      ([, { low }]) => low <= stamp && bug !== "a reader doesn't wait",
    );
    yield* this.pause();
    const shown =
      bug === "a reader takes its snapshot before it raises the clock" ? early : new Set(committed);
    yield* this.pause();
    const showsLater = [...this.#flights].some(([id, { high }]) => high > stamp && shown.has(id));
    if (
      (this.#ended > stamp && bug !== "a reader ignores stamps that have ended") ||
      (showsLater && bug !== "a reader ignores what is visible but still in flight")
    ) {
      return undefined;
    }
    for (const [id, flight] of awaited) {
      while (this.#flights.has(id) && !committed.has(id)) {
        yield* this.pause();
      }
      if (committed.has(id) && (flight.low <= stamp || bug === "a reader shows all that it has waited for")) {
        if (flight.high > stamp && flight.low <= stamp) {
          return undefined;
        }
        shown.add(id);
      }
    }
    return bug === "a reader takes a new snapshot after its wait" ? new Set(committed) : shown;
  }
}
