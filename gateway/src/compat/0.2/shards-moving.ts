/** The names that release 0.2 exported from shards/moving.ts. */
export {
  type MovableSession as Traveller,
  type MovedWhole,
  ShardedDepartures,
  specOf,
  unpack,
} from "../../shards/moving.ts";
