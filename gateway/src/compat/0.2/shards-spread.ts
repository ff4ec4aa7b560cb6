/** The names that release 0.2 exported from shards/spread.ts. */
export { leaseIds, runEverywhere, runSteps } from "../../shards/ddl/definitions.ts";
export { draw, needsRuns, type Routed, runEach, runPieces, runRows } from "../../shards/execution/spread.ts";
