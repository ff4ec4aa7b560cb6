/** The rows of operations.ts for "quorate backup set". */

import { repositoryChoices } from "@quorate/config/backup-config.ts";
import { backupAccessSchema, clusterBackupsSchema } from "@quorate/config/cluster-backup.ts";
import { z } from "zod";

const text = z.string();

/** Default: the first. */
export const inRepository = z.object({ repository: z.enum(repositoryChoices).optional() });

export const backupOperations = {
  /** On the leader. `needsKey`: it stores a key for a first repository, unless it has one. */
  backupSettings: [z.object({ needsKey: z.boolean() }), clusterBackupsSchema],
  /**
   * Refused unless this node can use the repository. `keep`: it is the present one. Of a new one, `read` only reads,
   * `create` makes the cluster's place in it, and `find` needs the place that another node has made.
   * With `allRights`, a node that has data also writes, reads and deletes files of its own in a bucket.
   */
  checkBackups: [
    backupAccessSchema.extend({
      step: z.enum(["keep", "read", "create", "find"]),
      allRights: z.boolean().optional(),
      ...inRepository.shape,
    }),
    /** `canCreate`: it has data, and reaches the repository itself. `overrides`: fields that its file decides. */
    z.object({ canCreate: z.boolean(), overrides: z.array(text) }),
  ],
  /** On the leader, if the revision is still `from`. Returns the new one, which is random unless it is given. */
  putBackups: [backupAccessSchema.extend({ from: text.nullable(), revision: text.optional() }), text],
  /** What this node runs with. `obstacle`: why it doesn't take the record's settings now. */
  usedBackups: [
    z.object({}),
    z.object({
      revision: text.nullable(),
      needsRestart: z.boolean(),
      obstacle: text.optional(),
    }),
  ],
  /** An operator has got the secret "backup". Only the leader can store that, if it is new. */
  noteSavedKey: [z.object({}), z.object({})],
  /** Like the secret "backup", for the repository so many moves ago. */
  formerBackups: [z.object({ moves: z.int().min(1) }), text],
} as const;
