/** The names that release 0.2 exported from shards/moving.ts. */
export {
  ShardedDepartures,
  specOf,
  type MovedWhole,
  type MovableSession as Traveller,
  unpack,
} from "../../shards/moving.ts";
