/** The names that release 0.2 exported from shards/probes.ts. */
export { answerProbe } from "../../shards/questions/probes.ts";
export { probePostponed } from "../../shards/transactions/errands.ts";
