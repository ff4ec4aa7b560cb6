/** A few writers of one unique index on a few shards, in an order that a seed chooses, while leaders change and rows move (S6). */
import { Random } from "@quorate/lab/random.ts";
import { type Finding, type ProbeAnswer, verdictOfProbe } from "@quorate/sharding";
import {
  covers,
  isLive,
  Leader,
  type ProbeBug,
  type Question,
  type Row,
  type Shard,
  type Writer,
} from "./probes.ts";
import { Lost, type Steps } from "./stamps.ts";

type Actor = { readonly steps: Steps; readonly speed: number };

/** `unprobed`: commits of a drawn value that has asked no other shard. */
export type ProbeResult = {
  readonly commits: number;
  readonly unprobed: number;
  readonly violation?: string;
};

const maxSteps = 20_000;
const keys = 6;
const hashOf = (key: number): number => Math.floor((key * 2 ** 32) / keys);

class ProbeRun {
  readonly #bug: ProbeBug | undefined;
  readonly #random: Random;
  readonly #shards: readonly Shard[];
  readonly #actors: Actor[] = [];
  /** Gateways may still reach them. */
  readonly #deposed = new Map<Shard, Leader>();
  readonly #sequence = { era: 0, next: 1, users: new Set<Writer>() };
  readonly #result = { commits: 0, unprobed: 0 };
  /** Clients give values up to this. */
  readonly #maxGiven: number;
  #violation: string | undefined;
  #isSwitching = false;

