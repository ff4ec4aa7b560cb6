/** The memory that bodies and unsent answers hold. Clients that fill it keep out only what is large. Pure. */
import type { RestConfig } from "@quorate/config/rest-config.ts";
import type { Answer } from "@quorate/rest";
import { refusals } from "./refusals.ts";

/** So many of the largest fit. */
const maxHeld = 8;
/** The number of connections bounds these. */
const smallBytes = 32 * 1024;

export class MemoryBudget {
  #freeBytes: number;

  constructor({ bodyBytes, answerBytes }: RestConfig) {
    this.#freeBytes = maxHeld * Math.max(bodyBytes, answerBytes);
  }

  hold(bytes: number): void {
    this.#freeBytes -= bytes;
  }

  release(bytes: number): void {
    this.#freeBytes += bytes;
  }

  takes(bytes: number): boolean {
    return bytes <= smallBytes || this.#freeBytes >= 0;
  }

  /** Only for a request that has committed nothing. */
  admit<Result extends { readonly answer: Answer }>(result: Result): Result {
    if (!this.takes(result.answer.body.length)) {
      throw refusals.busy();
    }
    return result;
  }
}
