/** All that writes to the shards of a simulated feed. Each `yield` lets others run. */
import type { Random } from "@quorate/lab/random.ts";
import { firstCheckpoint, type Layout, positionOf, type Saved } from "@quorate/sharding/feed/index.ts";
import { type FeedBug, FeedShard, type TableName, type Transaction, tableNames } from "./feed-shard.ts";

export type Steps<Result = void> = Generator<void, Result>;
export type Rows = Map<TableName, Map<number, number>>;

/** A row of `quorate.feeds`. */
export type Feed = { readonly name: string; saved: Saved | undefined };

const [accounts, countries, shadow] = tableNames;
const keys = 6;

export function* until(holds: () => boolean): Steps {
  while (!holds()) {
    yield;
  }
}

export class World {
  readonly bug: FeedBug | undefined;
  readonly random: Random;
  /** Also those that were removed. */
  readonly all: FeedShard[];
  readonly feeds = new Set<Feed>();
  readonly #owners: FeedShard[];
  readonly #locked = new Set<string>();
  #members: FeedShard[];
  #sequence = 0;
  #value = 0;
  #base = 0n;
  #leftAt = 0;
  /** A transaction has committed on only some of its shards. */
  #halves = 0;
  #isExclusive = false;

  constructor(bug: FeedBug | undefined, random: Random) {
    this.bug = bug;
    this.random = random;
    this.all = Array.from({ length: random.whole(1, 3) }, (_, at) => this.#newShard(at + 1));
    this.#members = [...this.all];
    this.#owners = Array.from({ length: keys }, () => random.pick(this.all));
  }

  #newShard(number: number): FeedShard {
    return new FeedShard(number, BigInt(this.random.whole(1, 1_000)) * 8n);
  }

