/** A turn of the native transport: one call from the addon, or what somebody does besides; what is sent goes out at its end. */
import { performance } from "node:perf_hooks";

/** The system's monotonic clock less performance.now(). The least of several tries, because any may be interrupted. */
const originMs = Math.min(
  ...[1, 2, 3, 4, 5].map(() => -performance.now() + Number(process.hrtime.bigint()) / 1e6),
);

export class NativeTurn {
  /** Shared with the addon: three counts of 4 bytes, and from byte 16 on the time of its call. */
  readonly shared = new ArrayBuffer(24);
  readonly #calledAtMs = new Float64Array(this.shared, 16);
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

  /** The addon calls. */
  beginCall(): void {
    this.#on = true;
    this.#plain = true;
    this.#startedAtMs = (this.#calledAtMs[0] as number) - originMs;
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
