/** Which requests become traces. Pure: time and chance are given. */
import type { Parent } from "../facts/trace-parent.ts";

export class Sampler {
  readonly #ratio: number;
  readonly #perSecond: number;
  #sinceMs = Number.NEGATIVE_INFINITY;
  /** Counted apart: clients that ask for too many leave the gateway's own choice alone. */
  #taken = { asked: 0, chosen: 0 };

  constructor(ratio: number, perSecond: number) {
    this.#ratio = ratio;
    this.#perSecond = perSecond;
  }

  decide(parent: Parent | undefined, chance: number, nowMs: number): "yes" | "no" | "limited" {
    if (parent === undefined ? chance >= this.#ratio : parent.traceFlags === 0) {
      return "no";
    }
    if (nowMs - this.#sinceMs >= 1000) {
      this.#sinceMs = nowMs;
      this.#taken = { asked: 0, chosen: 0 };
    }
    return this.#taken[parent === undefined ? "chosen" : "asked"]++ < this.#perSecond ? "yes" : "limited";
  }
}
