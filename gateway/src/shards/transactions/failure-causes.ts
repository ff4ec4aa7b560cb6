/** Sorts the errors of a statement by what decisions.ts needs to know of them. */
import { Failure, failure } from "../connections/messages.ts";
import type { FailureCause } from "./decisions.ts";
import { wantsTransaction } from "./relays.ts";

/** The planner has refused the statement. */
export class PlannerRefusal extends Failure {}

/** The map has changed while a statement waited for the lock. It has done nothing else yet. */
export class OtherShardsNow extends Failure {
  constructor() {
    super(failure({ code: "QR010", message: "the map of the shards has changed" }).bytes);
  }
}

/** A read of several shards that was its own transaction has lost a leader. */
export class LostRead extends Failure {}

export function causeOf(error: unknown): FailureCause {
  if (!(error instanceof Failure)) {
    return "other";
  }
  if (error instanceof PlannerRefusal) {
    return "refused by planner";
  }
  if (error instanceof OtherShardsNow) {
    return "shards changed";
  }
  if (error instanceof LostRead) {
    return "lost read";
  }
  if (wantsTransaction(error)) {
    return "needs transaction";
  }
  if (error.code === "F0000") {
    return "unknown shard";
  }
  return error.code === "QR010" && error.condition !== "partly_committed" ? "stale map" : "other";
}
