/** The rows of operations.ts for the authority, for revocations, and for going on without a quorum. */
import { revocationSchema } from "@quorate/config/cluster-record.ts";
import { z } from "zod";

const nothing = z.object({});
const texts = z.array(z.string());

/** What the node's ca.pem says. `waitsFor`: why the old authority can't be retired yet. */
const trust = z.object({
  roots: texts,
  version: z.int(),
  revoked: z.array(revocationSchema),
  waitsFor: z.string().optional(),
});

const recoveryPlan = z.object({
  /** `begun`: the decision is on disk, and the nodes carry it out by themselves. */
  stage: z.enum(["needless", "possible", "begun", "done"]),
  /** Why it is needless. */
  reason: z.string().optional(),
  survivors: texts,
  empty: texts,
  lost: texts,
  /** Until then. */
  policy: z.string(),
  /** If elections keep failing: the nodes whose logs the only survivor must cover. */
  witnesses: texts.optional(),
  /** Only before it has begun. */
  loss: z
    .object({
      isNone: z.boolean(),
      /** None is lost under the rules that were replayed. The rest of the log may have others. */
      dependsOnRules: z.boolean().optional(),
      /** Of the longest log among the survivors. */
      endLsn: z.string(),
      /** A survivor still believes that it leads. */
      hasLed: z.boolean(),
      lastCommitAt: z.string().nullable(),
      archive: z.enum(["none", "unknown", "behind", "ahead"]),
      archivedAt: z.string().nullable(),
    })
    .optional(),
});

export const trustOperations = {
  /** After the node has asked for the newest record. */
  trust: [nothing, trust],
  /** With its key. */
  authority: [nothing, z.object({ cert: z.string(), key: z.string() })],
  /** Only if the node's authority still has this version. */
  changeAuthority: [z.object({ step: z.enum(["rotate", "retire"]), version: z.int() }), trust],
  /** The node takes the authority of the sidecar at this address, if that is newer. */
  fetchAuthority: [z.object({ from: z.string() }), trust],
  /** On the leader. */
  revokeCertificates: [z.object({ revoked: z.array(revocationSchema) }), nothing],

  /** It only looks. With `region`: a promotion. */
  planRecovery: [z.object({ region: z.string().optional() }), recoveryPlan],
  /** Refused unless `lost` are still the nodes that don't answer, and with `isLossless` if a commit may be lost. */
  beginRecovery: [
    z.object({ region: z.string().optional(), lost: texts.optional(), isLossless: z.boolean().optional() }),
    recoveryPlan,
  ],
  /** The end of the node's log, and the rulesets from the applied one on. Refused unless it has stored the era of this term. */
  fencedLog: [
    z.object({ term: z.int() }),
    z.object({ term: z.int(), lsn: z.string(), rulesets: texts, incarnation: z.string().nullish() }),
  ],
} as const;
