/**
 * A model of a reshard that carries rows (docs/internals/decisions.md#0062-few-rows-are-carried). Two shards keep a tenant each, and a
 * third tenant goes back and forth between them. Writers, readers, a feed, restores and changes of leaders come in an order
 * that a seed chooses. Streams and the distributed commit have models of their own, so here they are simple.
 */
import { Random } from "@quorate/lab/random.ts";
import type { CarryBug } from "./carry-bugs.ts";

type At = 0 | 1;
/** `email` is unique over all shards. */
type Row = { readonly id: number; readonly tenant: number; readonly email: number };
type Rows = readonly Row[];
/** `owner`: of the tenant that moves, in this shard's map. `since`: the turn of its last switch. */
type Stored = { readonly table: Rows; readonly shadow: Rows; readonly owner: At; readonly since: number };
type Shard = { stored: Stored; prepared?: Stored | undefined };
type Change = { readonly id: number; readonly tenant: number; readonly row: Row | undefined };
type Steps = Generator<void, void>;

export type CarryResult = {
  readonly carried: number;
  readonly exchanged: number;
  readonly violation?: string;
};

const both = [0, 1] as const;
const movingTenant = 2;
const rowsInPause = 3;
const moves = ({ tenant }: { readonly tenant: number }): boolean => tenant === movingTenant;
const shardOf = (tenant: number, owner: At): At => (tenant === movingTenant ? owner : (tenant as At));
const otherOf = (at: At): At => (at === 0 ? 1 : 0);
const textOf = (rows: Rows): string => String(rows.map(({ id, email }) => `${id}:${email}`).sort());
const applied = (rows: Rows, { id, row }: Change): Rows => [
  ...rows.filter((each) => each.id !== id),
  ...(row ? [row] : []),
];

class Violation extends Error {}

function check(holds: boolean, what: string): void {
  if (!holds) {
    throw new Violation(what);
  }
}

class CarryRun {
  readonly counts = { carried: 0, exchanged: 0 };
  readonly #bug: CarryBug | undefined;
  readonly #random: Random;
  readonly #shards: readonly [Shard, Shard];
  /** What clients were told. */
  #truth: Rows = [];
  #feed: Rows = [];
  #backlog: Change[] = [];
  /** The workflow's durable state. `hasStaying`: the shadows have the rows that stay, too. */
  readonly #record = { turn: 0, isCarried: true, isCompared: false, hasStaying: false };
  /** Only the checks know whether the last comparison has covered the rows that stay. */
  #comparedStaying = false;
  /** The switch's open transaction. */
  #open: { isFenced: boolean; readonly deleted: Rows } | undefined;
  #runners: Steps[] = [];
  #snapshot: { readonly stored: readonly Stored[]; readonly truth: Rows } | undefined;

  constructor(bug: CarryBug | undefined, seed: number) {
    const stored = { table: [], shadow: [], owner: 0, since: 0 } as const;
    this.#bug = bug;
    this.#random = new Random(seed);
    this.#shards = [{ stored }, { stored }];
  }

