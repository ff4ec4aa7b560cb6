/** A few transactions and readers on a few shards, in an order that a seed chooses, while leaders and gateways die (S4). */
import { Random } from "@quorate/lab/random.ts";
import { Durable, Leader, Lost, type StampBug, type Steps } from "./stamps.ts";

type Shard = { readonly durable: Durable; leader: Leader };

/** `seen`: on each of its shards, the transactions that it may have read. */
type Transaction = { readonly writes: readonly Shard[]; readonly seen: Map<Shard, ReadonlySet<number>> };

type Actor = { readonly steps: Steps; readonly speed: number };

export type SnapshotResult = { readonly reads: number; readonly violations: readonly string[] };

const maxSteps = 1_000_000;

/** Undefined: the leader was lost meanwhile. */
function* unlessLost<Result>(steps: Steps<Result>): Steps<Result | undefined> {
  try {
    return yield* steps;
  } catch (error) {
    if (error instanceof Lost) {
      return undefined;
    }
    throw error;
  }
}

class SnapshotRun {
  readonly #bug: StampBug | undefined;
  readonly #random: Random;
  readonly #shards: readonly Shard[];
  readonly #transactions: Transaction[] = [];
  readonly #actors: Actor[] = [];
  readonly #reads: ReadonlyMap<Shard, ReadonlySet<number>>[] = [];

  constructor(bug: StampBug | undefined, seed: number) {
    this.#bug = bug;
    this.#random = Random.stream(seed, "snapshots");
    this.#shards = Array.from({ length: this.#random.whole(2, 3) }, () => {
      const durable = new Durable();
      return { durable, leader: new Leader(durable, bug) };
    });
  }

  run(): SnapshotResult {
    const [random, actors] = [this.#random, this.#actors];
    const kinds = [
      [random.whole(1, 5), () => this.#distributed()],
      [random.whole(0, 3), () => this.#local()],
      [random.whole(2, 5), () => this.#read()],
      [random.whole(0, 2), () => this.#changeLeader()],
    ] as const;
    for (const [count, make] of kinds) {
      for (let left = count; left > 0; left--) {
        this.#start(this.#later(make()));
      }
    }
    for (let steps = 0; actors.length > 0; steps++) {
      const actor = random.pick(actors);
      if (steps === maxSteps) {
        return { reads: 0, violations: ["somebody waits for ever"] };
      }
      if (random.chance(actor.speed) && actor.steps.next().done === true) {
        actors.splice(actors.indexOf(actor), 1);
      }
    }
    return { reads: this.#reads.length, violations: this.#reads.flatMap((read) => this.#violationsOf(read)) };
  }

  #start(steps: Steps): void {
    this.#actors.push({ steps, speed: this.#random.pick([1, 1, 0.5, 0.15]) });
  }

  *#later(steps: Steps): Steps {
    for (let left = this.#random.whole(0, 20); left > 0; left--) {
      yield;
    }
    yield* steps;
  }

  /** Each at its own speed. */
  *#inParallel<Result>(all: readonly Steps<Result>[]): Steps<(Result | undefined)[]> {
    const results: (Result | undefined)[] = [];
    let left = all.length;
    function* one(steps: Steps<Result>, at: number): Steps {
      results[at] = yield* unlessLost(steps);
      left--;
    }
    for (const [at, steps] of all.entries()) {
      this.#start(one(steps, at));
    }
    while (left > 0) {
      yield;
    }
    return results;
  }

  #someShards(): Shard[] {
    return this.#random.shuffle([...this.#shards]).slice(0, this.#random.whole(2, this.#shards.length));
  }

  *#changeLeader(): Steps {
    yield;
    const shard = this.#random.pick(this.#shards);
    shard.leader.dies();
    shard.leader = new Leader(shard.durable, this.#bug);
  }

  *#local(): Steps {
    yield;
    const shard = this.#random.pick(this.#shards);
    const seen = new Map([[shard, new Set(shard.durable.committed)]]);
    shard.durable.committed.add(this.#transactions.push({ writes: [shard], seen }) - 1);
  }

  *#distributed(): Steps {
    const [random, bug] = [this.#random, this.#bug];
    const [decider, ...others] = this.#someShards() as [Shard, ...Shard[]];
    const participants = others.filter(() => random.chance(0.75));
    const seen: Transaction["seen"] = new Map();
    const id = this.#transactions.push({ writes: [decider, ...participants], seen }) - 1;
    const look = (shard: Shard) => () => void seen.set(shard, new Set(shard.durable.committed));
    function* confirm(shard: Shard, leader: Leader): Steps<number> {
      yield* leader.pause();
      look(shard)();
      return bug === "a member that has only read tells no clock" ? 0 : leader.clock;
    }
    const { leader } = decider;
    const earlyClock = leader.clock;
    const bounds = yield* this.#inParallel(
      others.map((shard) =>
        participants.includes(shard)
          ? shard.leader.takeOff(id, undefined, look(shard))
          : confirm(shard, shard.leader),
      ),
    );
    const decides = !bounds.includes(undefined) && random.chance(0.9);
    if (decides && participants.length === 0 && bug === "a single writer draws no stamp") {
      decider.durable.committed.add(id);
      return;
    }
    const bound = Math.max(...bounds.map((each) => each ?? 0));
    const stamp = decides ? yield* unlessLost(leader.takeOff(id, bound, look(decider))) : undefined;
    const clock = () =>
      bug === "the resolver reads the clock before the decision" ? earlyClock : decider.leader.clock;
    function* finish(shard: Shard): Steps {
      // The gateway may have died. Then the resolver asks the decider.
      for (let exact = random.chance(0.7); shard.durable.prepared.has(id); exact = random.chance(0.3)) {
        const known = stamp === undefined ? undefined : { value: exact ? stamp : clock(), exact };
        yield* unlessLost(shard.leader.finish(id, known));
      }
    }
    yield* this.#inParallel([leader.land(id), ...participants.map(finish)]);
  }

  /** Its gateway's clock may be anywhere. */
  *#read(): Steps {
    const shards = this.#someShards();
    const stamp = Math.max(0, this.#random.pick(this.#shards).leader.clock + this.#random.whole(-2, 12));
    const shown = yield* this.#inParallel(shards.map((shard) => this.#ask(shard, stamp)));
    if (!shown.includes(undefined)) {
      this.#reads.push(new Map(shards.map((shard, at) => [shard, shown[at] as Set<number>])));
    }
  }

  /** The request takes its time, and goes to whoever leads then. */
  *#ask(shard: Shard, stamp: number): Steps<Set<number> | undefined> {
    for (let left = this.#random.pick([0, 0, 5, 30]); left > 0; left--) {
      yield;
    }
    return yield* shard.leader.snapshotAsOf(stamp);
  }

  #violationsOf(read: ReadonlyMap<Shard, ReadonlySet<number>>): string[] {
    return [...new Set([...read.values()].flatMap((shown) => [...shown]))].flatMap((id) => {
      const { writes, seen } = this.#transactions[id] as Transaction;
      const lacks = (shard: Shard, other: number) => read.get(shard)?.has(other) === false;
      return [
        writes.some((shard) => lacks(shard, id)) &&
          "S4: a snapshot shows a transaction on one shard, and not on another",
        [...seen].some(([shard, others]) => [...others].some((other) => lacks(shard, other))) &&
          "S4: a snapshot shows a transaction, but not one that this has seen",
      ].filter((violation) => violation !== false);
    });
  }
}

export const runSnapshots = (bug: StampBug | undefined, seed: number): SnapshotResult =>
  new SnapshotRun(bug, seed).run();
