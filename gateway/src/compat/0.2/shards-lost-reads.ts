/** The names that release 0.2 exported from shards/lost-reads.ts. */
export { orLostRead } from "../../shards/execution/lost-reads.ts";
export { LostRead } from "../../shards/transactions/failure-causes.ts";
