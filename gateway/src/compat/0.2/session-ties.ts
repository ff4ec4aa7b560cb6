/** The names that release 0.2 exported from session/ties.ts. */
export { Pinning as Ties } from "../../session/pinning.ts";
