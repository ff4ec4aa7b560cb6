/**
 * What operators can ask of a node besides the protocol of terms: one row for each operation, with the forms of its
 * request and its reply. A later release may add rows and optional fields.
 */

import { logLevels } from "@quorate/common/log-search.ts";
import {
  clusterRecordSchema,
  restSettingsSchema,
  revocationSchema,
  settingsSchema,
  sleepSettingsSchema,
} from "@quorate/config/cluster-record.ts";
import { labelSchema, portsSchema, sqlNameSchema } from "@quorate/config/config-file.ts";
import { gatewayFileSchema } from "@quorate/config/gateway-section.ts";
import { growthReportSchema } from "@quorate/config/growth.ts";
import { importReportSchema, importSpecSchema } from "@quorate/config/import-spec.ts";
import { jobChangeSchema, jobOutputSchema, jobsViewSchema } from "@quorate/config/jobs.ts";
import { joinSpecSchema, welcomeSchema } from "@quorate/config/joining.ts";
import {
  accessLinesSchema,
  loginsChangeSchema,
  loginTrialSchema,
  openLoginsSchema,
  trialResultSchema,
} from "@quorate/config/logins-config.ts";
import { restSecretsSchema } from "@quorate/config/rest-config.ts";
import { pointQuerySchema, pointSchema, pointStateSchema } from "@quorate/config/restore-points.ts";
import { rotatable, secretStateSchema, secretStatesSchema } from "@quorate/config/secret-rotation.ts";
import { shardListSchema } from "@quorate/config/shard-list.ts";
import { twinPlanSchema, twinStageSchema, twinStateSchema } from "@quorate/config/twin.ts";
import { z } from "zod";
import { backupOperations, inRepository } from "./backup-operations.ts";
import { bundleOperations } from "./bundle-operations.ts";
import { gatewayOperations } from "./gateway-questions.ts";
import { historyOperations } from "./history-operations.ts";
import { inPlaceOperations } from "./in-place.ts";
import { inspectionOperations } from "./inspection.ts";
import { leadershipOperations } from "./leadership-operations.ts";
import { usageOperations } from "./query-usage.ts";
import { shardOperations } from "./shard-operations.ts";
import { trustOperations } from "./trust-operations.ts";

const nothing = z.object({});
const text = z.string();
const texts = z.array(text);
const gatewaySection = z.object({ gateway: z.record(z.string(), z.unknown()), names: texts });

export const secretNames = ["app", "monitor", "monitoring", "authority", "backup"] as const;

const description = z.object({
  cluster: labelSchema,
  node: text,
  app: z.object({ user: sqlNameSchema, database: sqlNameSchema }),
  ports: portsSchema.strip(),
  /** Another one after each start of the sidecar. */
  run: text,
  /** Null: it doesn't run there, or doesn't say. `installed` is the release on disk. */
  versions: z.object({
    installed: text,
    sidecar: text,
    gateway: text.nullable(),
    orchestrator: text.nullable(),
    postgres: text.nullable(),
    /** Of the extensions that the running library was built with. */
    sql: text.nullish(),
  }),
  /** On the leader: whether all databases have the extensions of its release. */
  updates: z.enum(["done", "pending"]).optional().catch(undefined),
  /** Of the sidecar's own orchestrator. */
  decisions: z.array(z.object({ kind: text, row: text, reason: text })).nullable(),
  /** What its clock showed when it answered. */
  clockMs: z.number().optional(),
  /** Of the node's directory. */
  disk: z
    .object({ totalBytes: z.number(), freeBytes: z.number(), minFreeBytes: z.number().optional() })
    .optional(),
  policies: texts,
  warnings: texts,
  /** These two are among the warnings, too. Null: there is no such problem. */
  lackOfRoom: text.nullish(),
  recoveryProblem: text.nullish(),
  /** On the leader: databases whose text search knows only ASCII. */
  asciiDatabases: texts.optional(),
  record: clusterRecordSchema,
  /** Absent: this node runs no jobs. */
  jobs: jobsViewSchema.optional().catch(undefined),
  /** On the leader: the workflows that are under way. Their problems may quote rows, so only `workflow show` tells them. */
  workflows: z.array(z.object({ name: z.string(), state: z.string(), hasProblem: z.boolean() })).optional(),
  /** On the leader of home, unless automatic growth is off. */
  growth: growthReportSchema.optional().catch(undefined),
  /** What its `shardsFile` lists, or else its record, if that has several. */
  shards: shardListSchema.optional(),
  /** The load balancers from which its own gateway expects the PROXY protocol. */
  proxyFrom: texts.optional(),
  /** Its own gateway listens, and serves sharded databases. */
  gatewayServesShards: z.boolean().optional(),
  /** On the leader of a shard: a prepared transaction has been left behind, and is not settled yet. */
  hasDoubts: z.boolean().optional(),
  /** On the leader of home, if it makes backups. */
  restorePoint: pointStateSchema.optional(),
  /** It has led home into the present suspension, after a restore point with all commits of all shards. */
  isSuspendedWithPoint: z.boolean().optional(),
});

