/** A gateway in the caller's own process. Programs start `main.ts` instead. */
export { parseConfig } from "./config/config.ts";
export { startGateway } from "./start.ts";