  get #home(): FeedShard {
    return this.all[0] as FeedShard;
  }

  /** What a query over all shards sees. */
  rows(): Rows {
    const of = (shards: readonly FeedShard[], table: TableName) =>
      new Map(shards.flatMap(({ rows }) => [...(rows.get(table) ?? [])]));
    return new Map([
      [accounts, of(this.#members, accounts)],
      [countries, of([this.#home], countries)],
    ]);
  }

  #next(rows: ReadonlyMap<number, number> | undefined, key: number) {
    const before = rows?.get(key) ?? null;
    return { key, before, after: before !== null && this.random.chance(0.2) ? null : ++this.#value };
  }

  *#commit(parts: ReadonlyMap<FeedShard, Transaction>, committed?: (shard: FeedShard) => void): Steps {
    this.#halves++;
    for (const [shard, transaction] of this.random.shuffle([...parts])) {
      yield;
      shard.commit(transaction);
      committed?.(shard);
    }
    this.#halves--;
  }

  /** One or two accounts, or a country. */
  *write(): Steps {
    const isCopied = this.random.chance(0.2);
    const chosen = this.random
      .shuffle([...this.#owners.keys()])
      .slice(0, isCopied ? 1 : this.random.whole(1, 2));
    const locks = chosen.map((key) => `${isCopied} ${key}`);
    yield* until(() => !this.#isExclusive && !locks.some((each) => this.#locked.has(each)));
    locks.forEach((each) => void this.#locked.add(each));
    const parts = new Map<FeedShard, Transaction>();
    for (const key of chosen) {
      const [shards, table] = isCopied
        ? [this.#members, countries]
        : [[this.#owners[key] as FeedShard], accounts];
      const row = this.#next(shards[0]?.rows.get(table), key);
      for (const shard of shards) {
        const transaction = parts.get(shard) ?? shard.begin();
        parts.set(shard, transaction);
        shard.write(transaction, table, row);
        void (this.random.chance(0.2) && shard.write(transaction, shadow, row));
        yield;
      }
    }
    yield* this.#commit(parts);
    locks.forEach((each) => void this.#locked.delete(each));
  }

  get #layout(): Layout {
    return { shards: this.#members.map(({ name }) => name), base: String(this.#base) };
  }

  /** `quorate.mark()`, with the lock. False: a later mark has come first. */
  #announce(shard: FeedShard, transaction: Transaction, number: number, isBarrier: boolean): boolean {
    if (number <= shard.newestMark) {
      return false;
    }
    const copies =
      this.bug === "marks don't list the copies of reference tables" ? [] : [shard.idOf(countries)];
    const more =
      shard !== this.#home
        ? { tables: { version: 1, copies, hasOwn: false } }
        : isBarrier
          ? {}
          : { layout: this.#layout };
    shard.announce(transaction, { number, isBarrier, ...more });
    return true;
  }

  *#markOn(shard: FeedShard, wanted?: number): Steps<{ number: number; layout: Layout } | undefined> {
    yield* until(() => shard.marking === undefined);
    const [transaction, number, layout] = [shard.begin(), wanted ?? ++this.#sequence, this.#layout];
    if (!this.#announce(shard, transaction, number, false)) {
      shard.abort(transaction);
      return undefined;
    }
    yield;
    shard.commit(transaction);
    shard.newestMark = number;
    return { number, layout };
  }

  /** `mayDie`: its gateway. Undefined: not all shards have it. */
  *mark(mayDie: boolean): Steps<{ number: number; layout: Layout } | undefined> {
    const drawn = yield* this.#markOn(this.#home);
    let isEverywhere = true;
    for (const shard of this.random.shuffle(
      this.all.filter(({ name }) => drawn?.layout.shards.indexOf(name, 1) !== -1),
    )) {
      yield;
      if (mayDie && this.random.chance(0.1)) {
        return undefined;
      }
      isEverywhere = (yield* this.#markOn(shard, drawn?.number)) !== undefined && isEverywhere;
    }
    return isEverywhere ? drawn : undefined;
  }

  /** Writers wait. A barrier's part lets those of its own shard go on, which `#commit` comes near enough to. */
  *#alone(work: () => Steps): Steps {
    yield* until(() => !this.#isExclusive);
    this.#isExclusive = true;
    yield* until(() => this.#locked.size === 0);
    yield* work();
    this.#isExclusive = false;
  }

  /** False: it was rolled back. */
  *#barrier(
    parts: ReadonlyMap<FeedShard, Transaction>,
    isMarked: boolean,
    committed?: () => void,
  ): Steps<boolean> {
    let number: number | undefined;
    for (const [shard, transaction] of isMarked ? parts : []) {
      yield* until(() => shard.marking === undefined);
      number ??= ++this.#sequence;
      this.#announce(shard, transaction, number, true);
      yield;
    }
    if (this.random.chance(0.15)) {
      parts.forEach((transaction, shard) => void shard.abort(transaction));
      return false;
    }
    yield* this.#commit(parts, (shard) => {
      shard.newestMark = number ?? shard.newestMark;
    });
    committed?.();
    return true;
  }

  #beginOnAll(): Map<FeedShard, Transaction> {
    return new Map(this.#members.map((shard) => [shard, shard.begin()]));
  }

  /** With rows before and after it. */
  *truncate(): Steps {
    yield* this.#alone(
      function* (this: World): Steps {
        const parts = this.#beginOnAll();
        const insert = (isEmpty: boolean): void => {
          for (const [key, shard] of [...this.#owners.entries()].filter(() => this.random.chance(0.3))) {
            shard.write(
              parts.get(shard) as Transaction,
              accounts,
              this.#next(isEmpty ? undefined : shard.rows.get(accounts), key),
            );
          }
        };
        insert(false);
        parts.forEach((transaction, shard) => void shard.write(transaction, accounts, undefined));
        insert(true);
        yield* this.#barrier(parts, this.bug !== "a TRUNCATE is no barrier");
      }.bind(this),
    );
  }

  /** Rows change their shard without a change in any log. */
  *#switchTo(shards: readonly FeedShard[]): Steps<boolean> {
    return yield* this.#barrier(this.#beginOnAll(), this.bug !== "a switch is no barrier", () => {
      for (const [key, from] of this.#owners.entries()) {
        const [to, value] = [this.random.pick(shards), from.rows.get(accounts)?.get(key)];
        from.rows.get(accounts)?.delete(key);
        void (value !== undefined && to.rows.get(accounts)?.set(key, value));
        this.#owners[key] = to;
      }
    });
  }

  *reshard(): Steps {
    yield* this.#alone(
      function* (this: World): Steps {
        yield* this.#switchTo(this.#members);
      }.bind(this),
    );
  }

  /** As lib/control/src/shards/feeds.ts. `work` changes the members, while home's lock is held. */
  *#changeMembers(work: (number: number) => Steps): Steps {
    const home = this.#home;
    yield* until(() => home.marking === undefined);
    const [transaction, number] = [home.begin(), ++this.#sequence];
    home.marking = transaction;
    yield* work(number);
    this.#announce(home, transaction, number, false);
    home.commit(transaction);
    home.newestMark = number;
  }

  *#enlist(number: number): Steps {
    const added = this.#newShard(this.all.length + 1);
    added.rows.set(countries, new Map(this.#home.rows.get(countries)));
    this.all.push(added);
    for (const { name } of this.feeds) {
      added.slots.set(name, added.end);
    }
    if (this.bug !== "a new shard gets no mark") {
      yield* this.#markOn(added, number);
    }
    this.#members = [...this.#members, added];
  }

  *addShard(): Steps {
    yield* this.#alone(() => this.#changeMembers((number) => this.#enlist(number)));
  }

  *#dismiss(leaving: FeedShard, number: number): Steps {
    yield* this.#markOn(leaving, number);
    this.#base += this.bug === "a removed shard leaves no base" ? 0n : leaving.end;
    this.#leftAt = number;
    this.#members = this.#members.filter((each) => each !== leaving);
  }

  *removeShard(): Steps {
    let leaving: FeedShard | undefined;
    yield* this.#alone(
      function* (this: World): Steps {
        const chosen = this.random.pick(this.#members);
        if (
          chosen !== this.#home &&
          (yield* this.#switchTo(this.#members.filter((each) => each !== chosen)))
        ) {
          yield* this.#changeMembers((number) => this.#dismiss(chosen, number));
          leaving = chosen;
        }
      }.bind(this),
    );
    if (leaving !== undefined) {
      const isEarly = this.bug === "a shard is removed before the feeds have passed it";
      yield* until(
        () => isEarly || [...this.feeds].every(({ saved }) => (saved?.checkpoint.mark ?? 0) >= this.#leftAt),
      );
      leaving.isRemoved = true;
    }
  }

  /** As gateway/src/feed/slots.ts. Undefined: a shard has come or gone meanwhile. */
  *createFeed(name: string): Steps<{ feed: Feed; copy: Rows } | undefined> {
    const feed: Feed = { name, saved: undefined };
    const shards = this.#members;
    for (const shard of shards) {
      const open = [...shard.running];
      yield* until(() => !open.some((each) => shard.running.has(each)));
      shard.slots.set(name, shard.end);
      this.feeds.add(feed);
      yield;
    }
    const take = () => ({
      copy: this.rows(),
      snapshots: shards.map((shard) => [shard.name, shard.snapshot] as const),
    });
    const early = this.bug === "the snapshot is taken before its first mark" ? take() : undefined;
    let first = yield* this.mark(false);
    while (first === undefined) {
      first = yield* this.mark(false);
    }
    yield;
    yield* until(() => this.#halves === 0);
    if (shards !== this.#members) {
      this.feeds.delete(feed);
      return undefined;
    }
    const { copy, snapshots } = early ?? take();
    yield;
    let last = yield* this.mark(false);
    while (last === undefined) {
      last = yield* this.mark(false);
    }
    const slots = new Map(shards.map((shard) => [shard.name, shard.slots.get(name) as bigint]));
    const hides = this.bug !== "the stream repeats what the first copy has";
    const checkpoint = firstCheckpoint(first.layout, slots, {
      first: first.number,
      until: last.number,
      snapshots: hides ? snapshots : [],
    });
    feed.saved = { confirmed: positionOf(checkpoint.base, checkpoint.cursors), checkpoint };
    return { feed, copy };
  }
}
