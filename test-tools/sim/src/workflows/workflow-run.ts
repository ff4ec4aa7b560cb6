/**
 * One workflow under writes, orders and faults, with the real decisions of lib/sharding/src/workflow.ts. Runners die after any
 * effect, or are replaced and work on, much later, with what they knew.
 */
import { Random } from "@quorate/lab/random.ts";
import {
  firstStep,
  hasWork,
  nextStep,
  type Order,
  type OrderKind,
  type Outcome,
  otherSide,
  type Serving,
  type Side,
  type Step,
  type WorkflowRecord,
} from "@quorate/sharding/workflow.ts";
import { keys, Sides, Stream, TurnFailed, type Work, type WorkflowBug } from "./sides.ts";

export type WorkflowResult = {
  readonly violation: string | undefined;
  readonly state: string;
  readonly switches: number;
};

const stepsWithFaults = 400;
const stepsToEnd = 400;
const done: Outcome = { kind: "done" };

class Run {
  readonly #random: Random;
  readonly #sides: Sides;
  #record: WorkflowRecord = { state: "preparing", compared: null };
  #turn = 0;
  #order: Order | undefined;
  readonly #acknowledged: number[][] = keys.map(() => []);
  #runner: Work = this.#runTurn();
  readonly #replaced: Work[] = [];
  /** Of the runner that works now. Only the present one notices at once that a later turn has begun. */
  #isPresent = true;
  #switches = 0;
  #mayLoseStreams = false;
  #kept: Side | undefined;
  #violation: string | undefined;

  constructor(seed: number, bug: WorkflowBug | undefined) {
    this.#random = new Random(seed);
    this.#sides = new Sides(bug);
  }

  run(): WorkflowResult {
    const random = this.#random;
    const faults = random.pick([0.01, 0.04, 0.1]);
    const isOver = (): boolean =>
      this.#violation !== undefined || /^(complete|cancelled)$/.test(this.#record.state);
    for (let step = 0; step < stepsWithFaults + stepsToEnd && !isOver(); step++) {
      const isCalm = step >= stepsWithFaults;
      if (!isCalm && random.chance(faults)) {
        this.#fault();
      }
      if (random.chance(0.3)) {
        this.#write();
      }
      if (random.chance(0.1)) {
        this.#ask(
          isCalm || random.chance(0.03) ? ["complete", "cancel"] : ["switch", "switch", "reverse", "compare"],
        );
      }
      if (this.#replaced.length > 0 && random.chance(0.15)) {
        this.#advance(random.pick(this.#replaced));
      }
      if (!this.#advance(this.#runner)) {
        this.#runner = this.#runTurn();
      }
      this.#check();
    }
    const violation =
      this.#violation ?? (isOver() ? undefined : `it stands still while ${this.#record.state}`);
    return { violation, state: this.#record.state, switches: this.#switches };
  }

