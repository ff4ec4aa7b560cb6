/** The names that release 0.2 exported from shards/snapshots.ts. */
export { heardClock, nextStamp } from "../../shards/connections/clock.ts";
export {
  allOf,
  holdSnapshot,
  maxTries as mostTries,
  shareSnapshot,
  tooLate,
} from "../../shards/transactions/snapshots.ts";
