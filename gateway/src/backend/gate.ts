/** Whether a pool gives out connections at present. */
import { type Endpoint, sameEndpoint } from "./endpoint.ts";

export class Gate {
  #paused = false;
  #holding = false;
  #over = false;
  #handedOver: Endpoint | undefined;
  #passedAtMs = Number.NEGATIVE_INFINITY;

  get open(): boolean {
    return !this.#paused && !this.#holding && !this.#over;
  }

  /** While it isn't open: transactions that have begun on another shard pass if they have waited since then. */
  get passesSinceMs(): number {
    if (this.#over) {
      return Number.NEGATIVE_INFINITY;
    }
    return this.#holding ? this.#passedAtMs : Number.POSITIVE_INFINITY;
  }

  pass(nowMs: number): void {
    this.#passedAtMs = nowMs;
  }

  /** By PAUSE on the console. */
  get paused(): boolean {
    return this.#paused;
  }

  pause(): void {
    this.#paused = true;
  }

  resume(): void {
    this.#paused = false;
  }

  /** A planned change of the leader: as if paused. */
  get holding(): boolean {
    return this.#holding;
  }

  /** The leader that is being replaced, or has been, by a planned change. */
  get handedOver(): Endpoint | undefined {
    return this.#handedOver;
  }

  holdFrom(leader: Endpoint | undefined): void {
    this.#holding = true;
    this.#handedOver = leader;
  }

  /** If the same node leads as before, the change has been given up. */
  holdNoMore(leader: Endpoint | undefined): void {
    this.#holding = false;
    if (sameEndpoint(leader, this.#handedOver)) {
      this.#handedOver = undefined;
    }
  }

  /** The names of its role and database are others' now: what is under way may end, nothing new begins. */
  get over(): boolean {
    return this.#over;
  }

  end(): void {
    this.#over = true;
  }
}
