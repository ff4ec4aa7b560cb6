/** What a worker counts of one query, whatever its constants are. */

export class Query {
  readonly fingerprint: number;
  readonly database: string;
  #text = "";
  #calls = 0;
  #errors = 0;
  #totalMs = 0;
  #longestMs = 0;
  #rows = 0;
  #bytes = 0;

  constructor(fingerprint: number, database: string) {
    this.fingerprint = fingerprint;
    this.database = database;
  }

  /** Without constants. Empty: it was forgotten while a server executed it, and hasn't come again since. */
  get text(): string {
    return this.#text;
  }

  reads(text: string): void {
    this.#text = text;
  }

  get calls(): number {
    return this.#calls;
  }

  get errors(): number {
    return this.#errors;
  }

  get totalMs(): number {
    return this.#totalMs;
  }

  get longestMs(): number {
    return this.#longestMs;
  }

  get rows(): number {
    return this.#rows;
  }

  get bytes(): number {
    return this.#bytes;
  }

  /** A server has executed it, or tried to. */
  ran(ms: number, rows: number, bytes: number, failed: boolean): void {
    this.#calls++;
    this.#rows += rows;
    this.#bytes += bytes;
    this.#totalMs += ms;
    if (ms > this.#longestMs) {
      this.#longestMs = ms;
    }
    if (failed) {
      this.#errors++;
    }
  }
}

/** As it is shown and typed. */
export const fingerprintName = (fingerprint: number): string =>
  (fingerprint >>> 0).toString(16).padStart(8, "0");

export function readFingerprint(name: string): number {
  if (!/^[0-9a-f]{8}$/i.test(name)) {
    throw new Error(`"${name}" is no fingerprint: SHOW QUERIES lists them`);
  }
  return Number.parseInt(name, 16) | 0;
}
