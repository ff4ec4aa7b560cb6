/** The names that release 0.2 exported from start.ts. */
export { type RunningGateway, type StartOptions, startGateway, startSingle } from "../../start.ts";
export type { Workers as Body } from "../../workers/workers.ts";
