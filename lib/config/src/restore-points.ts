/** Common restore points of all shards, as they are listed in their repositories and told by home's leader. */
import { formatMoment, parseMoment } from "@quorate/common";
import { z } from "zod";

const byShard = z.record(z.string(), z.string());

/** What a restore to a moment between two points must know of a shard (lib/sharding/src/cut.ts). */
const logSchema = z.object({
  /** Its system identifier. */
  identifier: z.string(),
  /** Of its clock, compared with that of `at`. */
  aheadMs: z.number(),
  /** The files of quorate.decisions, each as "database/file". */
  decisions: z.array(z.string()),
  /** It has no rows of its own. */
  isEmpty: z.boolean(),
});

export const pointSchema = z.object({
  name: z.string().regex(/^[\w-]{1,63}$/),
  at: z.string(),
  /** By shard: the label of a backup that ends before it. */
  backups: byShard,
  /** Prepared transactions that were decided before it. A restore commits these, and rolls back all others. */
  decided: z.array(z.string()),
  /** By shard: where it is in the log. Release 0.1 wrote neither this nor the following fields, so they are empty then. */
  lsns: byShard.default({}),
  /** By shard: the segment of WAL that has it. Its name begins with the timeline, which tells the point's history. */
  segments: z.record(z.string(), z.string().regex(/^[0-9A-F]{24}$/)).default({}),
  /** By shard: a snapshot from just before it. While that stays the same, nothing has been committed. */
  snapshots: byShard.default({}),
  logs: z.record(z.string(), logSchema).default({}),
  /** No moment is restored between two points that differ in it (lib/backup/src/upgrade-copies.ts). */
  switches: z.string().optional(),
  /** By shard: its `backup` section without secrets. So a secret from before `shard add` finds the new shard, too. */
  places: z.record(z.string(), z.record(z.string(), z.unknown())).default({}),
});

/** The newest `count` points up to `untilMs` and the first `later` ones after it, or the one of that name. */
export const pointQuerySchema = z.union([
  z.object({ name: z.string() }),
  z.object({
    untilMs: z.number().optional(),
    count: z.int().min(1).max(1_000),
    later: z.int().min(0).max(1_000).optional(),
  }),
]);

/** Without it, the target itself decides which history of the archive is followed. */
const timeline = z.int().optional();

/** Where the restore of one shard ends, and what then makes its copy fit the others. */
export const shardCutSchema = z.object({
  /** The same for all shards of one restore. */
  mark: z.string(),
  target: z.discriminatedUnion("kind", [
    z.object({ kind: z.literal("name"), name: z.string(), timeline }),
    z.object({ kind: z.literal("lsn"), lsn: z.string(), timeline }),
    z.object({ kind: z.literal("time"), time: z.string() }),
    z.object({ kind: z.literal("latest") }),
  ]),
  /** All that are restored. */
  shards: z.array(z.string()),
  decided: z.array(z.string()),
  /** At home: the values that its sequences must pass. */
  sequences: z.array(z.object({ file: z.string(), low: z.string(), high: z.string() })),
});

/** Like a point's, but it ends with microseconds. No list has it. */
export function nameOfMoment(micros: bigint): string {
  const digits = formatMoment(micros).slice(0, -"+00".length).replace(/\D/g, "").padEnd(20, "0");
  return `shards-${digits.slice(0, 8)}-${digits.slice(8, 14)}-${digits.slice(14)}`;
}

/** Undefined: it is not the name of a moment. */
export function momentInName(name: string): bigint | undefined {
  const pattern = /^shards-(\d{4})(\d\d)(\d\d)-(\d\d)(\d\d)(\d\d)-(\d{6})$/;
  return pattern.test(name) ? parseMoment(name.replace(pattern, "$1-$2-$3 $4:$5:$6.$7+00")) : undefined;
}

/** What home's leader knows. */
export const pointStateSchema = z.object({
  newest: z.object({ name: z.string(), at: z.string() }).nullable(),
  /** All shards can be restored to any moment until then. It follows the clock while nobody writes. */
  completeUntil: z.string().nullable(),
  /** Since `completeUntil`. Without a point: since this leader began to try. */
  ageSeconds: z.number(),
  /** Why the last attempt has failed. */
  problem: z.string().nullable(),
});

export type Point = z.infer<typeof pointSchema>;
export type PointQuery = z.infer<typeof pointQuerySchema>;
export type ShardCut = z.infer<typeof shardCutSchema>;
export type PointState = z.infer<typeof pointStateSchema>;
