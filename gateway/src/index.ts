/** A gateway in the caller's own process. Programs start `main.ts` instead. */
export { type Config, parseConfig } from "./config/config.ts";
export { type RunningGateway, type StartOptions, startGateway } from "./start.ts";
