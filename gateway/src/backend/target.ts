/** Where a pool's connections go, for as long as that is the same node in the same term, and what is known of it. */
import type { WireError } from "@quorate/wire/errors.ts";
import type { Secret } from "@quorate/wire/scram.ts";
import type { Endpoint } from "../route/endpoint.ts";

/** Refused keys may fit again: VALID UNTIL can be put off. */
const tryKeysAgainMs = 5_000;

type Refused = { readonly keys: Secret | undefined; readonly error: WireError; readonly atMs: number };

export class Target {
  /** Undefined: no node leads, or the follower is gone. */
  readonly endpoint: Endpoint | undefined;
  #appliedLsn = 0n;
  #retryAtMs = 0;
  #lastError: WireError | undefined;
  #refused: Refused | undefined;

  constructor(endpoint: Endpoint | undefined) {
    this.endpoint = endpoint;
  }

  /** What that follower has surely applied, or that leader has committed. */
  get appliedLsn(): bigint {
    return this.#appliedLsn;
  }

  noteApplied(lsn: bigint): void {
    if (lsn > this.#appliedLsn) {
      this.#appliedLsn = lsn;
    }
  }

  /** Before that time no connection is tried. */
  get retryAtMs(): number {
    return this.#retryAtMs;
  }

  /** Why the last attempt to connect has failed, for those whose wait ends without a connection. */
  get lastError(): WireError | undefined {
    return this.#lastError;
  }

  failed(error: WireError, retryAtMs: number): void {
    this.#lastError = error;
    this.#retryAtMs = retryAtMs;
  }

  /** The server has refused a login with these keys. */
  refuses(keys: Secret | undefined, error: WireError, atMs: number): void {
    this.#refused = { keys, error, atMs };
  }

  refusalOf(keys: Secret | undefined): WireError | undefined {
    return this.#refused?.keys === keys ? this.#refused?.error : undefined;
  }

  justRefused(keys: Secret | undefined, nowMs: number): boolean {
    const refused = this.#refused;
    return refused !== undefined && refused.keys === keys && nowMs - refused.atMs < tryKeysAgainMs;
  }

  reached(): void {
    this.#refused = undefined;
    this.#lastError = undefined;
    this.#retryAtMs = 0;
  }
}
