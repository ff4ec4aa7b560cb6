/** What the cluster's record and its leader keep of automatic growth (docs/scale-out.md). */
import { z } from "zod";
import { maxShards } from "./topology.ts";

const timeOfDay = "(?:[01]\\d|2[0-3]):[0-5]\\d";

/** Null means that there is no such limit. */
export const growthSettingsSchema = z.object({
  mode: z.enum(["off", "advise", "on"]),
  maxSizeBytes: z
    .int()
    .min(2 ** 20, "must be at least 1MB")
    .nullable(),
  /** In busy sessions, as `quorate shard list` shows them. */
  maxLoad: z.number().positive().nullable(),
  maxShards: z.int().min(2).max(maxShards),
  /** A shard must exceed a limit for this long. */
  forSeconds: z
    .int()
    .min(0)
    .max(30 * 86_400),
  window: z
    .string()
    .regex(
      new RegExp(`^(${timeOfDay})-(?!\\1)${timeOfDay}$`),
      "must be two different times in UTC, like 22:00-04:30",
    )
    .nullable(),
  maxPauseMs: z.int().min(1).max(600_000),
  /** Bytes in a second, "auto" or "off". */
  throttle: z.string(),
});
export type GrowthSettings = z.infer<typeof growthSettingsSchema>;

export const defaultGrowthSettings: GrowthSettings = {
  mode: "off",
  maxSizeBytes: null,
  maxLoad: null,
  maxShards: 8,
  forSeconds: 3_600,
  window: null,
  maxPauseMs: 2_000,
  throttle: "auto",
};

/** What one decision passes to the next, also over a leader change. It has no samples, and changes rarely. */
export const growthMemorySchema = z.object({
  /** By shard: since when it has exceeded a limit. */
  overSinceMs: z.record(z.string(), z.number()),
  /** Workflows that were cancelled since the last one was completed. */
  cancellations: z.int(),
  /** The id of the last workflow whose end has been counted. */
  counted: z.string().optional(),
  /** Present while a shard is being supplied: how many there will be. The Kubernetes operator reads it. */
  wantedShards: z.int().optional(),
  /** Since when a step has been due without getting done. */
  dueSinceMs: z.number().optional(),
});
export type GrowthMemory = z.infer<typeof growthMemorySchema>;

export const emptyGrowthMemory: GrowthMemory = { overSinceMs: {}, cancellations: 0 };

export const recordedGrowthSchema = z.looseObject({
  settings: growthSettingsSchema.loose(),
  /** Who starts the growth controller: the leader's sidecar, or the supervisor of a local cluster. */
  runBy: z.enum(["leader", "directory"]),
  memory: growthMemorySchema,
});
export type RecordedGrowth = z.infer<typeof recordedGrowthSchema>;

export const growthStates = ["idle", "planned", "working", "attention"] as const;

/** Everybody who may see the status sees `text`, so it names no key. */
export const growthReportSchema = z.object({ state: z.enum(growthStates), text: z.string() });
export type GrowthReport = z.infer<typeof growthReportSchema>;
