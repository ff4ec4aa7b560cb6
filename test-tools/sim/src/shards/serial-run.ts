/**
 * A few transactions on a few shards, in an order that a seed chooses, with savepoints, snapshots that are shared late,
 * and lost leaders. The real decisions of lib/sharding commit them. SERIALIZABLE ones must have no cycle (S9), and every
 * shared snapshot must be consistent (S4).
 */
import { Random } from "@quorate/lab/random.ts";
import { beginCommit, type CommitEvent, type Order, stepCommit } from "@quorate/sharding";
import { Branch, Predicates, type SerialBug } from "./predicates.ts";

/** Each `yield` gives the chance that another transaction runs next. */
type Steps<Result = void> = Generator<number, Result>;
const [seldom, often, waiting] = [0.12, 0.45, 1];

/** "undone": a write that is rolled back to a savepoint. `catches`: after an error, the transaction goes on from one. */
type Statement = {
  readonly kind: "read" | "write" | "undone";
  readonly shard: number;
  readonly row: number;
  readonly catches: boolean;
  readonly after?: Cue | undefined;
};

const stages = ["begun", "read", "decided", "ended"] as const;

/** Something waits, for a limited time, until that transaction has reached this one of the `stages`. */
type Cue = { readonly transaction: number; readonly stage: number };

/** `finishesAfter`: its COMMIT PREPARED waits for that. */
type Program = { readonly statements: readonly Statement[]; readonly finishesAfter?: Cue | undefined };

type Shard = {
  readonly name: string;
  readonly predicates: Predicates;
  /** For each row, its writers in order. */
  readonly versions: Branch[][];
  readonly branches: Branch[];
  visible: number;
  /** The transactions that have a stamp here. */
  stamped: number;
  clock: number;
  /** The highest stamp that is visible. */
  ended: number;
  readingBranches: number;
};

type Transaction = Program & {
  readonly bit: number;
  readonly isReadOnly: boolean;
  readonly sharesAtOnce: boolean;
  readonly branches: Map<Shard, Branch>;
  readonly reads: { readonly versions: readonly Branch[]; readonly from: Branch | undefined }[];
  stage: number;
  isCommitted: boolean;
  bound: number;
  stamp: number;
};

export type SerialResult = {
  readonly violation: string | undefined;
  readonly transactions: number;
  readonly commits: number;
};

const names = ["A", "B", "C"];

/** "rA0" reads row 0 of shard A. "2:ended" before a statement, or at the end, is a cue that names a transaction. */
function programOf(text: string): Program {
  const statements: Statement[] = [];
  let cue: Cue | undefined;
  for (const word of text.split(" ")) {
    const [verb, shard = "", row] = word;
    if (shard === ":") {
      cue = { transaction: Number(verb), stage: stages.findIndex((each) => word.endsWith(each)) };
    } else {
      const kind = verb === "w" ? "write" : "read";
      statements.push({ kind, shard: names.indexOf(shard), row: Number(row), catches: false, after: cue });
      cue = undefined;
    }
  }
  return { statements, finishesAfter: cue };
}

/** Chance seldom finds these, so two thirds of the histories begin with one. */
const shapes: readonly (readonly Program[])[] = [
  ["rA0 wB0", "rB0 wA0"],
  ["wA0", "wB0", "rA0 rB0", "rB0 rA0"],
  ["rB0 2:ended rA1", "0:read rB1 0:ended wB0", "1:read wA1 wB1"],
  ["wA0 wB0", "rA0 wB1", "rB1 rB0"],
  ["rB0 3:read wB1", "0:read rA0 wB0 0:ended", "1:decided wA0 wB2", "2:ended rB2 1:ended rB1"],
  ["rB0 wB1", "wA0 wB0", "rA0 wB2", "rB2 rB1"],
  ["rA0 wB0", "wA0", "rA0 rB0"],
  ["rA0 2:read wA1", "0:read wA0", "1:decided rA0 1:ended rA1"],
  ["rA0 wA1", "rB0 wA0", "rA1 wB0"],
  ["rA0 wA1", "wA0 wB0", "rA1 rB0"],
].map((texts) => texts.map(programOf));

const maxWaits = 12;

