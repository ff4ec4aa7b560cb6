/** Modules that release 0.2 had in this package. package.json leads their paths here. */

export * from "@quorate/common/internal/local-sql.ts";
export * from "@quorate/common/internal/source-login.ts";
export { nameTimeline } from "../name-timeline.ts";
