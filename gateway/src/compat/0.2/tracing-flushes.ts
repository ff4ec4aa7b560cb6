/** The names that release 0.2 exported from tracing/flushes.ts. */
export type { Commit } from "../../session/request-trace.ts";
export { Flushes } from "../../tracing/flushes.ts";
