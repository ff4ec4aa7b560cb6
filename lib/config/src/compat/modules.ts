/** Modules that release 0.2 had in this package. package.json leads their paths here. */

export * from "@quorate/common/internal/raise-sequences.ts";
export * from "@quorate/proto/internal/fleet-follower.ts";
export * from "@quorate/proto/internal/fleet-tables.ts";
export * from "@quorate/proto/internal/import-route.ts";
export * from "@quorate/proto/internal/job-planner.ts";
export * from "@quorate/proto/internal/workflow-records.ts";
export * from "@quorate/sharding/internal/shard-map-copy.ts";
export * from "@quorate/sharding/internal/sharding-extension.ts";
export * from "../import-spec.ts";
export { type ImportSpec as ImportWish, importSpecSchema as importWishSchema } from "../import-spec.ts";
