/**
 * The cluster's record: what operators have decided for all nodes. It is a row in the database, and each node keeps a
 * copy (docs/internals/decisions.md#0015-the-clusters-record). Fields of a newer release are kept.
 */

import { z } from "zod";
import { hostSchema, labelSchema, nodeIdSchema, portsSchema } from "./config-file.ts";
import { recordedGrowthSchema } from "./growth.ts";
import { jobSchema } from "./jobs.ts";
import { leadershipSchema, replayDelaysSchema } from "./leadership.ts";
import { loginSettingsSchema } from "./logins-config.ts";
import { topologySchema } from "./topology.ts";

export const settingsSchema = z.record(
  z.string().regex(/^[a-z_][a-z0-9_.]*$/),
  z.union([z.string(), z.number(), z.boolean()]),
);

export const recordedNodeSchema = z.looseObject({
  id: nodeIdSchema,
  zone: labelSchema,
  region: labelSchema,
  host: hostSchema,
  ports: portsSchema.loose(),
  /** Which machine is this node. A replacement has the same id, but is another machine. */
  machine: z.string(),
  observer: z.literal(true).optional(),
  /** It is being taken out of the cohort, so the leader doesn't bring it back. */
  leaving: z.literal(true).optional(),
});

/** Home comes first. `adding`: those among them that "quorate shard join" has not finished. */
export const joinedShardsSchema = z.looseObject({
  names: z.array(labelSchema),
  adding: z.array(labelSchema),
});
export type JoinedShards = z.infer<typeof joinedShardsSchema>;

/** Logins of this name are valid only from this generation on (docs/monitoring.md). */
export const revocationSchema = z.looseObject({ name: z.string(), generation: z.int().min(1) });
export type Revocation = z.infer<typeof revocationSchema>;

export const generationOf = (name: string, revoked: readonly Revocation[]): number =>
  revoked.reduce((most, each) => (each.name === name ? Math.max(most, each.generation) : most), 0);

/** Checked where they are used, so that those of a newer release can be read. */
export const restSettingsSchema = z.record(z.string(), z.unknown()).nullable();

export const sleepSettingsSchema = z.looseObject({
  /** The idle time before a suspension; 0: never. Absent: as in sidecar.json. */
  afterSeconds: z.int().min(0).optional(),
  /** From "cluster suspend" until "cluster resume". */
  ordered: z.boolean().optional(),
  /** Addresses by node. The leader of a local cluster has no other way to find its observers. */
  sidecars: z.record(z.string(), z.string()).optional(),
});
export type SleepSettings = z.infer<typeof sleepSettingsSchema>;

/** The last time that an operator went on without a quorum (docs/internals/decisions.md#0033-eras). */
export const recoverySchema = z.looseObject({
  /** The node that has proposed it. */
  by: z.string(),
  /** The terms of the new era are above it. */
  term: z.int(),
  /** The text of the era's first ruleset. */
  ruleset: z.string(),
  empty: z.array(z.string()),
  lost: z.array(z.string()),
  /** Until then. */
  policy: z.string(),
  /** Of a promotion. Then the lost nodes may come back. */
  region: z.string().optional(),
  /** Commits may be lost that the consumers of logical slots have read. */
  dropsSlots: z.boolean().optional(),
  /** The newest ruleset by which that was judged. A founder's log may have a later one. */
  judgedVersion: z.int().optional(),
  /** The lives that counted before, and are no founders. */
  givenUp: z.array(z.string()).optional(),
  /** Not of a promotion: the `term` of the latest era that its proposer knew of, or 0. */
  knownTerm: z.int().optional(),
  /** If elections kept failing: the nodes whose logs the only founder must cover. */
  witnesses: z.array(z.string()).optional(),
  /** The founder's log covers those of the witnesses. In a record that release 0.3 has stored, `isChosen` doesn't prove that. */
  isCompared: z.boolean().optional(),
  /** All founders have stored it. */
  isChosen: z.boolean().optional(),
  /** A leader of the era has committed this record. */
  isDone: z.boolean(),
});
export type RecordedRecovery = z.infer<typeof recoverySchema>;

/** Of "quorate backup set" (cluster-backup.ts). Without settings, each node's file decides. */
export const recordedBackupSchema = z.looseObject({
  /** Another one after each change of the settings. */
  revision: z.string().optional(),
  settings: z.record(z.string(), z.unknown()).optional(),
  /** Another one for each new repository. Absent: it is the one that the nodes' files name. */
  repositoryId: z.string().optional(),
  movedAt: z.string().optional(),
  /** The keys, and the former repositories. Gateways can read the record, but can't open this. */
  sealed: z.string(),
});
export type RecordedBackup = z.infer<typeof recordedBackupSchema>;

/** At a restored home, until the other `shards` of that point have joined it (shard-origins.ts). */
export const pendingRestoreSchema = z.looseObject({
  point: z.string(),
  shards: z.array(labelSchema),
  sealed: z.string(),
});
export type PendingRestore = z.infer<typeof pendingRestoreSchema>;

