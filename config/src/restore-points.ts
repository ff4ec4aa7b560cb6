/** Common restore points of all shards, as they are listed in their repositories and told by home's leader. */
import { z } from "zod";

const byShard = z.record(z.string(), z.string());

export const pointSchema = z.object({
  name: z.string().regex(/^[\w-]{1,63}$/),
  at: z.string(),
  /** By shard: the label of a backup that ends before it. */
  backups: byShard,
  /** Prepared transactions that were decided before it. A restore commits these, and rolls back all others. */
  decided: z.array(z.string()),
  /** By shard: where it is in the log. The lists of earlier releases lack this, and the following fields. */
  lsns: byShard.optional(),
  /** By shard: the segment of WAL that has it. */
  segments: z.record(z.string(), z.string().regex(/^[0-9A-F]{24}$/)).optional(),
  /** By shard: a snapshot from just before it. While that stays the same, nothing has been committed. */
  snapshots: byShard.optional(),
  /** By shard: its `backup` section without secrets. So a secret from before `shard add` finds the new shard, too. */
  places: z.record(z.string(), z.record(z.string(), z.unknown())).optional(),
});

/** The newest `count` points up to `untilMs`, or the one of that name. */
export const pointQuerySchema = z.union([
  z.object({ name: z.string() }),
  z.object({ untilMs: z.number().optional(), count: z.int().min(1).max(1_000) }),
]);

/** What home's leader knows. */
export const pointStateSchema = z.object({
  newest: z.object({ name: z.string(), at: z.string() }).nullable(),
  /** The newest point has all commits until then. It follows the clock while nobody writes. */
  completeUntil: z.string().nullable(),
  /** Since `completeUntil`. Without a point: since this leader began to try. */
  ageSeconds: z.number(),
  /** Why the last attempt has failed. */
  problem: z.string().nullable(),
});

export type Point = z.infer<typeof pointSchema>;
export type PointQuery = z.infer<typeof pointQuerySchema>;
export type PointState = z.infer<typeof pointStateSchema>;
