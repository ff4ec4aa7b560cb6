/**
 * Divides the thread's time among tenants. A tenant that uses little is served at once. The others are served in rounds
 * (deficit round robin), and the network is read between two rounds. No time stays unused. Clock and loop are given.
 */

/** For each unit of weight, in a round. */
const quantumMs = 0.25;
/** A tenant that needs a smaller part of all time never waits for a round. */
const freePart = 0.1;
/** A stall of the whole process is charged to whoever ran, so debts must have an end. */
const maxDebtMs = 100;

export interface Backlog {
  /** Does a small piece. False: nothing more can be done now. */
  step(): boolean;
}

export type Loop = {
  nowMs(): number;
  /** After the network has been read. */
  soon(action: () => void): void;
};

export class Rounds {
  readonly loop: Loop;
  #waiting = new Set<Share>();
  #count = 0;

  constructor(loop: Loop) {
    this.loop = loop;
  }

  get count(): number {
    return this.#count;
  }

  join(share: Share): void {
    if (this.#waiting.size === 0) {
      this.loop.soon(() => this.#run());
    }
    this.#waiting.add(share);
  }

  #run(): void {
    const shares = this.#waiting;
    this.#waiting = new Set();
    this.#count++;
    for (const share of shares) {
      share.takeTurn();
    }
  }
}

export class Share {
  readonly #rounds: Rounds;
  readonly #weight: () => number;
  readonly #backlogs = new Set<Backlog>();
  #creditMs = quantumMs;
  /** What it has left of its free part. That pays for a stall, but never lengthens a turn. */
  #savedMs = 0;
  #atMs = 0;
  #usedMs = 0;

  constructor(rounds: Rounds, weight: () => number) {
    this.#rounds = rounds;
    this.#weight = weight;
  }

  get usedMs(): number {
    return this.#usedMs;
  }

  /** True: a piece of work may be done now, and `end` follows it. */
  begin(): boolean {
    if (this.#backlogs.size > 0) {
      return false;
    }
    const nowMs = this.#rounds.loop.nowMs();
    const leftMs = this.#earn((nowMs - this.#atMs) * freePart);
    this.#savedMs = Math.min(maxDebtMs, this.#savedMs + leftMs);
    this.#atMs = nowMs;
    return this.#creditMs > 0;
  }

  end(): void {
    const nowMs = this.#rounds.loop.nowMs();
    this.#usedMs += nowMs - this.#atMs;
    this.#creditMs = Math.max(-maxDebtMs, this.#creditMs - (nowMs - this.#atMs));
    this.#atMs = nowMs;
  }

  /** For work that the clock of a piece doesn't see. */
  charge(ms: number): void {
    this.#usedMs += ms;
    this.#creditMs -= ms;
  }

  defer(backlog: Backlog): void {
    this.#backlogs.add(backlog);
    this.#rounds.join(this);
  }

  takeTurn(): void {
    this.#earn(quantumMs * this.#weight());
    this.#savedMs = this.#earn(this.#savedMs);
    this.#atMs = this.#rounds.loop.nowMs();
    for (const backlog of this.#backlogs) {
      if (this.#creditMs <= 0) {
        this.#rounds.join(this);
        return;
      }
      this.#backlogs.delete(backlog);
      if (backlog.step()) {
        this.#backlogs.add(backlog);
      }
      this.end();
    }
  }

  /** Returns what doesn't fit into one turn. */
  #earn(ms: number): number {
    const allMs = this.#creditMs + ms;
    this.#creditMs = Math.min(quantumMs * this.#weight(), allMs);
    return allMs - this.#creditMs;
  }
}