/** The durability policy that a restored cluster's original had, and the number of nodes that it had it with. */
export const inheritedPolicySchema = z.looseObject({
  name: z.string(),
  options: z.record(z.string(), z.json()),
  nodes: z.int(),
});
export type InheritedPolicy = z.infer<typeof inheritedPolicySchema>;

export const clusterRecordSchema = z.looseObject({
  version: z.int().min(0),
  settings: settingsSchema,
  /** While new settings are rolled out: the last ones that worked. */
  previousSettings: settingsSchema.nullable(),
  /** Nodes that were away during the last rollout. They restart their Postgres themselves, if that is needed. */
  missed: z.array(z.string()),
  /** Empty in a cluster that wasn't made by `node init`. */
  nodes: z.array(recordedNodeSchema),
  /** Names of removed nodes. Their machines may come back, so no new node gets one of them. */
  formerIds: z.array(z.string()),
  /** Only at home. The members of a local cluster are in its cluster.json instead. */
  shards: joinedShardsSchema.optional(),
  /** Absent: the cluster is no shard, or was made as one by files. */
  topology: topologySchema.optional(),
  /** Only at home. Settings that can't be read must not cost the rest of the record. */
  growth: recordedGrowthSchema.optional().catch(undefined),
  restore: pendingRestoreSchema.optional(),
  /** Until a restored cluster has left the policy majority, by itself or on an operator's command. */
  inheritedPolicy: inheritedPolicySchema.optional(),
  /** After a takeover from a primary, its databases stay closed until the cohort has so many nodes. */
  opensWith: z.int().min(2).optional(),
  sleep: sleepSettingsSchema.optional(),
  /** Of those that were rotated. `stage`: "next" or "former", while that value counts, too. */
  secrets: z.record(z.string(), z.looseObject({ version: z.int(), stage: z.string().optional() })).optional(),
  revokedLogins: z.array(revocationSchema).optional(),
  /** Each node copies them into its ca.pem (lib/common/src/trust.ts). */
  revokedCertificates: z.array(revocationSchema).optional(),
  /** A node whose authority is older fetches it from another node. The record has no keys. */
  authorityVersion: z.int().optional(),
  recovery: recoverySchema.optional(),
  /** Newest first. A list that can't be read must not cost the rest of the record. */
  jobs: z.array(jobSchema).catch([]).optional(),
  backup: recordedBackupSchema.optional(),
  /** Names the repositories that "quorate secret backup" has last printed, one in each line. */
  savedBackupKey: z.string().optional(),
  /** It seals the passwords of imports (import-secrets.ts). */
  importKey: z.string().optional(),
  /** The settings of the nodes' own gateways (pooler-settings.ts). Their access rules also guard PostgreSQL's port. */
  gateway: z.record(z.string(), z.unknown()).optional(),
  /** The names by which clients reach the cluster. Each node's certificate has them. */
  names: z.array(z.string()).optional(),
  /** What the gateways show to clients (public-certificate.ts). Its key is sealed with the gateways' password. */
  certificate: z.looseObject({ cert: z.string(), sealedKey: z.string() }).optional(),
  /** By machine and key, digests of the values in its sidecar.json that no longer count (gateway-section.ts). */
  takenFromFiles: z.record(z.string(), z.record(z.string(), z.string())).optional(),
  /** By machine, the values in its sidecar.json that still count, because the machines haven't agreed on them. */
  onMachines: z.record(z.string(), z.record(z.string(), z.unknown())).optional(),
  /** For the nodes' own gateways. Without settings REST is off. */
  rest: z.looseObject({ settings: restSettingsSchema, sealed: z.string().optional() }).optional(),
  /** The same for traces. */
  tracing: restSettingsSchema.optional(),
  /** Company logins. The password for LDAP and the lines for pg_hba.conf are sealed. */
  logins: z
    .looseObject({
      settings: loginSettingsSchema,
      bindPassword: z.string().optional(),
      lines: z.string().optional(),
    })
    .optional(),
  leadership: leadershipSchema.optional(),
  replayDelays: replayDelaysSchema.optional(),
});

export type RecordedNode = z.infer<typeof recordedNodeSchema>;
export type ClusterRecord = z.infer<typeof clusterRecordSchema>;

export const emptyRecord: ClusterRecord = {
  version: 0,
  settings: {},
  previousSettings: null,
  missed: [],
  nodes: [],
  formerIds: [],
};

/** In the database "postgres". */
export const recordTable = "quorate_cluster.record";
/** Beside it in a restored shard, until "quorate shard join" has joined the copies. */
export const restoredTable = "quorate_cluster.restored";

/** In the database "postgres" of a server that was closed for a takeover, and of its copies (docs/adopt.md). */
export const closedSchema = "quorate_adoption";
/** Finds that schema. An ordinary role could create one of that name, and its procedure must never run as a superuser. */
export const closedSchemaSql = `select n.oid from pg_namespace n join pg_roles r on r.oid = nspowner where nspname = '${closedSchema}' and rolsuper`;
/** Undoes that closing, and drops the schema. */
export const reopenSql = `call ${closedSchema}.reopen()`;
