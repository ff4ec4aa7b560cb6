/**
 * Shards that write their logs, for cut-run.ts: distributed commits, ids from home's sequence, unique values with probes
 * and marks, reshards, shards that come and go, changes of leaders, wrong clocks, and common restore points.
 * A log has only what its quorum has.
 */
import type { Random } from "@quorate/lab/random.ts";
import { nameOf } from "@quorate/sharding";
import type { LogRecord, ShardAtPoint } from "@quorate/sharding/cut.ts";

/** What a branch changes. `owners`: the shards that have rows from now on. */
export type Change = {
  readonly transaction: string;
  readonly adds?: readonly string[];
  readonly deletes?: readonly string[];
  readonly id?: bigint;
  readonly owners?: readonly string[];
};

type WithoutPlace<Each> = Each extends unknown ? Omit<Each, "lsn" | "micros"> : never;

/** `tick`: the true time. `rollsBack`: the name of a prepared branch. */
export type Entry = {
  readonly record: LogRecord;
  readonly tick: number;
  readonly change?: Change;
  readonly rollsBack?: string;
};

export type Point = {
  readonly begunTick: number;
  readonly tick: number;
  readonly shards: Record<string, ShardAtPoint & { readonly aheadMs: number }>;
  readonly decided: readonly string[];
};

/** The guards outside of lib/sharding/src/cut.ts. */
export type Habits = {
  readonly pointHoldsProbes: boolean;
  readonly homeIsLast: boolean;
  /** Else only a transaction that commits writes what its probe has relied on. */
  readonly needAtOnce: boolean;
};

type Steps = Generator<undefined, void>;
type Branch = { readonly shard: Shard; readonly change: Omit<Change, "transaction"> };

/** A tick is a millisecond. */
const recordBytes = 8n;
const sequenceLogs = 4n;
const values = ["a", "b", "c"];

export class Shard {
  readonly name: string;
  readonly identifier: string;
  readonly log: Entry[] = [];
  aheadMs = 0;
  term = 1;
  /** The committed unique values, and those that an open transaction writes or deletes. */
  readonly rows = new Set<string>();
  readonly open = new Map<string, number>();
  readonly prepared = new Map<string, { isDecided: boolean }>();
  block: bigint[] = [];
  /** The values that other shards may have. Undefined: unknown. */
  mark: Set<string> | undefined;
  isLocked = false;

  constructor(number: number) {
    this.name = `s${number}`;
    this.identifier = String(number);
  }

  get lsn(): bigint {
    return BigInt(this.log.length) * recordBytes;
  }
}

export class World {
  readonly shards = [1, 2, 3, 4].map((number) => new Shard(number));
  readonly points: Point[] = [];
  /** Of each transaction that has committed: where it has a branch. */
  readonly writers = new Map<string, readonly string[]>();
  readonly #random: Random;
  readonly #habits: Habits;
  readonly #maxSkewMs: number;
  readonly #home = this.shards[0] as Shard;
  #members = this.shards.slice(0, 3);
  #owners = this.#members;
  #tick = 0;
  #count = 0;
  #openCount = 0;
  #isClosed = false;
  #drawn = 0n;
  #logged = 0n;

  constructor(random: Random, habits: Habits, maxSkewMs: number) {
    this.#random = random;
    this.#habits = habits;
    this.#maxSkewMs = maxSkewMs;
    for (const shard of this.shards) {
      this.#setClock(shard);
    }
  }

  run(ticks: number): void {
    const random = this.#random;
    const running = [this.#makePoints(), this.#operate(), ...[1, 2, 3, 4].map(() => this.#client())];
    for (; this.#tick < ticks; this.#tick++) {
      random.pick(running).next();
      if (random.chance(0.01)) {
        this.#failOver(random.pick(this.shards));
      }
    }
  }

  #setClock(shard: Shard): void {
    shard.aheadMs = this.#random.whole(-this.#maxSkewMs, this.#maxSkewMs);
  }