const otherPostgres = z.object({
  dataDirectory: text,
  socketDirectory: text,
  port: z.number(),
  tls: z.object({ host: text, port: z.number(), conf: text }).exactOptional(),
});

const outcome = z.object({
  run: z.object({ at: text, began: text, ok: z.boolean(), what: text, message: text }),
  /** The message of a success without its reason and duration. */
  result: text.optional(),
  problem: z.object({ code: text, message: text, todo: text }).nullable(),
});

const backup = z.looseObject({
  label: text,
  type: text,
  stoppedAtMs: z.number(),
  databaseBytes: z.number(),
  repositoryBytes: z.number(),
  lsnStop: text,
  walStop: text.optional(),
  damaged: z.boolean(),
  abandoned: z.boolean().optional(),
  broken: text.optional(),
  major: z.int().optional(),
});

const restoreTarget = z
  .union([
    z.object({ kind: z.enum(["latest", "standby"]) }),
    z.object({ kind: z.literal("time"), time: text }),
    z.object({ kind: z.literal("lsn"), lsn: text }),
    z.object({ kind: z.literal("name"), name: text }),
  ])
  .and(z.object({ timeline: z.int().optional() }));

export const operations = {
  /** `recheck`: a person looks, so the node makes its checks again soon. */
  describe: [z.object({ recheck: z.boolean().optional() }), description],
  record: [nothing, clusterRecordSchema],
  /** The node asks the others for a newer record. `from`: only the sidecar at this address, if it knows that one. */
  refreshRecord: [z.object({ from: z.string().optional() }), clusterRecordSchema],

  /** On the leader. The reply shows whether the change was made. */
  job: [
    z.object({ change: jobChangeSchema.optional(), heartbeat: jobOutputSchema.optional() }),
    jobsViewSchema.extend({ output: jobOutputSchema.optional() }),
  ],

  /** Refused if this node's Postgres would refuse them. `without`: its own settings that will be removed. */
  checkSettings: [z.object({ settings: settingsSchema, without: texts }), nothing],
  /** On the leader, if the settings are still `from`. `missed` ends the rollout. */
  putSettings: [
    z.object({ from: settingsSchema, to: settingsSchema, missed: texts.optional() }),
    clusterRecordSchema,
  ],
  /** On the leader. */
  rest: [
    nothing,
    z.object({ settings: restSettingsSchema, secrets: restSecretsSchema.optional(), hasTls: z.boolean() }),
  ],
  putRest: [z.object({ settings: restSettingsSchema, secrets: restSecretsSchema.optional() }), nothing],
  /** On the leader. Without settings nothing changes. */
  tracing: [
    z.object({ settings: restSettingsSchema.optional() }),
    z.object({ settings: restSettingsSchema }),
  ],
  /** What this node's sidecar.json says of its gateway, after the node has got the record of this version. */
  gatewayFile: [z.object({ version: z.number() }), gatewayFileSchema],
  /** On the leader, which asks all nodes for that, and stores what they agree on. */
  takeGatewayFiles: [nothing, nothing],
  /** On the leader, if the values are still `from`. Those of `supersedes` no longer count on their machines. */
  putGateway: [
    z.object({
      from: gatewaySection.optional(),
      to: gatewaySection.extend({ onMachines: clusterRecordSchema.shape.onMachines }),
      supersedes: z.array(gatewayFileSchema),
      /** Null removes it. Absent: it stays. */
      certificate: z.object({ cert: z.string(), key: z.string() }).nullish(),
    }),
    z.object({ version: z.number() }),
  ],
  /** On the leader. */
  logins: [nothing, openLoginsSchema],
  putLogins: [loginsChangeSchema, z.object({ version: z.number() })],
  /** Refuses if this node's Postgres couldn't use these lines, or knows no company logins. */
  checkLogins: [accessLinesSchema, nothing],
  /** Asks a directory or an issuer from this node's machine, as a gateway would. */
  tryLogins: [loginTrialSchema, trialResultSchema],
  /** What a new session sees, after the node has loaded the record of this version. */
  showSettings: [
    z.object({ version: z.number(), names: texts }),
    // `isHigh`: a limit that is above its setting, because the log has it so. A restart alone doesn't lower it.
    z.array(
      z.object({
        name: text,
        value: text.nullable(),
        needsRestart: z.boolean(),
        isHigh: z.boolean().optional(),
      }),
    ),
  ],
  /** `basis`: what a value of the machine follows from. `running`: the value until the next restart. */
  settingSources: [
    nothing,
    z.array(
      z.object({ name: text, value: text, source: text, basis: text.optional(), running: text.optional() }),
    ),
  ],
  /**
   * A step of `quorate leave`. `into` names the stock server, and `attempt` counts the commands for it. `shutdown` is
   * the last record of a leader that has left.
   */
  leave: [
    z.object({ step: z.enum(["look", "hold", "stop", "undo", "close"]), into: text, attempt: z.int() }),
    z.object({
      leads: z.boolean(),
      hasLeft: z.boolean(),
      promisedTerm: z.int(),
      shutdown: z.object({ term: z.int(), lsn: text }).nullable(),
    }),
  ],
  /** On the leader. Returns its LSN. */
  checkpoint: [nothing, text],
  /**
   * A restartpoint at the leader's checkpoint `after`. `ahead`: limits that the next start lowers before the leader has.
   * True if the leader's lower limits wait for a restart.
   */
  prepareLowering: [
    z.object({ after: text.regex(/^[\dA-F]+\/[\dA-F]+$/).optional(), ahead: texts }),
    z.boolean(),
  ],
  /** On the leader: whether this follower may restart now. `insists`: even if commits must wait for it. */
  restartTurn: [z.object({ node: text, insists: z.boolean() }), z.boolean()],
  /** Refused if this node's machine lacks it. */
  checkLocale: [z.object({ locale: text }), nothing],

  /** On the leader. Returns a token. `replaces`: a node's id. */
  invite: [z.object({ wish: joinSpecSchema, replaces: text.optional() }), text],
  /** On the leader. */
  markNode: [z.object({ id: text, as: z.enum(["leaving", "staying", "gone"]) }), clusterRecordSchema],
  /** On the leader of a restored cluster, for which an operator has chosen a policy. */
  dropInheritedPolicy: [nothing, nothing],
  /** What a node got when it joined. It needs no leader. */
  welcome: [z.object({ id: text }), welcomeSchema],
  /** The data of a node that an operator has stopped. */
  putAside: [nothing, nothing],

  ...shardOperations,

  secret: [z.object({ name: z.enum(secretNames) }), text],
  /** Also for the cluster's other nodes. */
  secrets: [nothing, z.object({ states: secretStatesSchema })],
  /** On the leader, if the record still has the version `from`. */
  noteSecret: [z.object({ name: z.enum(rotatable), from: z.int(), state: secretStateSchema }), nothing],
  putSecret: [z.object({ name: z.enum(rotatable), state: secretStateSchema }), nothing],
  issueOperator: [z.object({ name: labelSchema, days: z.int().min(1).max(3_650) }), text],
  /** It signs the logins of the web page. All nodes have the same one. */
  loginKey: [nothing, text],
  /** On the leader. */
  revokeLogins: [revocationSchema, nothing],
  renewCertificates: [nothing, nothing],
  log: [
    z.object({ of: z.enum(["sidecar", "postgres"]), offset: z.int().min(0).nullable() }),
    z.object({ lines: texts, offset: z.number() }),
  ],
  /** The newest lines that match, also from the rotated files. */
  searchLog: [
    z.object({
      of: z.enum(["sidecar", "postgres"]),
      maxLines: z.int().min(0),
      sinceMs: z.number().optional(),
      untilMs: z.number().optional(),
      level: z.enum(logLevels).optional(),
    }),
    z.object({
      lines: z.array(z.object({ timeMs: z.number(), level: z.enum(logLevels).nullable(), line: text })),
      offset: z.number(),
      isCut: z.boolean(),
    }),
  ],

  /** On the leader. It only reads. */
  checkImport: [importSpecSchema, importReportSchema],
  /** On the leader: returns what may be stored in the import's record. */
  sealImport: [importSpecSchema.shape.secret, importSpecSchema.shape.secret],
  /** On the leader: a workflow has been started. */
  lookForWorkflows: [nothing, nothing],

  /** On a follower: it looks for the leader's new slots at once. True while it has yet to get this one. */
  lacksSlot: [z.object({ name: text }), z.boolean()],
  /** On the leader, before a planned change. `checkpoint` begins one; it continues after the answer. */
  prepareHandOver: [
    z.object({ checkpoint: z.boolean() }),
    z.object({
      transactions: z.array(
        z.object({
          pid: z.number(),
          user: z.string(),
          database: z.string(),
          application: z.string(),
          state: z.string(),
          ageMs: z.number(),
          excused: z.boolean(),
        }),
      ),
      sinceCheckpointBytes: z.number(),
      checkpointing: z.boolean(),
    }),
  ],
  /** Which of these locales the node has, its extensions, and the libraries that it preloads. */
  provisions: [
    z.object({ locales: texts.max(1_000) }),
    z.object({ node: text, locales: texts, extensions: texts, preloads: texts }),
  ],
  /** On the leader: the open transactions that have written in more than 64 subtransactions, the oldest first. */
  overflowedTransactions: [
    nothing,
    z.array(
      z.object({
        pid: z.int(),
        user: text,
        database: text,
        application: text,
        xid: text,
        beganMs: z.number(),
      }),
    ),
  ],

  /** On the leader, from a follower whose disk has little room. It holds for some seconds. Null: it has plenty again. */
  followerRoom: [
    z.object({
      node: text,
      room: z
        .object({ freeBytes: z.int(), minFreeBytes: z.int(), flushedLsn: text, appliedLsn: text })
        .nullable(),
    }),
    nothing,
  ],

  /** On the leader. Refused, with the reasons, if something would be lost. `force` accepts that. */
  suspend: [z.object({ force: z.boolean() }), nothing],
  /** On the leader. It changes the fields that are given. */
  putSleep: [sleepSettingsSchema, nothing],
  /** Of this node's Postgres. `busy`: what keeps the node awake, besides sessions. */
  use: [
    nothing,
    z.object({ idleMs: z.number(), sessions: texts, busy: texts, runsWorkflow: z.boolean().optional() }),
  ],
  /** From a leader that is about to suspend the cluster: every member and the archive have all WAL. */
  shedWal: [nothing, nothing],

  ...gatewayOperations,
  ...usageOperations,
  ...inspectionOperations,
  ...inPlaceOperations,
  ...trustOperations,
  ...backupOperations,
  ...bundleOperations,
  ...leadershipOperations,
  ...historyOperations,

  listBackups: [inRepository, z.array(backup)],
  /** `from`: the node whose files are copied, by default this one. `fromLeader`: although a follower takes part. */
  backUp: [
    inRepository.extend({
      type: z.enum(["full", "diff", "incr"]),
      other: otherPostgres.nullable(),
      from: text.optional(),
      fromLeader: z.boolean().optional(),
    }),
    outcome,
  ],
  verifyBackups: [inRepository, outcome],
  /** On home's leader: it lists a common restore point in the repositories. */
  keepPoint: [pointSchema, nothing],
  /** On a node of home. The newest comes last. */
  findPoints: [pointQuerySchema.and(inRepository), z.array(pointSchema)],
  planRestore: [
    inRepository.extend({ target: restoreTarget, set: text.optional() }),
    z.object({
      backup: text,
      segments: z.number(),
      lastSegment: text.optional(),
      archivedUntilMs: z.number(),
      timeline: z.int().optional(),
      abandoned: z.boolean().optional(),
    }),
  ],

  /** Without `binDir`, the installed one. `extensions` has their default versions. */
  findPostgres: [
    z.object({ major: z.int(), binDir: text.optional() }),
    z.object({ binDir: text, version: text, libraries: texts, extensions: z.record(text, text) }),
  ],
  /** Of a major upgrade. `gateways`: those that lease connections of this node. */
  twin: [nothing, z.object({ state: twinStateSchema.nullable(), gateways: texts })],
  /** `bytes`: what it needs on the disk. */
  beginTwin: [
    z.object({ plan: twinPlanSchema, binDir: text, bytes: z.number(), dryRun: z.boolean() }),
    nothing,
  ],
  stageTwin: [twinStageSchema, nothing],
  endTwin: [z.object({ keep: z.boolean() }), nothing],
  /** On the leader of the new cluster, whose nodes change their ports. */
  putNodes: [clusterRecordSchema.pick({ nodes: true }).strip(), nothing],

  /** The PostgreSQL for the next start; without `binDir`, the configured one. Returns its version. */
  usePostgres: [z.object({ binDir: text.optional(), dryRun: z.boolean() }), text],
  /** From the installed files. Postgres continues, and the gateway's clients move to the next gateway. */
  restartSidecar: [
    // `run`: as `describe` told it. A later run of the sidecar does nothing.
    z.object({ dryRun: z.boolean(), run: text.optional() }),
    nothing,
  ],
} as const;