  constructor(bug: ProbeBug | undefined, seed: number) {
    this.#bug = bug;
    this.#random = Random.stream(seed, "probes");
    this.#maxGiven = this.#random.pick([1, 2, 4]);
    const count = this.#random.whole(2, 3);
    this.#shards = Array.from({ length: count }, (_, number) => ({
      span: { low: hashOf((number * keys) / count), high: hashOf(((number + 1) * keys) / count) },
      version: 1,
      isLocked: false,
      leader: new Leader([], bug),
    }));
  }

  run(): ProbeResult {
    const [random, actors] = [this.#random, this.#actors];
    const kinds = [
      [random.whole(1, 4), () => this.#insert("given")],
      [random.pick([0, 3, 6]), () => this.#insert("drawn")],
      [random.whole(0, 1), () => this.#insert("deleted")],
      [random.whole(0, 2), () => this.#changeLeader()],
      [random.whole(0, 2), () => this.#switch()],
      [random.pick([0, 0, 1]), () => this.#restart()],
    ] as const;
    const span = random.pick([10, 60, 200]);
    for (const [count, make] of kinds) {
      for (let left = count; left > 0; left--) {
        this.#start(this.#after(random.whole(0, span), make()));
      }
    }
    for (let steps = 0; actors.length > 0 && this.#violation === undefined; steps++) {
      const actor = random.pick(actors);
      if (steps === maxSteps) {
        this.#violation = "somebody waits for ever";
      } else if (random.chance(actor.speed) && actor.steps.next().done === true) {
        actors.splice(actors.indexOf(actor), 1);
      }
    }
    return { ...this.#result, ...(this.#violation !== undefined && { violation: this.#violation }) };
  }

  #start(steps: Steps): void {
    this.#actors.push({ steps, speed: this.#random.pick([1, 1, 0.5]) });
  }

  *#after(count: number, steps?: Steps): Steps {
    for (let left = count; left > 0; left--) {
      yield;
    }
    yield* steps ?? [];
  }

  #pause(): Steps {
    return this.#after(this.#random.pick([1, 1, 1, 1, 3, 30]));
  }

  *#changeLeader(): Steps {
    yield;
    const shard = this.#random.pick(this.#shards);
    this.#deposed.set(shard, shard.leader);
    shard.leader = shard.leader.successor();
  }

  /** ALTER SEQUENCE waits for those that have drawn. */
  *#restart(): Steps {
    while ([...this.#sequence.users].some(({ state }) => state === "open" || state === "prepared")) {
      yield;
    }
    Object.assign(this.#sequence, { era: this.#sequence.era + 1, next: 1 });
  }

  /** Moves the border between two shards. Each commits at its own moment, and a third one isn't locked. */
  *#switch(): Steps {
    while (this.#isSwitching) {
      yield;
    }
    this.#isSwitching = true;
    const at = this.#random.whole(1, this.#shards.length - 1);
    const [left, right] = this.#shards.slice(at - 1) as [Shard, Shard];
    while (left.leader.isBusy || right.leader.isBusy) {
      yield;
    }
    left.isLocked = right.isLocked = true;
    const borders = Array.from({ length: keys + 1 }, (_, key) => hashOf(key));
    const border = this.#random.pick(
      borders.filter((each) => left.span.low <= each && each <= right.span.high),
    );
    const spans = new Map([
      [left, { low: left.span.low, high: border }],
      [right, { low: border, high: right.span.high }],
    ]);
    const rows = [...left.leader.rows, ...right.leader.rows].filter(isLive);
    for (const shard of this.#random.shuffle([...this.#shards])) {
      yield* this.#pause();
      const span = spans.get(shard);
      if (span !== undefined) {
        shard.leader.rows = rows.filter(({ hash }) => span.low <= hash && hash < span.high);
        shard.span = span;
      }
      shard.version++;
      shard.isLocked = false;
    }
    this.#isSwitching = false;
  }

  *#ask(shard: Shard, question: Question): Steps<ProbeAnswer> {
    for (;;) {
      yield* this.#pause();
      const deposed = question.branchAt === shard ? undefined : this.#deposed.get(shard);
      const leader = deposed !== undefined && this.#random.chance(0.5) ? deposed : shard.leader;
      try {
        return yield* leader.answer(shard, question, () => this.#pause());
      } catch (error) {
        if (!(error instanceof Lost)) {
          throw error;
        }
      }
    }
  }

  /** The gateway's map may be old, so it may leave a shard out. */
  *#askOthers(question: Question): Steps<Finding> {
    const others = this.#shards.filter((each) => each !== question.from && each.span.low < each.span.high);
    const answers: ProbeAnswer[] = [];
    for (const shard of others) {
      const ask = this.#ask(shard, question);
      this.#start(
        (function* (): Steps {
          answers.push(yield* ask);
        })(),
      );
    }
    while (answers.length < others.length) {
      yield;
    }
    const own = this.#bug === "the answers needn't cover all keys" ? undefined : question.from.span;
    return verdictOfProbe(own, answers);
  }

  /** As `probe` in extension/src/sharding/unique/probe.c. Gives "free" or "taken". */
  *#probe(question: Question): Steps<Finding> {
    const { writer } = question;
    while (writer.state === "open") {
      const verdict = yield* this.#askOthers(question);
      const mayPass = !writer.isWaiting || this.#bug === "a waiter passes without a last probe";
      if (verdict.kind === "taken" || (verdict.kind === "free" && mayPass)) {
        writer.isWaiting = false;
        return verdict;
      }
      writer.isWaiting = verdict.kind !== "free";
      yield;
    }
    return { kind: "taken", entry: 0 };
  }

  /** "deleted": the transaction deletes a row first, and gives its value to another key. */
  *#insert(source: "given" | "drawn" | "deleted"): Steps {
    const hash = hashOf(this.#random.whole(0, keys - 1));
    const owner = () =>
      this.#shards.find(({ span, isLocked }) => !isLocked && span.low <= hash && hash < span.high);
    while (owner() === undefined) {
      yield;
    }
    const from = owner() as Shard;
    const writer: Writer = { state: "open", isWaiting: false };
    from.leader.writers.add(writer);
    let value = this.#random.whole(1, this.#maxGiven);
    let branchAt: Shard | undefined;
    if (source === "drawn") {
      this.#sequence.users.add(writer);
      value = this.#sequence.next++;
    } else if (source === "deleted") {
      const isOld = (row: Row) => isLive(row) && (row.deleter?.state ?? "aborted") === "aborted";
      branchAt = this.#shards.find(({ isLocked, leader }) => !isLocked && leader.rows.some(isOld));
      const row = branchAt?.leader.rows.find(isOld);
      if (row !== undefined) {
        row.deleter = writer;
        branchAt?.leader.writers.add(writer);
        value = row.value;
      }
    }
    const passes = yield* this.#write({ value, writer, from, branchAt }, hash, source === "drawn");
    yield* this.#pause();
    if (passes && writer.state === "open" && this.#random.chance(0.3)) {
      writer.state = "prepared";
      yield* this.#pause();
    }
    writer.state =
      passes && writer.state !== "aborted" && this.#random.chance(0.85) ? "committed" : "aborted";
    this.#result.commits += Number(writer.state === "committed");
    this.#check();
  }

  /** False: the value is taken. */
  *#write(question: Question, hash: number, isDrawn: boolean): Steps<boolean> {
    const { value, writer, from, branchAt } = question;
    const { leader } = from;
    const isEarly = this.#bug === "a shard probes before it writes";
    if (isEarly && (yield* this.#probe(question)).kind !== "free") {
      return false;
    }
    yield* this.#pause();
    // One that has deleted the value may wait here for a rival that waits for it. The search for deadlocks ends that.
    while (writer.state === "open" && branchAt === undefined && leader.look(value, writer) === "open") {
      yield;
    }
    if (writer.state !== "open" || leader.look(value, writer) !== "free") {
      return false;
    }
    leader.rows.push({ hash, value, writer });
    yield;
    const mark = isDrawn ? leader.markFor(from, this.#sequence.era) : undefined;
    if (isEarly || (mark !== undefined && !covers(mark, value))) {
      this.#result.unprobed++;
      return true;
    }
    const verdict = yield* this.#probe(question);
    if (verdict.kind === "free" && mark?.isKnown === false) {
      Object.assign(mark, { older: verdict.bounds ?? [], isKnown: true });
      void (this.#bug === "a new mark forgets the probes that came meanwhile" && mark.values.clear());
    }
    return verdict.kind === "free";
  }

  /** In a switch both sides have the same row. */
  #check(): void {
    const rows = [...new Set(this.#shards.flatMap(({ leader }) => leader.rows.filter(isLive)))];
    if (new Set(rows.map(({ value }) => value)).size < rows.length) {
      this.#violation = "S6: two committed rows have one value";
    }
  }
}

export const runProbes = (bug: ProbeBug | undefined, seed: number): ProbeResult =>
  new ProbeRun(bug, seed).run();