  get #owner(): At {
    return this.#shards[0].stored.owner;
  }

  get #isLocked(): boolean {
    return this.#open?.isFenced === true || this.#shards[1].prepared !== undefined;
  }

  get #leavesRows(): boolean {
    return (
      this.#bug === "rows that have left are deleted later" ||
      this.#bug === "queries hide the rows that have left"
    );
  }

  #store(at: At, change: (stored: Stored) => Partial<Stored>): void {
    const shard = this.#shards[at];
    shard.stored = { ...shard.stored, ...change(shard.stored) };
  }

  step(): void {
    const random = this.#random;
    if (random.chance(0.04)) {
      this.#changeLeader();
    }
    const run = (): void => {
      const runner = this.#runners.length === 0 ? this.#beginTurn() : random.pick(this.#runners);
      if (runner.next().done === true) {
        this.#runners = this.#runners.filter((each) => each !== runner);
      }
    };
    random.pick([
      run,
      run,
      () => this.#write(),
      () => this.#follow(1),
      () => this.#read(),
      () => this.#restore(),
    ])();
    if (this.#leavesRows && !this.#isLocked && random.chance(0.1)) {
      this.#store(otherOf(this.#owner), ({ table }) => ({ table: table.filter((row) => !moves(row)) }));
    }
    check(textOf(this.#feed) === textOf(this.#truth), "the feed differs from what clients have written");
  }

  #write(): void {
    const [id, email] = [this.#random.below(12), this.#random.below(14)];
    const tenant = id % 3;
    const change = { id, tenant, row: this.#random.chance(0.3) ? undefined : { id, tenant, email } };
    const clashes = (row: Row): boolean => row.id !== id && row.email === change.row?.email;
    if (this.#isLocked || this.#truth.some(clashes)) {
      return;
    }
    const at = shardOf(tenant, this.#owner);
    check(
      this.#open?.deleted.some((row) => row.id === id) !== true,
      "a writer waits for the switch, which waits for that writer",
    );
    // An index knows no filter.
    check(!this.#shards[at].stored.table.some(clashes), "a unique value is refused, although no row has it");
    this.#store(at, ({ table }) => ({ table: applied(table, change) }));
    this.#truth = applied(this.#truth, change);
    this.#feed = applied(this.#feed, change);
    this.#backlog.push(change);
  }

  #follow(count = Number.POSITIVE_INFINITY): void {
    for (const change of this.#backlog.splice(0, count)) {
      if (moves(change) || this.#record.hasStaying) {
        this.#store(shardOf(change.tenant, otherOf(this.#owner)), ({ shadow }) => ({
          shadow: applied(shadow, change),
        }));
      }
    }
  }

  #checkTables(who: string, stored: readonly Stored[]): void {
    const rows = stored.flatMap(({ table, owner }, at) => {
      const own = table.filter(({ tenant }) => shardOf(tenant, owner) === at);
      check(
        own.length === table.length || this.#bug === "queries hide the rows that have left",
        `${who} finds a row on the wrong shard`,
      );
      return own;
    });
    check(new Set(rows.map(({ id }) => id)).size === rows.length, `${who} finds a row twice`);
    check(textOf(rows) === textOf(this.#truth), `${who} misses a write`);
  }

  /** A snapshot has the rows of its own time, but the present map routes its statements. */
  #read(): void {
    if (this.#isLocked) {
      return;
    }
    const stored = this.#shards.map((shard) => shard.stored);
    this.#checkTables("a reader", stored);
    const { stored: then, truth } = this.#snapshot ?? { stored, truth: this.#truth };
    const { table, since } = then[this.#owner] as Stored;
    if (
      since === stored[this.#owner]?.since ||
      this.#bug === "a snapshot from before the switch is accepted"
    ) {
      check(textOf(table.filter(moves)) === textOf(truth.filter(moves)), "a snapshot lacks rows of its time");
    }
    this.#snapshot = this.#random.chance(0.5) ? this.#snapshot : { stored, truth: this.#truth };
  }

  #resolved({ stored, prepared }: Shard): Stored {
    return prepared?.since === this.#shards[0].stored.since ? prepared : stored;
  }

  /** The copy has no workflow that could finish anything later. */
  #restore(): void {
    const resolves = this.#bug !== "a restore doesn't finish a decided switch";
    this.#checkTables(
      "a restore",
      this.#shards.map((shard) => (resolves ? this.#resolved(shard) : shard.stored)),
    );
  }

  /** The process of the earlier turn may live on. */
  #changeLeader(): void {
    if (this.#bug === "a new leader forgets a prepared switch") {
      this.#shards[1].prepared = undefined;
    }
    this.#runners = this.#runners.filter(() => this.#random.chance(0.5));
    this.#beginTurn();
  }

  #beginTurn(): Steps {
    const [, other] = this.#shards;
    other.stored = this.#resolved(other);
    other.prepared = undefined;
    this.#open = undefined;
    const runner = this.#turn(++this.#record.turn);
    this.#runners.push(runner);
    return runner;
  }

  *#turn(turn: number): Steps {
    const isTooLarge = this.#shards[otherOf(this.#owner)].stored.shadow.length > rowsInPause;
    if (this.#record.isCarried && isTooLarge) {
      yield* this.#shrinkList(turn);
    }
    // A later turn ends this one's sessions, and refuses its writes.
    for (const steps = this.#copyAndSwitch(turn); turn === this.#record.turn && steps.next().done !== true;) {
      yield;
    }
  }

  *#shrinkList(turn: number): Steps {
    const record = this.#record;
    const forget = (): void => {
      record.isCompared &&= turn !== record.turn;
    };
    const shrink = (): void => {
      record.isCarried &&= turn !== record.turn && this.#bug !== "an earlier turn can shrink the list";
    };
    for (const write of this.#bug === "the list shrinks before the comparison is forgotten"
      ? [shrink, forget]
      : [forget, shrink]) {
      write();
      yield;
    }
  }

  *#copyAndSwitch(turn: number): Steps {
    const record = this.#record;
    if (!record.isCarried && !record.hasStaying) {
      this.#follow();
      for (const at of both) {
        this.#store(at, ({ table, shadow }) => ({
          shadow: [...shadow, ...table.filter((row) => !moves(row))],
        }));
      }
      record.hasStaying = true;
      yield;
    }
    if (!record.isCompared) {
      this.#follow();
      const wanted = this.#truth.filter((row) => moves(row) || record.hasStaying);
      check(
        textOf(this.#shards.flatMap(({ stored }) => stored.shadow)) === textOf(wanted),
        "a shadow differs",
      );
      record.isCompared = true;
      this.#comparedStaying = record.hasStaying;
      yield;
    }
    yield* this.#switch(turn);
  }

  *#switch(turn: number): Steps {
    const [bug, from, to] = [this.#bug, this.#owner, otherOf(this.#owner)];
    const early = this.#shards[to].stored.shadow;
    const open = { isFenced: false, deleted: bug === "the switch deletes before the pause" ? early : [] };
    this.#open = open;
    yield;
    open.isFenced = true;
    yield;
    this.#follow();
    const carries = this.#record.isCarried;
    const found =
      bug === "rows are looked for before the streams have ended" ? early : this.#shards[to].stored.shadow;
    const leaving = this.#shards[from].stored.table.filter(
      (row) => moves(row) && found.some(({ id }) => id === row.id),
    );
    const isTooLong = carries && leaving.length > rowsInPause;
    if (isTooLong && bug !== "the limit of the pause doesn't end the carrying") {
      this.#open = undefined;
      return;
    }
    check(!isTooLong, "the pause is too long");
    check(this.#record.isCarried || this.#comparedStaying, "uncompared rows begin to serve");
    const [atHome, atOther] = both.map((at) => {
      const { table, shadow } = this.#shards[at].stored;
      return {
        ...(carries ? this.#carried(at, at === from ? leaving : []) : { table: shadow, shadow: table }),
        owner: to,
        since: turn,
      };
    }) as [Stored, Stored];
    if (carries && bug === "rows leave in a transaction of their own") {
      this.#store(from, () => this.#carried(from, leaving));
    }
    yield;
    this.#shards[1].prepared = atOther;
    yield;
    this.#shards[0].stored = atHome;
    this.counts[carries ? "carried" : "exchanged"]++;
    // A feed gives home's part first, so on the way to home the deletes come last.
    if (carries && bug === "decoding sees the carried rows" && to === 0) {
      this.#feed = this.#feed.filter((row) => !leaving.includes(row));
    }
    yield;
    Object.assign(this.#shards[1], { stored: atOther, prepared: undefined });
    this.#open = undefined;
  }

  #carried(at: At, leaving: Rows): Pick<Stored, "table" | "shadow"> {
    const { table, shadow } = this.#shards[at].stored;
    // The rejected designs at least remove what is left of a tenant before it returns.
    const stays = (row: Row): boolean =>
      this.#leavesRows ? at === this.#owner || !moves(row) : !leaving.includes(row);
    return {
      table: [...table.filter(stays), ...shadow],
      shadow: this.#bug === "rows that leave aren't kept in the shadow" ? [] : leaving,
    };
  }
}

export function runCarry(bug: CarryBug | undefined, seed: number): CarryResult {
  const run = new CarryRun(bug, seed);
  try {
    for (let steps = 0; steps < 400; steps++) {
      run.step();
    }
    return run.counts;
  } catch (error) {
    if (error instanceof Violation) {
      return { ...run.counts, violation: error.message };
    }
    throw error;
  }
}
