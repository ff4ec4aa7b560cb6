/**
 * A restore of all shards onto machines begins with home. Its record then says where the other shards' backups are, and
 * the first machine of each gets that with its welcome. So only one machine needs the output of "quorate secret backup".
 */
import { z } from "zod";
import type { PendingRestore } from "./cluster-record.ts";
import { sharedSchema } from "./machine-files.ts";
import { shardCutSchema } from "./restore-points.ts";
import { openWith, sealWith } from "./sealing.ts";

/** `cut`: if `point` is a moment between two restore points. */
export const shardOriginSchema = z.object({
  origin: sharedSchema,
  point: z.string(),
  backupSet: z.string(),
  cut: shardCutSchema.optional(),
});
export type ShardOrigin = z.infer<typeof shardOriginSchema>;

const purpose = "restore";

/** `password`: for replication. Gateways can read the record, and don't have it. */
export function pendingRestore(
  point: string,
  origins: Readonly<Record<string, ShardOrigin>>,
  password: string,
): PendingRestore {
  return { point, shards: Object.keys(origins), sealed: sealWith(password.trim(), purpose, origins) };
}

/** Undefined: the password has been rotated since. */
export function originIn(
  { sealed }: PendingRestore,
  shard: string,
  password: string,
): ShardOrigin | undefined {
  const origins = openWith([password.trim()], purpose, sealed) ?? {};
  return z.record(z.string(), shardOriginSchema).parse(origins)[shard];
}
