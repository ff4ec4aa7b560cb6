/**
 * Triggers must make their calls in the order of their rows. Most writes keep that order, because they are sent in runs
 * (lib/sharding/src/texts/runs.ts). The others admit only calls whose order can't change the result.
 */
import { type Failure, failure } from "../connections/messages.ts";

/** "by shard": one shard after the other gets all its rows. "at once": the shards work at the same time. */
export type Arrival = "in order" | "by shard" | "at once";

type Call = {
  readonly effect: string;
  readonly isOfNumberedRow: boolean;
  /** A text among them is something that an earlier statement of the trigger has left to the gateway. */
  readonly steps: readonly (number | string)[];
};

const outOfOrder = failure({
  code: "0A000",
  message:
    "a trigger cannot write other shards here, because the triggers of several shards don't fire in the order of their rows",
  detail: "They could only read other shards, or only add to counters there.",
  hint: "Write the rows of one key at a time.",
});

const atOnce = failure({
  code: "0A000",
  message: "a trigger cannot use other shards while its statement runs on several shards at the same time",
  hint: "Use a plain INSERT, UPDATE or DELETE with given values.",
});

/** Of one statement. */
export class RowOrder {
  readonly arrival: Arrival;
  #admitted: string | undefined;

  constructor(arrival: Arrival) {
    this.arrival = arrival;
  }

  /** Returns why the call can't be made. `hasRelays`: it would have to deliver the effects of other rows first. */
  admit({ effect, isOfNumberedRow, steps }: Call, hasRelays: boolean): Failure | undefined {
    if (this.arrival === "at once") {
      return atOnce;
    }
    if (this.arrival === "in order" && !isOfNumberedRow) {
      return undefined;
    }
    const commutes = (effect === "reads" || effect === "adds") && effect === (this.#admitted ?? effect);
    if (!commutes || hasRelays || steps.some((step) => typeof step === "string")) {
      return outOfOrder;
    }
    this.#admitted = effect;
    return undefined;
  }
}
