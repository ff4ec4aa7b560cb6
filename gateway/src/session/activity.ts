/** Since when a session does what it does, and how often it has done it. */
export class Activity {
  readonly connectedAtMs: number;
  #lastFingerprint = 0;
  #requestSinceMs = 0;
  #askedAtMs = Number.POSITIVE_INFINITY;
  #transactionSinceMs = 0;
  #idleSinceMs: number;
  #executedAtMs = 0;
  #requests = 0;
  #transactions = 0;

  constructor(nowMs: number) {
    this.connectedAtMs = nowMs;
    this.#idleSinceMs = nowMs;
  }

  /** Of the statement that was executed last; 0: none. */
  get lastFingerprint(): number {
    return this.#lastFingerprint;
  }

  get requestSinceMs(): number {
    return this.#requestSinceMs;
  }

  get transactionSinceMs(): number {
    return this.#transactionSinceMs;
  }

  /** When the last answer was complete. */
  get idleSinceMs(): number {
    return this.#idleSinceMs;
  }

  get requests(): number {
    return this.#requests;
  }

  get transactions(): number {
    return this.#transactions;
  }

  requestBegins(nowMs: number, inTransaction: boolean): void {
    this.#requestSinceMs = nowMs;
    if (!inTransaction) {
      this.#transactionSinceMs = nowMs;
    }
  }

  /** A request has no connection yet. If it must wait for one, it begins again afterwards. */
  asks(nowMs: number): void {
    this.#askedAtMs = nowMs;
    this.requestBegins(nowMs, false);
  }

  /** Before that wait. */
  get arrivedAtMs(): number {
    return Math.min(this.#askedAtMs, this.#requestSinceMs);
  }

  /** Something is executed. */
  count(): void {
    this.#requests++;
  }

  /** Since when the server executes what it executes now: what was sent at the same time has its own turn. */
  get executesSinceMs(): number {
    return Math.max(this.#requestSinceMs, this.#executedAtMs);
  }

  /** It has been executed. Returns how long that took. */
  executed(nowMs: number, fingerprint = 0): number {
    this.#lastFingerprint = fingerprint;
    const sinceMs = this.executesSinceMs;
    this.#executedAtMs = nowMs;
    return nowMs - sinceMs;
  }

  transactionEnds(): void {
    this.#transactions++;
  }

  /** Nothing is owed to the client. */
  answered(nowMs: number, inTransaction: boolean): void {
    this.#idleSinceMs = nowMs;
    this.#askedAtMs = Number.POSITIVE_INFINITY;
    if (!inTransaction) {
      this.#requestSinceMs = nowMs;
    }
  }
}
