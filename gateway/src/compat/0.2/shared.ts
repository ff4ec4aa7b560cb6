/** The names that release 0.2 exported from shared.ts. */
export { type ShardOptions, Shared, type WorkerOptions } from "../../cluster/shared.ts";
export { aboveProcessIds, numberBits } from "../../session/process-ids.ts";
