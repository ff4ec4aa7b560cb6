/** The names that release 0.2 exported from index.ts. */
export {
  parseConfig,
  startGateway,
  type Config,
  type RunningGateway,
  type StartOptions,
} from "../../index.ts";
