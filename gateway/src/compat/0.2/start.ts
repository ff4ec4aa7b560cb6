/** The names that release 0.2 exported from start.ts. */
export { startGateway, startSingle, type RunningGateway, type StartOptions } from "../../start.ts";
export type { Workers as Body } from "../../workers/workers.ts";
