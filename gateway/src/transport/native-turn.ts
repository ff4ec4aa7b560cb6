/** A turn of the native transport: one call from the addon, or what somebody does besides; what is sent goes out at its end. */
import { performance } from "node:perf_hooks";

export class NativeTurn {
  #on = false;
  #startedAtMs = 0;
  #plain = true;

  get on(): boolean {
    return this.#on;
  }

  /** False: it was within another one, which goes on afterwards. */
  begin(): boolean {
    if (this.#on) {
      return false;
    }
    this.#on = true;
    this.#startedAtMs = performance.now();
    return true;
  }

  end(): void {
    this.#on = false;
  }

  nowMs(): number {
    return this.#on ? this.#startedAtMs : performance.now();
  }

  /** Nothing has happened since the addon's last call that might have begun something asynchronous (promises, ticks). */
  get plain(): boolean {
    return this.#plain;
  }

  isPlain(plain: boolean): void {
    this.#plain = plain;
  }
}
