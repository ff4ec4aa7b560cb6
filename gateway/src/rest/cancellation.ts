/** Ends the wait of a request whose time is over, or whose client has left. A request waits for one thing at a time. */
import type { Refused } from "./refusals.ts";

export class Cancellation {
  #reason: Refused | undefined;
  #react: ((reason: Refused) => void) | undefined;

  get reason(): Refused | undefined {
    return this.#reason;
  }

  end(reason: Refused): void {
    if (this.#reason === undefined) {
      this.#reason = reason;
      this.#react?.(reason);
    }
  }

  /** Replaces the reaction before it. Throws if patience has ended already. */
  onEnd(react: (reason: Refused) => void): void {
    if (this.#reason !== undefined) {
      throw this.#reason;
    }
    this.#react = react;
  }

  wait<Value>(promise: Promise<Value>): Promise<Value> {
    return new Promise((resolve, reject) => {
      promise.then(resolve, reject);
      this.onEnd(reject);
    });
  }
}
