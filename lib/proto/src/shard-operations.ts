/** The operations that change which shards there are. All are for a leader. They are rows of operations.ts. */
import { clusterRecordSchema, joinedShardsSchema } from "@quorate/config/cluster-record.ts";
import { labelSchema } from "@quorate/config/config-file.ts";
import {
  growthMemorySchema,
  growthReportSchema,
  growthSettingsSchema,
  recordedGrowthSchema,
} from "@quorate/config/growth.ts";
import { isNumbered, topologySchema } from "@quorate/config/topology.ts";
import { z } from "zod";

const nothing = z.object({});

export const shardOperations = {
  /** The cluster becomes the home of shards, unless it is one. */
  beginTopology: [nothing, clusterRecordSchema],
  /** From another shard's leader. Returns the merged one. */
  putTopology: [topologySchema, topologySchema],
  /** At home. Returns a token for each machine of a new shard. */
  inviteShard: [
    z.object({
      name: z.string().refine(isNumbered, "must be s and a number"),
      count: z.int().min(1).max(100),
    }),
    z.array(z.string()),
  ],
  /** At home: a shard that is no member leaves the topology. */
  dropShard: [z.object({ name: labelSchema }), nothing],
  /** At home: the settings of automatic growth. */
  putGrowth: [recordedGrowthSchema.pick({ settings: true, runBy: true }), nothing],
  /** At home: a decision of the growth controller. It is refused if `settings` are no longer those of the record. */
  reportGrowth: [
    z.object({ settings: growthSettingsSchema, memory: growthMemorySchema, report: growthReportSchema }),
    nothing,
  ],
  /** At home, if the members are still `from`. */
  putShards: [z.object({ from: joinedShardsSchema.optional(), to: joinedShardsSchema }), nothing],
} as const;
