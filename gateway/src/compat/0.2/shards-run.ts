/** The names that release 0.2 exported from shards/run.ts. */
export { aborted } from "../../shards/connections/messages.ts";
export { runStatement } from "../../shards/run.ts";
