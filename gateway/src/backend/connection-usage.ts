/** The age of a connection, its last client, how often and when it was used. */
import type { Holder } from "./holder.ts";

/** Where each client has drawn from a sequence last. */
const lastDraws = new WeakMap<Holder, ConnectionUsage>();

export class ConnectionUsage {
  readonly #connectedAtMs: number;
  #isExpired = false;
  #digestOfDefaults: string | undefined;
  #last: Holder | undefined;
  #turns = 0;
  #drawer: Holder | "gone" | undefined;
  #usedAtMs = 0;
  #endsHolder = false;

  constructor(nowMs: number) {
    this.#connectedAtMs = nowMs;
  }

  get connectedAtMs(): number {
    return this.#connectedAtMs;
  }

  /** The connection ends as soon as no client holds it. */
  expire(): void {
    this.#isExpired = true;
  }

  get isExpired(): boolean {
    return this.#isExpired;
  }

  /** As it was just after the connection's login (probe.ts). */
  get digestOfDefaults(): string | undefined {
    return this.#digestOfDefaults;
  }

  noteDigestOfDefaults(digest: string | undefined): void {
    this.#digestOfDefaults = digest;
  }

  get last(): Holder | undefined {
    return this.#last;
  }

  /** How many have had it, one after the other. */
  get turns(): number {
    return this.#turns;
  }

  get usedAtMs(): number {
    return this.#usedAtMs;
  }

  begins(holder: Holder, nowMs: number): void {
    if (this.#last !== holder) {
      this.#turns++;
    }
    this.#last = holder;
    this.#usedAtMs = nowMs;
  }

  ends(nowMs: number): void {
    this.#usedAtMs = nowMs;
    this.#endsHolder = false;
  }

  /** Somebody has named its holder in pg_terminate_backend(). */
  mayBeEnded(): void {
    this.#endsHolder = true;
  }

  /** If the process ends, so does its holder's session. */
  get endsHolder(): boolean {
    return this.#endsHolder;
  }

  /** The holder has drawn from a sequence, or may have: `currval` and `lastval` show that from now on. */
  draws(): void {
    const holder = this.#last;
    if (holder === undefined || this.#drawer === holder) {
      return;
    }
    const before = lastDraws.get(holder);
    if (before !== undefined && before.#drawer === holder) {
      before.disownDraws(); // its values there are no longer its latest
    }
    lastDraws.set(holder, this);
    this.#drawer = holder;
  }

  get showsOwnDraws(): boolean {
    return this.#drawer !== undefined && this.#drawer === this.#last;
  }

  /** The holder acts for somebody else from now on. */
  disownDraws(): void {
    this.#drawer = "gone";
  }

  /** They would show what another client has drawn. */
  get showsOthersDraws(): boolean {
    return this.#drawer !== undefined && this.#drawer !== this.#last;
  }

  /** They show nothing. */
  sequencesForgotten(): void {
    this.#drawer = undefined;
  }

  /** The next client counts as a different one. */
  forgetLast(): void {
    this.#last = undefined;
  }
}