export type { BundleContents, BundleOperation } from "./bundle-operations.ts";
export type Operation = keyof typeof operations;
export type RequestOf<Name extends Operation> = z.output<(typeof operations)[Name][0]>;
export type ReplyOf<Name extends Operation> = z.output<(typeof operations)[Name][1]>;
export type Description = ReplyOf<"describe">;

/** These only look, and a page repeats them. They don't keep a cluster awake, and are logged at the level debug. */
export const observingOperations: ReadonlySet<string> = new Set<Operation>([
  "gateways",
  "gatewayFile",
  "takeGatewayFiles",
  "askGateway",
  "reportGrowth",
  "usage",
  "activity",
  "relations",
  "history",
  "overflowedTransactions",
  "bundles",
  "log",
  "searchLog",
]);

/** For every part of the cluster. All others need an operator's certificate. */
export const openOperations: ReadonlySet<Operation> = new Set([
  "describe",
  "record",
  "refreshRecord",
  "gatewayFile",
  "takeGatewayFiles",
  "fencedLog",
  "lacksSlot",
  "followerRoom",
  "checkpoint",
  "restartTurn",
  "prepareHandOver",
  "provisions",
  "overflowedTransactions",
  "use",
  "shedWal",
  "usedBackups",
  "pauseLeft",
  "keepHistory",
  "readBundle",
  // These need the secret id that an operator has given to the nodes.
  "inPlacePhase",
  "inPlaceRead",
]);
