/** The parts of the cluster's record that say who should lead, and who replays late (docs/production.md). */

import { z } from "zod";
import type { ClusterRecord } from "./cluster-record.ts";

const day = 86_400;
export const defaultReturnAfterSeconds = 60;
export const longestPauseSeconds = 7 * day;
/** PostgreSQL keeps it in 31 bits, as milliseconds. */
export const longestDelaySeconds = 24 * day;

export const prioritiesSchema = z.record(z.string(), z.int().min(-1_000_000).max(1_000_000));
export const returnAfterSchema = z.int().min(0).max(day);
export const pauseSecondsSchema = z.int().min(1).max(longestPauseSeconds);
export const delaySecondsSchema = z.int().min(0).max(longestDelaySeconds);

export const preferenceSchema = z.object({
  zone: z.string().optional(),
  priorities: prioritiesSchema.optional(),
  /** 0: never. */
  returnAfterSeconds: returnAfterSchema.optional(),
});
export type RecordedPreference = z.infer<typeof preferenceSchema>;

export const leadershipSchema = preferenceSchema.loose().extend({
  /** Of the record, when an operator's decision last changed or ended. */
  version: z.int(),
  /** Returns that were begun lately. */
  attempts: z.int().optional(),
  /** It has no time of day, because clocks may be wrong. A copy of the cluster has another `systemIdentifier`. */
  pause: z
    .looseObject({ id: z.string(), seconds: pauseSecondsSchema, systemIdentifier: z.string().nullable() })
    .optional(),
});
export type RecordedLeadership = z.infer<typeof leadershipSchema>;

/** In seconds, by node. */
export const replayDelaysSchema = z.record(z.string(), delaySecondsSchema);

/** 0 removes the entry. */
export function withReplayDelay(record: ClusterRecord, id: string, seconds: number): ClusterRecord {
  const { replayDelays, ...rest } = record;
  const entries = Object.entries({ ...replayDelays, [id]: seconds }).filter(([, each]) => each > 0);
  return entries.length === 0 ? rest : { ...rest, replayDelays: Object.fromEntries(entries) };
}