class SerialRun {
  readonly #bug: SerialBug | undefined;
  readonly #random: Random;
  readonly #shards: readonly Shard[];
  readonly #transactions: readonly Transaction[];
  /** False: they are REPEATABLE READ, and only their snapshots are checked. */
  readonly #isSerializable: boolean;
  /** The proof of S9 doesn't rely on stamps, so some histories do without them. */
  readonly #usesStamps: boolean;
  #violation: string | undefined;

  constructor(bug: SerialBug | undefined, seed: number) {
    const random = new Random(Math.imul(seed, 0x9e3779b1));
    this.#bug = bug;
    this.#random = random;
    this.#isSerializable = random.chance(0.9);
    this.#usesStamps = !this.#isSerializable || random.chance(0.5);
    const shape = random.chance(2 / 3) ? random.pick(shapes) : [];
    this.#shards = names.slice(0, random.chance(0.25) ? 3 : 2).map((name) => ({
      name,
      predicates: new Predicates(bug),
      versions: [[], [], []],
      branches: [],
      visible: 0,
      stamped: 0,
      clock: 0,
      ended: 0,
      readingBranches: 0,
    }));
    const all = [...shape];
    const rows = random.whole(1, 3);
    for (let left = shape.length > 0 ? Number(random.chance(0.3)) : random.whole(3, 6); left > 0; left--) {
      all.push({ statements: this.#randomStatements(rows) });
    }
    this.#transactions = all.map(({ statements, finishesAfter }, at) => ({
      bit: 1 << at,
      statements,
      finishesAfter,
      stage: 0,
      isReadOnly: statements.every(({ kind }) => kind === "read") && random.chance(0.4),
      sharesAtOnce: random.chance(0.3),
      branches: new Map(),
      reads: [],
      isCommitted: false,
      bound: 0,
      stamp: 0,
    }));
  }

  #randomStatements(rows: number): Statement[] {
    const [random, count] = [this.#random, this.#shards.length];
    const [isWide, first] = [random.chance(0.55), random.below(count)];
    const statements: Statement[] = [];
    for (let at = 0, length = random.whole(isWide ? 2 : 1, 3); at < length; at++) {
      const kind = random.chance(0.55) ? "read" : random.chance(0.85) ? "write" : "undone";
      const shard = isWide ? (first + at) % count : first;
      statements.push({ kind, shard, row: random.below(rows), catches: random.chance(0.2) });
    }
    return statements;
  }

  run(): SerialResult {
    const random = this.#random;
    const running = this.#transactions.map((each) => this.#transact(each));
    const haste = random.pick([1, 0.5, 0.15]);
    let losses = random.chance(0.3) ? random.whole(1, 2) : 0;
    for (let at = random.below(running.length); running.length > 0;) {
      const { done, value } = (running[at] as Steps).next();
      if (done === true) {
        running.splice(at, 1);
      }
      if (done === true || value === waiting || random.chance(value * haste)) {
        at = random.below(running.length);
      }
      if (losses > 0 && random.chance(value === seldom ? 0.02 : 0.1)) {
        losses--;
        this.#changeLeader(random.pick(this.#shards));
      }
    }
    const hasCycle = this.#isSerializable && this.#hasCycle();
    return {
      violation: this.#violation ?? (hasCycle ? "S9: the committed transactions have a cycle" : undefined),
      transactions: this.#transactions.length,
      commits: this.#transactions.filter(({ isCommitted }) => isCommitted).length,
    };
  }

  #changeLeader(shard: Shard): void {
    for (const branch of shard.branches) {
      if (branch.state === "open") {
        this.#rollBack(shard, branch);
      }
    }
    shard.predicates.changeLeader();
  }

  #rollBack(shard: Shard, branch: Branch): void {
    if (branch.state === "open" || branch.state === "prepared") {
      branch.state = "gone";
      shard.predicates.rollBack(branch);
      for (const versions of shard.versions) {
        void (versions.at(-1) === branch && versions.pop());
      }
    }
  }

  /** How often a slow client or a slow message lets others go first. */
  #delay(chance: number, cue?: Cue): number {
    if (cue !== undefined) {
      return this.#random.chance(0.9) ? 2 * maxWaits : 0;
    }
    return this.#random.chance(chance) ? this.#random.whole(1, 5) : 0;
  }

  #waits(left: number, cue: Cue | undefined): boolean {
    return (
      left > 0 &&
      (cue === undefined || (this.#transactions[cue.transaction] as Transaction).stage < cue.stage)
    );
  }

  *#transact(transaction: Transaction): Steps {
    for (const statement of transaction.statements) {
      const shard = this.#shards[statement.shard] as Shard;
      for (let left = this.#delay(0.15, statement.after); this.#waits(left, statement.after); left--) {
        yield waiting;
      }
      const hasSnapshot = transaction.branches.has(shard) || (yield* this.#join(transaction, shard));
      yield seldom;
      const works = hasSnapshot && (yield* this.#execute(transaction, shard, statement));
      if (!works && !(hasSnapshot && statement.catches)) {
        for (const [each, branch] of transaction.branches) {
          this.#rollBack(each, branch);
        }
        transaction.stage = stages.indexOf("ended");
        return;
      }
      transaction.stage = stages.indexOf("read");
      yield seldom;
    }
    yield often;
    yield* this.#commit(transaction);
    transaction.stage = stages.indexOf("ended");
  }

  // --- snapshots

  #begin(transaction: Transaction, shard: Shard, isShared: boolean): Branch {
    const branch = new Branch(transaction.bit);
    branch.sees = shard.visible;
    branch.readersBefore = shard.readingBranches;
    for (const other of shard.branches) {
      branch.awaited |= other.state === "prepared" && !isShared ? other.bit : 0;
    }
    if (this.#isSerializable) {
      shard.predicates.register(branch, transaction.isReadOnly && !isShared);
    }
    shard.branches.push(branch);
    transaction.branches.set(shard, branch);
    return branch;
  }

  /** The orders "keep" and "open". A transaction that is late fails here, because its next attempt adds nothing. */
  *#join(transaction: Transaction, shard: Shard): Steps<boolean> {
    const keepers = [...transaction.branches.keys()];
    const isWide = transaction.statements.some((each) => this.#shards[each.shard] !== shard);
    if (keepers.length === 0 && !(isWide && transaction.sharesAtOnce)) {
      this.#begin(transaction, shard, false);
      return true;
    }
    const all = keepers.length > 0 ? [...keepers, shard] : [...this.#shards];
    const clock = Math.max(...all.map((each) => each.ended));
    const stamp = clock + this.#random.below(4);
    for (const each of this.#random.chance(0.5) ? all : all.reverse()) {
      const kept = transaction.branches.get(each);
      const branch = kept ?? this.#begin(transaction, each, true);
      if (this.#usesStamps && !(yield* this.#shareOn(each, branch, stamp, kept !== undefined))) {
        return false;
      }
      branch.isShared = true;
      branch.awaited = 0;
      yield seldom;
    }
    if (this.#usesStamps && all.every((each) => transaction.branches.get(each)?.state === "open")) {
      this.#checkSnapshot(transaction);
    }
    return true;
  }

  *#shareOn(shard: Shard, branch: Branch, stamp: number, keeps: boolean): Steps<boolean> {
    while (shard.branches.some(({ bit, state }) => branch.awaited & bit && state === "prepared")) {
      yield waiting;
    }
    branch.sees |= branch.awaited & shard.visible;
    shard.clock = Math.max(shard.clock, stamp);
    if (shard.ended > stamp) {
      return false;
    }
    let present = shard.visible;
    for (const other of shard.branches.filter(({ bound }) => bound > 0 && bound <= stamp)) {
      while (other.state === "open" || other.state === "prepared") {
        yield waiting;
      }
      present |= other.state === "visible" && other.stamp <= stamp ? other.bit : 0;
    }
    const lacks = present & ~branch.sees;
    if (!keeps) {
      branch.sees = present;
      return true;
    }
    const lacksCommit =
      lacks & shard.stamped && this.#bug !== "a kept snapshot may lack a distributed commit";
    const mayLackCause =
      lacks !== 0 &&
      shard.readingBranches !== branch.readersBefore &&
      this.#bug !== "a kept snapshot may lack what a reading branch has seen";
    return !lacksCommit && !mayLackCause;
  }

  #checkSnapshot({ branches }: Transaction): void {
    let shown = 0;
    for (const { sees } of branches.values()) {
      shown |= sees;
    }
    for (const other of this.#transactions) {
      for (const [shard, part] of shown & other.bit ? other.branches : []) {
        const needed = part.sees | (part.hasId ? part.bit : 0);
        if ((needed & ~(branches.get(shard)?.sees ?? needed)) !== 0) {
          this.#violation =
            "S4: a snapshot shows a transaction without all of its parts, or without what it has seen";
        }
      }
    }
  }

  // --- statements

  /** awaited.c */
  *#meet(branch: Branch, versions: readonly Branch[]): Steps<boolean> {
    const part = versions.find(({ bit }) => branch.awaited & ~branch.sees & bit);
    if (part === undefined || this.#bug === "rule 5: a reader passes a prepared row") {
      return true;
    }
    while (part.state === "prepared") {
      yield waiting;
    }
    const mayAdd =
      !this.#isSerializable || this.#bug === "rule 5: a reader adds a prepared part to its snapshot";
    branch.sees |= part.state === "visible" && mayAdd ? part.bit : 0;
    return part.state === "gone" || mayAdd;
  }

  *#execute(transaction: Transaction, shard: Shard, { kind, row }: Statement): Steps<boolean> {
    const branch = transaction.branches.get(shard) as Branch;
    const versions = shard.versions[row] as Branch[];
    if (branch.awaited !== 0 && !(yield* this.#meet(branch, versions))) {
      return false;
    }
    if (versions.at(-1) === branch) {
      return true;
    }
    for (let waits = 0; kind !== "read" && (versions.at(-1)?.state ?? "visible") !== "visible"; waits++) {
      if (waits === maxWaits) {
        return false; // it may be a deadlock
      }
      yield waiting;
    }
    const seen = versions.findLastIndex(({ bit }) => branch.sees & bit);
    const next = versions[seen + 1];
    if (branch.state !== "open" || (kind !== "read" && next !== undefined)) {
      return false;
    }
    if (kind !== "write") {
      if (!shard.predicates.read(branch, row, next)) {
        return false;
      }
      transaction.reads.push({ versions, from: seen < 0 ? undefined : versions[seen] });
    }
    branch.hasId ||= kind !== "read";
    const works = kind === "read" || shard.predicates.write(branch, row);
    void (works && kind === "write" && versions.push(branch));
    return works;
  }

  // --- commits

  *#commit(transaction: Transaction): Steps {
    const keepsReads =
      this.#isSerializable && this.#bug !== "rule 4: a branch that has only read isn't prepared";
    const states = [...transaction.branches].map(([{ name }, { hasId, lockedRows }]) => ({
      shard: name,
      hasId,
      hasRead: keepsReads && lockedRows !== 0,
    }));
    const [only] = states;
    if (only !== undefined && states.length === 1) {
      transaction.isCommitted =
        (yield* this.#carryOut(transaction, "commit", only.shard)).kind === "tag" || transaction.isCommitted;
      return;
    }
    for (let step = beginCommit(states, "A"); ;) {
      const pending: Steps<CommitEvent>[] = [];
      for (const effect of step.effects) {
        if (effect.kind === "tell") {
          transaction.isCommitted ||= effect.outcome === "committed";
          return;
        }
        pending.push(this.#carryOut(transaction, effect.order, effect.shard));
      }
      while (pending.length > 0) {
        const at = this.#random.below(pending.length);
        const result = (pending[at] as Steps<CommitEvent>).next();
        if (result.done === true) {
          pending.splice(at, 1);
          step = stepCommit(step.state, result.value);
        }
        yield result.done === true ? often : result.value;
      }
    }
  }

  *#carryOut(transaction: Transaction, order: Order, name: string): Steps<CommitEvent> {
    const shard = this.#shards[names.indexOf(name)] as Shard;
    const branch = transaction.branches.get(shard) as Branch;
    const done = { kind: "tag", tag: order, shard: name } as const;
    switch (order) {
      case "settle":
        return { kind: "settled", committed: branch.state === "visible", shard: name };
      case "rollback":
      case "rollback prepared":
        this.#rollBack(shard, branch);
        return done;
      case "commit prepared":
        for (
          let left = this.#delay(0.3, transaction.finishesAfter);
          this.#waits(left, transaction.finishesAfter);
          left--
        ) {
          yield waiting;
        }
        yield* this.#becomeVisible(transaction, shard, branch);
        return done;
      case "release":
        if (branch.state === "open" && shard.predicates.checkAsPostgres(branch)) {
          branch.state = "visible";
          shard.predicates.commit(branch);
        }
        this.#rollBack(shard, branch);
        return done;
      case "confirm":
      case "prepare":
      case "commit":
      case "decide":
        if (yield* this.#end(transaction, order, shard, branch)) {
          return done;
        }
        return { kind: this.#fail(shard, branch), shard: name };
      default:
        return order satisfies never;
    }
  }

  #fail(shard: Shard, branch: Branch): "lost" | "error" {
    const isLost = branch.state === "gone";
    this.#rollBack(shard, branch);
    return isLost ? "lost" : "error";
  }

  *#end(transaction: Transaction, order: Order, shard: Shard, branch: Branch): Steps<boolean> {
    const { predicates } = shard;
    const isOpen = () => branch.state === "open";
    const isDistributed = transaction.branches.size > 1;
    branch.hasId ||= order === "prepare" || order === "decide";
    if (!isOpen() || (this.#isSerializable && !predicates.check(branch, isDistributed))) {
      return false;
    }
    if (order === "confirm") {
      shard.readingBranches++;
    } else if (isDistributed) {
      shard.clock = branch.bound = Math.max(shard.clock, order === "prepare" ? 0 : transaction.bound) + 1;
      transaction.stamp = branch.bound;
    }
    transaction.bound = Math.max(transaction.bound, shard.clock);
    if (order === "confirm") {
      return true;
    }
    yield seldom;
    if (!isOpen() || !predicates.checkAsPostgres(branch)) {
      return false;
    }
    yield seldom;
    if (!isOpen()) {
      return false;
    }
    if (order === "prepare") {
      branch.state = "prepared";
      void (this.#random.chance(0.05) && this.#changeLeader(shard));
      for (let left = this.#delay(0.2); left > 0; left--) {
        yield waiting;
      }
    } else {
      transaction.stage = stages.indexOf("decided");
      transaction.isCommitted = true;
      yield* this.#becomeVisible(transaction, shard, branch);
    }
    return true;
  }

  /** PostgreSQL releases the predicate locks a moment after others can see the commit. */
  *#becomeVisible({ stamp }: Transaction, shard: Shard, branch: Branch): Steps {
    branch.state = "visible";
    branch.stamp = stamp;
    shard.visible |= branch.hasId ? branch.bit : 0;
    shard.stamped |= stamp > 0 ? branch.bit : 0;
    shard.ended = Math.max(shard.ended, stamp);
    shard.clock = Math.max(shard.clock, stamp);
    for (let left = this.#delay(0.1); left > 0; left--) {
      yield waiting;
    }
    yield seldom;
    shard.predicates.commit(branch);
  }

  #hasCycle(): boolean {
    const after = this.#transactions.map(() => 0);
    const precedes = (first: number, second: number): void => {
      const at = 31 - Math.clz32(first);
      after[at] = (after[at] as number) | (second & ~first);
    };
    for (const { versions: rows } of this.#shards) {
      for (const versions of rows) {
        for (let at = 1; at < versions.length; at++) {
          precedes((versions[at - 1] as Branch).bit, (versions[at] as Branch).bit);
        }
      }
    }
    let left = 0;
    for (const { bit, reads, isCommitted } of this.#transactions) {
      left |= isCommitted ? bit : 0;
      for (const { versions, from } of isCommitted ? reads : []) {
        void (from && precedes(from.bit, bit));
        precedes(bit, versions[from === undefined ? 0 : versions.indexOf(from) + 1]?.bit ?? 0);
      }
    }
    // Removes the transactions that have no successor, until none or a cycle is left.
    for (let before = -1; left !== before;) {
      before = left;
      for (const [at, successors] of after.entries()) {
        left &= successors & left ? left : ~(1 << at);
      }
    }
    return left !== 0;
  }
}

export const runSerial = (bug: SerialBug | undefined, seed: number): SerialResult =>
  new SerialRun(bug, seed).run();
