/** The sessions of one thread, and the requests that wait for one. */

import type { Cancellation } from "./cancellation.ts";
import { Line } from "./line.ts";
import { refusals } from "./refusals.ts";
import type { Setup, Warn } from "./setup.ts";

export class Lines {
  readonly #setup: Setup;
  readonly #read: string;
  readonly #warn: Warn;
  readonly #idle: Line[] = [];
  readonly #waiters = new Set<() => void>();
  #taken = 0;

  constructor(setup: Setup, read: string, warn: Warn) {
    this.#setup = setup;
    this.#read = read;
    this.#warn = warn;
  }

  async take(cancellation: Cancellation): Promise<Line> {
    if (this.#taken < this.#setup.config.sessions) {
      this.#taken++;
    } else {
      await this.#wait(cancellation);
    }
    for (let line = this.#idle.pop(); line !== undefined; line = this.#idle.pop()) {
      if (line.usable) {
        return line;
      }
    }
    const line = new Line(this.#setup, this.#read);
    try {
      return await cancellation.wait(line.open());
    } catch (error) {
      line.close();
      this.#passOn();
      if (cancellation.reason === undefined) {
        this.#warn("REST can't log in", error);
      }
      throw cancellation.reason ?? refusals.unavailable();
    }
  }

  #wait(cancellation: Cancellation): Promise<void> {
    if (this.#waiters.size >= this.#setup.config.waiting) {
      throw refusals.busy();
    }
    return new Promise((resolve, reject) => {
      cancellation.onEnd((reason) => {
        this.#waiters.delete(resolve);
        reject(reason);
      });
      this.#waiters.add(resolve);
    });
  }

  async giveBack(line: Line): Promise<void> {
    try {
      if (line.usable) {
        await line.clean();
      }
      if (line.usable) {
        this.#idle.push(line);
      } else {
        line.close();
      }
    } catch {
      line.close();
    }
    this.#passOn();
  }

  #passOn(): void {
    const [next] = this.#waiters;
    if (next === undefined) {
      this.#taken--;
    } else {
      this.#waiters.delete(next);
      next();
    }
  }
}
