/** How much has come of the result that a server is sending, and what becomes of one that is too large. */

/** 0: none. */
export type ResultLimits = {
  readonly resultRows: number;
  readonly resultBytes: number;
};

/** "paused": more of it can be asked for. */
export type Ended = "done" | "paused" | "failed";

type Part = { readonly rows: number; readonly bytes: number };

type State =
  | "fits"
  /** The server is asked to cancel it. The client gets what comes until then: only the server knows how it ends. */
  | "too large"
  /** The client gets no more of it, but an error, which the server gives or we. */
  | "cut"
  /** It has got that error from us, as the server had been faster. It gets nothing more until ReadyForQuery. */
  | "refused";

/** A transaction may have many cursors at a time; only of so many it is known what they gave before. */
const maxParts = 64;

export class Result {
  #rows = 0;
  #bytes = 0;
  #state: State = "fits";
  /** By fingerprints: what cursors, and portals that are read in parts, gave earlier in the transaction. */
  #parts: Map<number, Part> | undefined;

  get rows(): number {
    return this.#rows;
  }

  get bytes(): number {
    return this.#bytes;
  }

  get state(): State {
    return this.#state;
  }

  becomes(state: State): void {
    this.#state = state;
  }

  /** The client gets nothing of it. */
  get hidden(): boolean {
    return this.#state === "cut" || this.#state === "refused";
  }

  grows(rows: number, bytes: number): void {
    this.#rows += rows;
    this.#bytes += bytes;
  }

  /** The limit that it has passed, together with earlier parts of it. */
  exceeds({ resultRows, resultBytes }: ResultLimits, fingerprint: number): keyof ResultLimits | undefined {
    const before = this.#parts?.get(fingerprint);
    if (resultRows > 0 && this.#rows + (before?.rows ?? 0) > resultRows) {
      return "resultRows";
    }
    return resultBytes > 0 && this.#bytes + (before?.bytes ?? 0) > resultBytes ? "resultBytes" : undefined;
  }

  /** More of it may be asked for. */
  pauses(fingerprint: number): void {
    if (this.#parts === undefined || this.#parts.size >= maxParts) {
      this.#parts = new Map();
    }
    const before = this.#parts.get(fingerprint);
    this.#parts.set(fingerprint, {
      rows: this.#rows + (before?.rows ?? 0),
      bytes: this.#bytes + (before?.bytes ?? 0),
    });
  }

  /** It begins anew when it is asked for again. */
  isOver(fingerprint: number): void {
    this.#parts?.delete(fingerprint);
  }

  get inParts(): boolean {
    return this.#parts !== undefined;
  }

  /** No cursor is open any more. */
  forgetParts(): void {
    this.#parts = undefined;
  }

  /** The next one may come, in the same request. */
  ends(): void {
    this.#rows = 0;
    this.#bytes = 0;
    if (this.#state !== "refused") {
      this.#state = "fits";
    }
  }
}
