/** The names that release 0.2 exported from session/time-limits.ts. */
export type { TimeLimits } from "../../backend/pool-host.ts";
export { type ClientTimes, judgeTimes, type Verdict } from "../../session/time-limits.ts";
