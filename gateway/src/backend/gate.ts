/** Whether a pool gives out connections at present. */
import { type Endpoint, sameEndpoint } from "../route/endpoint.ts";

export class Gate {
  readonly #closedBy = new Set<"pause" | "leader change" | "import" | "end">();
  #handedOver: Endpoint | undefined;
  #passedAtMs = Number.NEGATIVE_INFINITY;

  get open(): boolean {
    return this.#closedBy.size === 0;
  }

  /** While it isn't open: transactions that have begun on another shard pass if they have waited since then. */
  get passesSinceMs(): number {
    if (this.over) {
      return Number.NEGATIVE_INFINITY;
    }
    return this.holding ? this.#passedAtMs : Number.POSITIVE_INFINITY;
  }

  pass(nowMs: number): void {
    this.#passedAtMs = nowMs;
  }

  /** By PAUSE on the console. */
  get paused(): boolean {
    return this.#closedBy.has("pause");
  }

  pause(): void {
    this.#closedBy.add("pause");
  }

  resume(): void {
    this.#closedBy.delete("pause");
  }

  /** A planned change of the leader: as if paused. */
  get holding(): boolean {
    return this.#closedBy.has("leader change");
  }

  /** The leader that is being replaced, or has been, by a planned change. */
  get handedOver(): Endpoint | undefined {
    return this.#handedOver;
  }

  holdFrom(leader: Endpoint | undefined): void {
    this.#closedBy.add("leader change");
    this.#handedOver = leader;
  }

  /** If the same node leads as before, the change has been given up. */
  holdNoMore(leader: Endpoint | undefined): void {
    this.#closedBy.delete("leader change");
    if (sameEndpoint(leader, this.#handedOver)) {
      this.#handedOver = undefined;
    }
  }

  /** An import is being switched, or it is unknown which of its sides serves: as if paused. */
  get awaitsImport(): boolean {
    return this.#closedBy.has("import");
  }

  awaitImport(): void {
    this.#closedBy.add("import");
  }

  awaitImportNoMore(): void {
    this.#closedBy.delete("import");
  }

  /** The names of its role and database are others' now: what is under way may end, nothing new begins. */
  get over(): boolean {
    return this.#closedBy.has("end");
  }

  end(): void {
    this.#closedBy.add("end");
  }
}