  #failOver(shard: Shard): void {
    shard.term++;
    shard.block = [];
    shard.mark = undefined;
    this.#drawn = shard === this.#home ? this.#logged : this.#drawn;
    this.#setClock(shard);
  }

  #write(shard: Shard, what: WithoutPlace<LogRecord>, more: Omit<Entry, "record" | "tick"> = {}): void {
    const place = { lsn: shard.lsn, micros: BigInt(this.#tick + shard.aheadMs) * 1_000n };
    shard.log.push({ record: { ...what, ...place }, tick: this.#tick, ...more });
  }

  *#wait(isOver: () => boolean): Steps {
    while (!isOver()) {
      yield;
    }
  }

  *#pause(most: number): Steps {
    for (let left = this.#random.whole(1, most); left > 0; left--) {
      yield;
    }
  }

  #nextValue(): bigint {
    if (this.#drawn === this.#logged) {
      this.#logged += sequenceLogs;
      this.#write(this.#home, { kind: "sequence", file: "ids", value: this.#logged });
    }
    return ++this.#drawn;
  }

  /** From a block, or by a client's nextval(). */
  #draw(shard: Shard): bigint {
    if (shard === this.#home || this.#random.chance(0.3)) {
      return this.#nextValue();
    }
    if (shard.block.length === 0) {
      shard.block = [this.#nextValue(), this.#nextValue()];
    }
    return shard.block.shift() as bigint;
  }

  #apply(shard: Shard, { adds = [], deletes = [] }: Branch["change"]): void {
    for (const value of deletes) {
      shard.rows.delete(value);
    }
    for (const value of adds) {
      shard.rows.add(value);
    }
  }

  /** The first branch decides, but for home's. `isAlive`: no leader has changed under it. */
  *#commit(given: readonly Branch[], isAlive: () => boolean): Generator<undefined, boolean> {
    const [decider, ...others] = given.toSorted(
      (one, other) => Number(other.shard === this.#home) - Number(one.shard === this.#home),
    ) as [Branch, ...Branch[]];
    const id = (this.#count++).toString(16).padStart(32, "0");
    const state = { isDecided: false };
    const prepared: (Branch & { readonly name: string })[] = [];
    for (const branch of others) {
      yield;
      const { shard, change } = branch;
      const name = nameOf({
        id,
        begunMs: 1,
        decider: decider.shard.identifier,
        participant: shard.identifier,
      });
      this.#write(shard, { kind: "prepare", name }, { change: { ...change, transaction: id } });
      shard.prepared.set(name, state);
      prepared.push({ ...branch, name });
    }
    yield;
    yield* this.#wait(() => others.length === 0 || !decider.shard.isLocked);
    if (isAlive() && this.#random.chance(0.9)) {
      // A person's COMMIT PREPARED looks like this.
      const isByHand = others.length > 0 && decider.shard !== this.#home && this.#random.chance(0.04);
      const change = { ...decider.change, transaction: id };
      const what =
        others.length > 0 && !isByHand ? ({ kind: "decide", id } as const) : ({ kind: "end" } as const);
      this.#write(decider.shard, what, { change });
      this.#apply(decider.shard, change);
      this.writers.set(
        id,
        given.map(({ shard }) => shard.name),
      );
      state.isDecided = true;
    }
    for (const { shard, name, change } of prepared) {
      yield* this.#pause(this.#random.chance(0.1) ? 12 : 1);
      if (state.isDecided) {
        this.#write(shard, { kind: "commit prepared", name });
        this.#apply(shard, change);
      } else {
        this.#write(shard, { kind: "end" }, { rollsBack: name });
      }
      shard.prepared.delete(name);
    }
    return state.isDecided;
  }

  /** Gives what the answers rely on, or undefined if the value isn't free. It completes an unknown mark. */
  *#probe(asker: Shard, value: string): Generator<undefined, WithoutPlace<LogRecord>[] | undefined> {
    const needs: WithoutPlace<LogRecord>[] = [];
    const { term } = asker;
    const bounds: string[] = [];
    const isUnknown = asker.mark === undefined;
    for (const other of this.#owners.filter((each) => each !== asker)) {
      yield;
      yield* this.#wait(() => !this.#habits.pointHoldsProbes || !other.isLocked);
      other.mark?.add(value);
      if (other.rows.has(value) || other.open.get(value)) {
        return undefined;
      }
      bounds.push(...other.rows);
      needs.push({ kind: "need", identifier: other.identifier, until: other.lsn });
    }
    if (asker.term !== term) {
      return undefined;
    }
    for (const need of this.#habits.needAtOnce ? needs : []) {
      this.#write(asker, need);
    }
    // The real mark also gets what is written meanwhile. This one looks at the others once more instead.
    const others = this.shards.filter((each) => each !== asker);
    const written = others.flatMap(({ rows, open }) => [...rows, ...values.filter((each) => open.get(each))]);
    const deleted = others.flatMap(({ log }, at) =>
      log
        .filter(({ record }) => !needs.some((need) => covers(need, others[at] as Shard, record)))
        .flatMap(({ change }) => change?.deletes ?? []),
    );
    asker.mark ??= isUnknown ? new Set([...bounds, ...written, ...deleted]) : undefined;
    return needs;
  }

  /** Deletes a unique value, or writes it. Most count as drawn, so a mark may spare the probe. */
  *#changeValue(shard: Shard, more: readonly Branch[], isAlive: () => boolean): Steps {
    const value = this.#random.pick(values);
    if (shard.open.get(value)) {
      return;
    }
    shard.open.set(value, 1);
    const deletes = shard.rows.has(value);
    const isSpared = this.#random.chance(0.8) && shard.mark?.has(value) === false;
    for (const other of isSpared ? this.shards : []) {
      other.mark?.add(value); // nobody else draws it
    }
    const needs = deletes || isSpared ? [] : yield* this.#probe(shard, value);
    if (needs !== undefined && this.#random.chance(0.7)) {
      for (const need of this.#habits.needAtOnce ? [] : needs) {
        this.#write(shard, need);
      }
      yield* this.#commit(
        [{ shard, change: deletes ? { deletes: [value] } : { adds: [value] } }, ...more],
        isAlive,
      );
    }
    shard.open.delete(value);
  }

  *#client(): Steps {
    const random = this.#random;
    for (;;) {
      yield;
      yield* this.#wait(() => !this.#isClosed);
      this.#openCount++;
      const shards = random.shuffle(this.#owners).slice(0, random.pick([1, 1, 2, 3]));
      const terms = shards.map(({ term }) => term).join();
      const isAlive = (): boolean => shards.map(({ term }) => term).join() === terms;
      const branches = shards.map((shard) => ({ shard, change: { id: this.#draw(shard) } }));
      // One that only locks rows of a reference table may decide, too.
      const idle = this.#members.filter((each) => !this.#owners.includes(each) && random.chance(0.3));
      const lockers = idle.map((shard) => ({ shard, change: {} }));
      yield* random.chance(0.6)
        ? this.#changeValue(shards[0] as Shard, random.chance(0.2) ? branches.slice(1) : [], isAlive)
        : this.#commit([...lockers, ...branches], isAlive);
      if (random.chance(0.3)) {
        // A mark has been evicted. The next drawn id is probed, in a transaction that fails.
        (shards[0] as Shard).mark = undefined;
        yield* this.#probe(shards[0] as Shard, "drawn");
      }
      this.#openCount--;
    }
  }

  /** Adds and removes shards, and moves all rows of one to another. Home stays an owner. */
  *#operate(): Steps {
    const random = this.#random;
    const waiting = this.shards.filter((each) => !this.#members.includes(each));
    for (;;) {
      yield* this.#pause(30);
      this.#isClosed = true;
      yield* this.#wait(() => this.#openCount === 0);
      const [empty] = this.#members.filter((each) => !this.#owners.includes(each));
      const [from, to] = [random.pick(this.#owners), empty ?? this.#home];
      const removes = empty !== undefined && random.chance(0.5);
      if (removes || (empty === undefined && waiting.length > 0 && random.chance(0.5))) {
        const branches = this.#members.map((shard) => ({ shard, change: {} }));
        if (yield* this.#commit(branches, () => true)) {
          const members = this.#members.filter((each) => each !== empty);
          this.#members = removes ? members : [...members, ...waiting.splice(0, 1)];
        }
      } else if (from !== this.#home) {
        const owners = [...new Set([...this.#owners.filter((each) => each !== from), to])];
        const moved = [...from.rows];
        const branches = this.#members.map((shard) => ({
          shard,
          change: {
            owners: owners.map(({ name }) => name),
            deletes: shard === from ? moved : [],
            adds: shard === to ? moved : [],
          },
        }));
        if (yield* this.#commit(branches, () => true)) {
          this.#owners = owners;
          for (const shard of this.shards) {
            shard.mark = undefined;
          }
        }
      }
      this.#isClosed = false;
    }
  }

  /** As lib/backup/src/common-point.ts. */
  *#makePoints(): Steps {
    for (;;) {
      const [members, begunTick] = [this.#members, this.#tick];
      for (const shard of members) {
        shard.isLocked = true;
        yield;
      }
      const decided = members.flatMap(({ prepared }) =>
        [...prepared].filter(([, { isDecided }]) => isDecided).map(([name]) => name),
      );
      const owners = this.#ownersAtHome();
      const shards: Point["shards"] = {};
      for (const shard of this.#habits.homeIsLast ? members.toReversed() : members) {
        yield* this.#pause(4);
        const aheadMs = Math.trunc(shard.aheadMs * this.#random.between(0.8, 1)); // it is measured roughly
        const isEmpty = !owners.includes(shard.name);
        shards[shard.name] = { identifier: shard.identifier, lsn: shard.lsn, isEmpty, aheadMs };
      }
      if (members === this.#members) {
        this.points.push({ begunTick, tick: this.#tick, shards, decided });
      }
      for (const shard of members) {
        shard.isLocked = false;
      }
      yield* this.#pause(70);
    }
  }

  #ownersAtHome(): readonly string[] {
    return this.#home.log.findLast(({ change }) => change?.owners)?.change?.owners ?? firstOwners;
  }
}

export const firstOwners: readonly string[] = ["s1", "s2", "s3"];

const covers = (need: WithoutPlace<LogRecord>, shard: Shard, { lsn }: LogRecord): boolean =>
  need.kind === "need" && need.identifier === shard.identifier && lsn < need.until;
