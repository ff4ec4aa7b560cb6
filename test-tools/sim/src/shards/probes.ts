/**
 * One unique index on one shard, as a model of extension/src/sharding/unique/. Each `yield` lets others run. The C code
 * is tested in gateway/test/shard-unique.test.ts; this model tries the design in all orders.
 */
import type { Bounds, Finding, HashSpan, ProbeAnswer } from "@quorate/sharding";
import { Lost, type Steps } from "./stamps.ts";

/** Each takes one guard away. */
export const probeBugs = [
  "a shard probes before it writes",
  "a probe sees only committed rows",
  "a probe overlooks prepared rows",
  "a probe trusts an open deletion",
  "a leader answers without proof",
  "the answers needn't cover all keys",
  "a probe ignores the lock of a switch",
  "rivals wait for each other",
  "a waiter passes without a last probe",
  "a transaction waits for itself",
  "a probe leaves no mark",
  "a probe leaves its mark after it has looked",
  "a new leader's mark begins empty",
  "a mark outlasts a switch",
  "a mark outlasts a restart of the sequence",
  "a new mark forgets the probes that came meanwhile",
] as const;

export type ProbeBug = (typeof probeBugs)[number];

/** `isWaiting`: it has promised to probe again, from the start. */
export type Writer = { state: "open" | "prepared" | "committed" | "aborted"; isWaiting: boolean };

export type Row = {
  readonly hash: number;
  readonly value: number;
  readonly writer: Writer;
  deleter?: Writer | undefined;
};

/** What outlasts a leader. */
export type Shard = { span: HashSpan; version: number; isLocked: boolean; leader: Leader };

export type Question = {
  readonly value: number;
  readonly writer: Writer;
  readonly from: Shard;
  /** Its transaction has a branch on this shard. */
  readonly branchAt: Shard | undefined;
};

/** The values of the sequence that other shards may have. `isKnown`: also those from before this mark. */
type Mark = { values: Set<number>; older: readonly Bounds[]; isKnown: boolean };

const isOpen = (writer: Writer | undefined): boolean =>
  writer?.state === "open" || writer?.state === "prepared";

export const isLive = ({ writer, deleter }: Row): boolean =>
  writer.state === "committed" && deleter?.state !== "committed";

export class Leader {
  rows: Row[];
  /** Those that have the table locked. */
  readonly writers = new Set<Writer>();
  #isDeposed = false;
  readonly #marks = new Map<string, Mark>();
  readonly #bug: ProbeBug | undefined;

  constructor(rows: Row[], bug: ProbeBug | undefined) {
    this.rows = rows;
    this.#bug = bug;
  }

  /** This one goes on answering, with what it had. Only prepared transactions reach the next. */
  successor(): Leader {
    const next = new Leader([...this.rows], this.#bug);
    const frozen = (writer: Writer): Writer => ({ ...writer });
    this.rows = this.rows.map((row) => ({
      ...row,
      writer: frozen(row.writer),
      deleter: row.deleter && frozen(row.deleter),
    }));
    this.#isDeposed = true;
    for (const writer of this.writers) {
      if (writer.state === "prepared") {
        next.writers.add(writer);
      } else if (writer.state === "open") {
        writer.state = "aborted";
      }
    }
    return next;
  }

  get isBusy(): boolean {
    return [...this.writers].some(isOpen);
  }

  /** `era`: changes with the sequence's file. */
  markFor(shard: Shard, era: number): Mark {
    const bug = this.#bug;
    const tag = [
      bug === "a mark outlasts a switch" ? 0 : shard.version,
      bug === "a mark outlasts a restart of the sequence" ? 0 : era,
    ].join();
    const isKnown = bug === "a new leader's mark begins empty";
    const mark = this.#marks.get(tag) ?? { values: new Set<number>(), older: [], isKnown };
    this.#marks.set(tag, mark);
    return mark;
  }

  /** What the index says. `ignores`: a probe passes over the open rows of a waiter. */
  look(
    value: number,
    own: Writer | undefined,
    ignores: (writer: Writer) => boolean = () => false,
  ): Finding["kind"] {
    const kinds = this.rows.map(({ value: each, writer, deleter }) => {
      if (
        each !== value ||
        writer.state === "aborted" ||
        deleter?.state === "committed" ||
        (own && deleter === own)
      ) {
        return "free";
      }
      if (isOpen(writer) && writer !== own) {
        return ignores(writer) ? "free" : "open";
      }
      if (isOpen(deleter)) {
        return this.#bug === "a probe trusts an open deletion" ? "free" : "open";
      }
      return "taken";
    });
    return kinds.includes("taken") ? "taken" : kinds.includes("open") ? "open" : "free";
  }

  #ignores(holder: Writer): boolean {
    const bug = this.#bug;
    return (
      bug === "a probe sees only committed rows" ||
      (bug === "a probe overlooks prepared rows" && holder.state === "prepared") ||
      (bug !== "rivals wait for each other" && holder.isWaiting)
    );
  }

  #prove(): void {
    if (this.#isDeposed && this.#bug !== "a leader answers without proof") {
      throw new Lost();
    }
  }

  #raiseMarks(value: number): void {
    for (const mark of this.#bug === "a probe leaves no mark" ? [] : this.#marks.values()) {
      mark.values.add(value);
    }
  }

  *answer(shard: Shard, question: Question, pause: () => Steps): Steps<ProbeAnswer> {
    const bug = this.#bug;
    const marksLate = bug === "a probe leaves its mark after it has looked";
    const { span } = shard;
    if (shard.isLocked && bug !== "a probe ignores the lock of a switch") {
      return { span, finding: { kind: "locked", holder: "" } };
    }
    // The probe has the table locked, so no switch comes in between.
    const reader: Writer = { state: "open", isWaiting: false };
    this.writers.add(reader);
    void (marksLate || this.#raiseMarks(question.value));
    yield* pause();
    const own =
      question.branchAt === shard && bug !== "a transaction waits for itself" ? question.writer : undefined;
    const kind = this.look(question.value, own, (holder) => this.#ignores(holder));
    const values = this.rows.map(({ value }) => value);
    const bounds = [
      values.filter((each) => each <= question.value),
      values.filter((each) => each > question.value),
    ].map((side) => ({ min: BigInt(Math.min(...side, 1e9)), max: BigInt(Math.max(...side, 0)) }));
    yield* pause();
    void (marksLate && this.#raiseMarks(question.value));
    this.writers.delete(reader);
    this.#prove();
    return { span, finding: { kind, bounds, entry: 0, holder: "" } as Finding };
  }
}

export const covers = ({ values, older, isKnown }: Mark, value: number): boolean =>
  !isKnown || values.has(value) || older.some(({ min, max }) => min <= value && value <= max);
