/**
 * Two databases, and what streams and a mover do to them: services/materializer/src/stream/ and the gates of an import, at the grain
 * of commits. A `yield` lets others run, and may be a death. Each row is the list of the writes that it has had.
 */
import { otherSide, type Serving, type Side } from "@quorate/sharding/workflow.ts";

export const workflowBugs = [
  "the position commits after its rows",
  "one byte too many is confirmed",
  "a slot that is ahead isn't noticed",
  "a chunk is read at the present, not in the snapshot",
  "changes beyond the last chunk are applied",
  "the mark comes before the fence",
  "the opposite stream begins at its slot",
  "a ledger takes a lower turn",
  "a gate takes a lower turn",
  "settling doesn't stop an earlier decision",
  "the record is trusted about which side serves",
] as const;
export type WorkflowBug = (typeof workflowBugs)[number];

export const keys = [0, 1, 2];

export type Work<Result = void> = Generator<void, Result>;

/** Ends a turn. */
export class TurnFailed extends Error {}

/** A commit: a write, or a mark. Its place in the log is its LSN. */
type Commit = { readonly key: number; readonly write: number } | undefined;
type Lane = { version: number; position: number | undefined; copied: number };

export class Database {
  rows: number[][] = keys.map(() => []);
  readonly log: Commit[] = [];
  /** What each has confirmed, by `since`. */
  readonly slots = new Map<number, number>();
  readonly ledger = new Map<number, Lane>();
  ledgerTurn = 0;
  readonly gate: { isOpen: boolean; turn: number };

  constructor(isOpen: boolean) {
    this.gate = { isOpen, turn: 0 };
  }

  commit(change: Commit): number {
    if (change !== undefined) {
      this.rows[change.key]?.push(change.write);
    }
    return this.log.push(change);
  }
}

export class Sides {
  readonly old = new Database(true);
  readonly new = new Database(false);
  readonly bug: WorkflowBug | undefined;
  serving: Serving = { side: "old", since: 0 };
  #highestTurn = 0;

  constructor(bug: WorkflowBug | undefined) {
    this.bug = bug;
  }

  settle(turn: number): Serving {
    if (turn < this.#highestTurn) {
      throw new TurnFailed();
    }
    this.#highestTurn = turn;
    return this.serving;
  }

  /** M4 */
  decide(side: Side, turn: number): void {
    if (turn < this.#highestTurn && this.bug !== "settling doesn't stop an earlier decision") {
      throw new TurnFailed();
    }
    this.serving = { side, since: turn };
  }

  /** M3 */
  setGate(side: Side, isOpen: boolean, turn: number): void {
    const { gate } = this[side];
    if (turn < gate.turn && this.bug !== "a gate takes a lower turn") {
      throw new TurnFailed();
    }
    Object.assign(gate, { isOpen, turn });
  }
}

/** As one turn has it. */
export class Stream {
  readonly #bug: WorkflowBug | undefined;
  readonly #source: Database;
  readonly #target: Database;
  readonly #since: number;
  readonly #turn: number;
  /** What this turn believes that the ledger says. */
  #lane: Lane;

  constructor(sides: Sides, { side, since }: Serving, turn: number) {
    this.#bug = sides.bug;
    [this.#source, this.#target, this.#since, this.#turn] = [
      sides[side],
      sides[otherSide(side)],
      since,
      turn,
    ];
    this.#lane = { position: undefined, copied: 0, ...this.#target.ledger.get(since), version: turn };
    this.#requireTurn();
    this.#target.ledgerTurn = turn;
    this.#target.ledger.set(since, this.#lane);
  }

  #requireTurn(): void {
    if (this.#target.ledgerTurn > this.#turn && this.#bug !== "a ledger takes a lower turn") {
      throw new TurnFailed();
    }
  }

  /** M1 */
  #commit(changes: Partial<Lane>, write: () => void = () => undefined): void {
    this.#requireTurn();
    write();
    this.#lane = { ...this.#lane, ...changes };
    this.#target.ledger.set(this.#since, this.#lane);
  }

  get isLost(): boolean {
    const { position } = this.#lane;
    const confirmed = this.#source.slots.get(this.#since);
    const isAhead = (confirmed ?? 0) > (position ?? 0) && this.#bug !== "a slot that is ahead isn't noticed";
    return position !== undefined && (confirmed === undefined || isAhead);
  }

  *empty(): Work {
    this.#source.slots.delete(this.#since);
    yield;
    this.#commit({ position: undefined, copied: 0 }, () => {
      this.#target.rows = keys.map(() => []);
    });
  }

  #createSlot(): void {
    this.#source.slots.set(this.#since, this.#source.slots.get(this.#since) ?? this.#source.log.length);
  }

  /** M2: each chunk from a new snapshot. */
  *copy(): Work {
    if (this.#lane.position === undefined) {
      this.#createSlot();
    }
    while (this.#lane.copied < keys.length) {
      yield;
      const [lsn, snapshot] = [this.#source.log.length, structuredClone(this.#source.rows)];
      yield* this.followTo(lsn);
      const key = this.#lane.copied;
      const rows =
        this.#bug === "a chunk is read at the present, not in the snapshot" ? this.#source.rows : snapshot;
      this.#commit({ copied: key + 1 }, () => this.#target.rows[key]?.push(...(rows[key] ?? [])));
    }
  }

  mark(): number {
    return this.#source.commit(undefined);
  }

  *followTo(lsn: number): Work {
    const { position, copied } = this.#lane;
    const confirmed = this.#source.slots.get(this.#since);
    if (confirmed === undefined || this.isLost) {
      throw new TurnFailed();
    }
    // A source begins where it is asked to, or where its slot is, whichever is later.
    const sent = position === undefined ? [] : this.#source.log.slice(Math.max(position, confirmed), lsn);
    const limit = this.#bug === "changes beyond the last chunk are applied" ? keys.length : copied;
    const apply = (): void => {
      for (const change of sent.filter((each) => each !== undefined && each.key < limit)) {
        this.#target.commit(change);
      }
    };
    yield;
    if (this.#bug === "the position commits after its rows") {
      this.#commit({}, apply);
      yield;
      this.#commit({ position: lsn });
    } else {
      this.#commit({ position: lsn }, apply);
    }
    yield;
    if (this.#source.slots.get(this.#since) === confirmed) {
      this.#source.slots.set(this.#since, lsn + Number(this.#bug === "one byte too many is confirmed"));
    }
    yield;
  }

  *prepareTakeOver(): Work {
    this.#createSlot();
    yield;
    this.#commit({ copied: keys.length });
  }

  *takeOver(): Work {
    const isWrong = this.#bug === "the opposite stream begins at its slot";
    const position = isWrong ? this.#source.slots.get(this.#since) : this.mark();
    yield;
    this.#commit({ position });
  }
}
