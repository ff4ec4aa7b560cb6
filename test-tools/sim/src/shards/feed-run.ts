/** A change feed and a table synchronization, while gateways die, leaders change, rows move, and shards come and go (F1 to F3). */
import { Random } from "@quorate/lab/random.ts";
import { BrokenFeed, type Lsn } from "@quorate/sharding/feed/index.ts";
import { apply, Connection, type Consumer, type Delivered, Violation } from "./feed-reader.ts";
import type { FeedBug } from "./feed-shard.ts";
import { type Feed, type Rows, type Steps, until, World } from "./feed-world.ts";

export type FeedResult = {
  readonly transactions: number;
  readonly restarts: number;
  readonly violation?: string;
};

const maxSteps = 300_000;
const textOf = (rows: Rows): string =>
  JSON.stringify([...rows].map(([name, each]) => [name, [...each].sort()]));

class FeedRun {
  readonly #world: World;
  readonly #actors: Steps<unknown>[] = [];
  readonly #counts = { transactions: 0, restarts: 0 };
  #writers = 0;
  #marks = 0;
  /** Kept by the feed alone. */
  #copy: Rows | undefined;
  #main: Connection | undefined;
  /** Kept by a second slot, and from `from` on by the feed. */
  #synced: { readonly rows: Rows; readonly from: Lsn } | undefined;
  /** The subscriber's apply worker waits for the other one. */
  #isCatchingUp = false;

  constructor(bug: FeedBug | undefined, seed: number) {
    this.#world = new World(bug, Random.stream(seed, "feed"));
  }

  run(): FeedResult {
    const world = this.#world;
    const { random } = world;
    const write = () => world.write();
    const others = [
      () => world.reshard(),
      () => world.truncate(),
      () => world.addShard(),
      () => world.removeShard(),
    ];
    for (const work of [write, write, write, () => world.mark(true), () => random.pick(others)()]) {
      this.#actors.push(
        this.#repeat(work, random.whole(0, work === write ? 20 : 8), random.pick([1, 5, 30])),
      );
    }
    this.#actors.push(this.#subscribe(), this.#synchronize(), this.#markWhenIdle());
    try {
      for (let steps = 0; steps < maxSteps; steps++) {
        const at = random.below(this.#actors.length);
        void (this.#actors[at]?.next().done === true && this.#actors.splice(at, 1));
        if (steps % 100 === 0 && this.#isWhole()) {
          return this.#counts;
        }
      }
      throw new Violation(
        `F2: for ever, the copy is ${this.#copy && textOf(this.#copy)} and not ${textOf(world.rows())}`,
      );
    } catch (error) {
      if (error instanceof Violation || error instanceof BrokenFeed) {
        return { ...this.#counts, violation: error.message };
      }
      throw error;
    }
  }

  #isWhole(): boolean {
    const copies = [this.#copy, this.#synced?.rows];
    return (
      this.#writers === 0 &&
      copies.every((each) => each !== undefined && textOf(each) === textOf(this.#world.rows()))
    );
  }

  *#rest(most: number): Steps {
    for (let left = this.#world.random.below(most); left > 0; left--) {
      yield;
    }
  }

  #repeat(work: () => Steps<unknown>, count: number, maxRest: number): Steps {
    this.#writers++;
    return function* (this: FeedRun): Steps {
      for (let left = count; left > 0; left--) {
        yield* this.#rest(maxRest);
        yield* work();
      }
      this.#writers--;
    }.call(this);
  }

  /** A gateway does so when WAL has piled up. */
  *#markWhenIdle(): Steps {
    for (;;) {
      yield* this.#rest(1_000);
      yield* this.#world.mark(false);
    }
  }

  *#create(name: string): Steps<{ feed: Feed; copy: Rows }> {
    for (let tries = 0; ; tries++) {
      const made = yield* this.#world.createFeed(`${name} ${tries}`);
      if (made !== undefined) {
        return made;
      }
    }
  }

  /** One step of a connection. Gives that, or the one at another gateway. */
  #read(connection: Connection, connect: () => Connection, consumes: boolean): Connection {
    const mayFail = this.#writers > 0;
    const mark = connection.step(mayFail, consumes);
    if (mark !== undefined && this.#marks < 2) {
      this.#marks++;
      this.#actors.push(this.#counted(mark));
    }
    const dies = mayFail && consumes && this.#world.random.chance(0.003);
    this.#counts.restarts += Number(dies);
    return dies ? connect() : connection;
  }

  *#counted(mark: Steps<unknown>): Steps {
    yield* mark;
    this.#marks--;
  }

  *#subscribe(): Steps {
    const { random } = this.#world;
    yield* this.#rest(40);
    const { feed, copy } = yield* this.#create("main");
    const commits = (transaction: Delivered): void => {
      this.#counts.transactions++;
      apply(copy, transaction);
      void (
        this.#synced !== undefined &&
        transaction.commit >= this.#synced.from &&
        apply(this.#synced.rows, transaction)
      );
    };
    const consumer: Consumer = { origin: 0n, commits };
    const connect = (): Connection => new Connection(this.#world, feed, consumer, false);
    const speed = random.pick([1, 4, 10]);
    this.#copy = copy;
    for (this.#main = connect(); ; yield) {
      for (let left = speed; left > 0; left--) {
        this.#main = this.#read(this.#main, connect, !this.#isCatchingUp);
      }
    }
  }

  /** As tablesync.c: it reads on to where the apply worker is, and that takes over where it has stopped. */
  *#synchronize(): Steps {
    yield* until(() => this.#main !== undefined);
    yield* this.#rest(100);
    const { feed, copy } = yield* this.#create("sync");
    const consumer: Consumer = { origin: feed.saved?.confirmed ?? 0n, commits: (each) => apply(copy, each) };
    yield* this.#rest(this.#world.random.pick([1, 100]));
    yield* until(() => this.#main?.position !== undefined);
    this.#isCatchingUp = true;
    const wanted = this.#main?.position as Lsn;
    const connect = (): Connection => new Connection(this.#world, feed, consumer, true);
    let connection = connect();
    for (let steps = 0; (connection.position ?? -1n) < wanted; steps++) {
      connection = this.#read(connection, connect, true);
      if (steps % 5 === 0) {
        yield;
      }
    }
    this.#synced = { rows: copy, from: connection.position as Lsn };
    this.#isCatchingUp = false;
    this.#world.feeds.delete(feed);
  }
}

export const runFeed = (bug: FeedBug | undefined, seed: number): FeedResult => new FeedRun(bug, seed).run();