  #advance(work: Work): boolean {
    this.#isPresent = work === this.#runner;
    try {
      return work.next().done !== true;
    } catch (error) {
      if (error instanceof TurnFailed) {
        return false;
      }
      throw error;
    }
  }

  #fault(): void {
    const random = this.#random;
    const { slots, log } = this.#sides[random.pick(["old", "new"] as const)];
    const kind = random.below(10);
    this.#mayLoseStreams ||= kind < 6;
    if (kind === 0) {
      slots.clear();
    } else if (kind === 1) {
      // Somebody else has read it.
      slots.forEach((_, since) => void slots.set(since, log.length));
    } else if (kind < 6) {
      this.#replaced.push(this.#runner);
    }
    this.#runner = this.#runTurn();
  }

  #write(): void {
    const database = this.#sides[this.#random.pick(["old", "new"] as const)];
    const change = { key: this.#random.pick(keys), write: this.#acknowledged.flat().length };
    if (database.gate.isOpen) {
      database.commit(change);
      this.#acknowledged[change.key]?.push(change.write);
    }
  }

  /** As quorate.check_order() allows it. */
  #ask(kinds: readonly OrderKind[]): void {
    const kind = this.#random.pick(kinds);
    const { state } = this.#record;
    const isEnding = state === "completing" || state === "cancelling";
    const follows = state === "following" || state === "switched";
    if (
      kind === "cancel" || kind === "complete"
        ? !isEnding && (follows || kind === "cancel" || this.#switches > 0)
        : follows && this.#order === undefined
    ) {
      this.#order = { kind, isLate: false, uncompared: this.#random.chance(0.5) };
    }
  }

  #isWhole(side: Side): boolean {
    return JSON.stringify(this.#sides[side].rows) === JSON.stringify(this.#acknowledged);
  }

  #check(): void {
    const sides = this.#sides;
    for (const side of ["old", "new"] as const) {
      if (sides[side].gate.isOpen && side !== sides.serving.side) {
        this.#violation ??= `M3: the ${side} side takes writes, and doesn't serve`;
      }
    }
    if (!this.#isWhole(sides.serving.side)) {
      this.#violation ??= "M1, M2: the serving side doesn't have each write exactly once";
    }
    if (this.#kept !== undefined && this.#kept !== sides.serving.side) {
      this.#violation ??= "M4: the serving side was given up";
    }
  }

  /** As services/materializer/src/runner.ts. */
  *#runTurn(): Work {
    const turn = ++this.#turn;
    const streams: { now?: Stream; next?: Stream; mark?: number } = {};
    let order = this.#order;
    for (let next = firstStep(this.#record, order), isFirst = true; ; isFirst = false) {
      yield;
      if (turn === this.#turn) {
        this.#record = next.record;
        this.#order = next.answer !== undefined && this.#order === order ? undefined : this.#order;
      } else if (this.#isPresent || next.answer !== undefined || next.step.kind === "cleanUp") {
        return;
      }
      if (next.step.kind === "end" || (next.step.kind === "settle" && !isFirst)) {
        return;
      }
      order = turn === this.#turn ? this.#order : order;
      yield;
      const outcome = yield* this.#perform(next.step, turn, streams);
      order = next.step.kind === "follow" && turn === this.#turn ? this.#order : order;
      next = nextStep(next.record, next.step, outcome, order);
    }
  }

  /** As services/materializer/src/steps.ts. */
  *#perform(
    step: Step,
    turn: number,
    streams: { now?: Stream; next?: Stream; mark?: number },
  ): Work<Outcome> {
    const sides = this.#sides;
    if (step.kind === "settle") {
      const serving = sides.settle(turn);
      const recorded: Serving = { ...serving, side: this.#record.state === "switched" ? "new" : "old" };
      return {
        kind: "settled",
        serving: sides.bug === "the record is trusted about which side serves" ? recorded : serving,
      };
    }
    if (!("serving" in step)) {
      this.#kept = step.kind === "cleanUp" ? step.keep : this.#kept;
      return done;
    }
    const [from, to] = [step.serving.side, otherSide(step.serving.side)];
    if (step.kind === "open") {
      sides.setGate(to, false, turn);
      yield;
      sides.setGate(from, true, turn);
      return done;
    }
    streams.now ??= new Stream(sides, step.serving, turn);
    const { now } = streams;
    yield;
    switch (step.kind) {
      case "copy":
        if (now.isLost) {
          this.#violation ??= this.#mayLoseStreams ? undefined : "M1: a death alone has lost a stream";
          yield* now.empty();
          return { kind: "emptied" };
        }
        yield* now.copy();
        return done;
      case "index":
      case "compare":
        yield* now.followTo(now.mark());
        // So that no comparison hides a fault.
        return step.kind === "compare" ? { kind: "compared", equal: true } : done;
      case "follow":
        do {
          yield* now.followTo(now.mark());
        } while (!hasWork(this.#record, this.#order));
        return done;
      case "ready":
        streams.next = new Stream(sides, { side: to, since: turn }, turn);
        yield* streams.next.prepareTakeOver();
        streams.mark = now.mark();
        return done;
      case "fence":
        sides.setGate(from, false, turn);
        return done;
      case "drain":
        yield* now.followTo((sides.bug === "the mark comes before the fence" && streams.mark) || now.mark());
        yield* (streams.next as Stream).takeOver();
        return done;
      default:
        sides.decide(to, turn);
        this.#switches++;
        return done;
    }
  }
}

export const runWorkflow = (seed: number, bug?: WorkflowBug): WorkflowResult => new Run(seed, bug).run();
