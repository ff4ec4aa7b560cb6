/** The names that release 0.2 exported from fleet/attention.ts. */
export { WatchLevel as Attention } from "../../fleet/watch-level.ts";
