/** The data of COPY FROM that has come, from the first row that is not complete. */
import type { ClientError } from "../refusals.ts";

/** PostgreSQL reads no longer line, and writes no longer row. */
export const longestRowBytes = 1024 ** 3;

export const tooLong: ClientError = {
  code: "54000",
  message: "a row of COPY is longer than 1 GB",
  hint: "Look for a quote that isn't closed.",
};

export class HeldData {
  #buffer = new Uint8Array(0);
  #length = 0;

  get bytes(): Uint8Array {
    return this.#buffer.subarray(0, this.#length);
  }

  get isTooLong(): boolean {
    return this.#length > longestRowBytes;
  }

  /** Takes a copy. The room doubles, so a long row isn't copied again for each part. */
  add(parts: readonly Uint8Array[]): void {
    const length = parts.reduce((sum, part) => sum + part.length, this.#length);
    if (length > this.#buffer.length) {
      const larger = new Uint8Array(Math.max(length, 2 * this.#length));
      larger.set(this.bytes);
      this.#buffer = larger;
    }
    for (const part of parts) {
      this.#buffer.set(part, this.#length);
      this.#length += part.length;
    }
  }

  /** The memory of these first bytes is the caller's from now on. */
  drop(count: number): void {
    if (count > 0) {
      this.#buffer = this.bytes.slice(count);
      this.#length = this.#buffer.length;
    }
  }
}
