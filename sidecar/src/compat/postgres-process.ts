/** `@quorate/sidecar/postgres-process.ts`, with a name that has moved. */
export { cleanEnvironment } from "@quorate/common";
export * from "../postgres-process.ts";
