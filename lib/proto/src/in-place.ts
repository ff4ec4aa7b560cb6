/** The operations of a major upgrade in place (docs/internals/decisions.md#0023-upgrade-in-place). */
import { listedBundleSchema } from "@quorate/config/bundles/list.ts";
import { z } from "zod";

const text = z.string();
const target = z.object({ major: z.int(), binDir: text });

/** What one node is told when the upgrade begins. */
export const inPlacePlanSchema = target.extend({
  /** A secret: who knows it may read the upgraded data. */
  id: text.min(16),
  /** The leader, which runs pg_upgrade and decides. */
  source: z.object({ id: text, address: text }),
  /** The addresses of all other sidecars. */
  peers: z.array(text),
  term: z.int(),
  rulesetVersion: z.int(),
  /** The old version's backups are the way back, so all its WAL must be archived. */
  needsArchive: z.boolean().optional(),
  /** All shards change in one decision. */
  shards: z
    .object({
      /** Its source decides. The other sources only agree. */
      home: text,
      /** The new system identifier of each. */
      identifiers: z.record(text, text.regex(/^\d{1,20}$/)),
      /** The sidecars of other shards that this node asks: home's source asks all, and the other shards ask home. */
      peers: z.record(text, z.array(text)),
    })
    .optional(),
});
export type InPlacePlan = z.infer<typeof inPlacePlanSchema>;

export const inPlacePhaseSchema = z.enum(["held", "ready", "decided", "done", "givenUp"]);
export type InPlacePhase = z.infer<typeof inPlacePhaseSchema>;

const stepSchema = z.enum(["attend", "drain", "stop", "makeData", "ready", "decide", "switch", "giveUp"]);
export type InPlaceStep = z.infer<typeof stepSchema>;

export const inPlaceOperations = {
  /** `major`: of the node's data. */
  inPlaceState: [z.object({}), z.object({ isUnderWay: z.boolean(), major: z.int().optional() })],
  /** Returns what blocks it. The leader also runs pg_upgrade --check. `bundles` are those for the new version. */
  inPlaceCheck: [
    target.extend({ shards: z.array(text).optional(), bundles: z.array(listedBundleSchema).optional() }),
    z.array(text),
  ],
  inPlaceHold: [inPlacePlanSchema, z.object({})],
  /** `digests`: of the definitions in each sharded database of a source's new data. */
  inPlaceStep: [
    z.object({ id: text, step: stepSchema }),
    z.object({ digests: z.record(text, text).optional() }),
  ],
  /** Null: the node doesn't know this upgrade. */
  inPlacePhase: [z.object({ id: text }), inPlacePhaseSchema.nullable()],
  /** The next piece of a tar archive of the upgraded data, in base64. It is empty at the end. */
  inPlaceRead: [z.object({ id: text, reader: text }), text],
} as const;
