/** Messages of the control socket (sidecar/control-socket.md): what the extension sends, checked. */
import { isNodeId, type Lsn, lsn, type NodeId, parseLsn, type Term, term } from "@quorate/consensus/types.ts";
import { type ExtensionState, extensionStates, type NodeStatus, type RulesetText } from "@quorate/proto";
import { z } from "zod";

const termSchema = z.number().int().min(0).max(0xffffffff).transform(term);
const count = z.number().int().min(0);
const lsnSchema = z.string().transform((text, ctx): Lsn => {
  const value = parseLsn(text);
  if (value === null) {
    ctx.addIssue({ code: "custom", message: `not an LSN: ${JSON.stringify(text)}` });
  }
  return value ?? lsn(0);
});
/** Absent, null and 0/0 all mean "unknown". */
const maybeLsn = lsnSchema
  .nullish()
  .transform((value): Lsn | null => (value === null || value === undefined || value === 0n ? null : value));
const maybeNode = z
  .string()
  .nullish()
  .transform((text): NodeId | null => (typeof text === "string" && isNodeId(text) ? text : null));
const maybeText = z
  .string()
  .nullish()
  .transform((text) => (text === undefined || text === "" ? null : text));
const position = z.object({ term: termSchema, lsn: lsnSchema });
/** A ruleset comes with the term and the end of its record, if the extension reports them. */
const ruleset = z
  .object({ version: count, text: z.string(), term: termSchema.nullish(), lsn: maybeLsn })
  .transform(({ version, text, term: ofTerm, lsn: end }): RulesetText => {
    const known = typeof ofTerm === "number" && end !== null;
    return { version, text, ...(known ? { recordedAt: { term: ofTerm, lsn: end } } : {}) };
  });

/** These fields are in both the extension's status and the sidecar's own. */
type SharedStatus = Pick<
  NodeStatus,
  | "systemIdentifier"
  | "term"
  | "fenceTerm"
  | "inRecovery"
  | "consistent"
  | "position"
  | "commitLsn"
  | "termStartLsn"
  | "oldestLsn"
  | "receivedLsn"
  | "flushedLsn"
  | "appliedLsn"
  | "rule"
  | "joint"
  | "ruleset"
  | "pending"
  | "leader"
  | "receiver"
  | "followers"
  | "refused"
  | "quiesced"
  | "waiting"
>;

export type ControlStatus = SharedStatus & {
  readonly node: string;
  readonly state: ExtensionState;
  readonly pid: number;
  /** This is the setting quorate.lease. Zero means that there are no leases. */
  readonly leaseMs: number;
  /** This is the time since the start of the postmaster. */
  readonly upMs: number;
  /** This is the age of the data. It is null if no leader has said what was committed since Postgres started. */
  readonly stalenessMs: number | null;
  /** A write or flush of WAL has been under way for this long. It is 0 if there is none. */
  readonly walWriteAgeMs: number;
  /** By how much the control worker woke too late, at worst, in the last second. */
  readonly lateMs: number;
  /** What Postgres has read from its disks and written to them since its start. It is up to five seconds old. */
  readonly ioBytes?: number | undefined;
  readonly awaitsSnapshot?: boolean | undefined;
  readonly lastError?: string | undefined;
  /** What is left of the pause of which `pauseFailover` has told. */
  readonly failoverPausedMs: number;
  /** Postgres refuses growth below this much free space. */
  readonly minFreeBytes: number;
};

/** An absent or null duration counts as 0. */
const maybeMs = z
  .number()
  .nullish()
  .transform((ms) => Math.max(0, Math.round(ms ?? 0)));
/** An unknown age ("never") counts as very old. Compare with this value to tell them apart. */
export const unknownAgeMs = 0xffffffff;
const age = z
  .number()
  .nullish()
  .transform((ms) =>
    ms === null || ms === undefined || ms < 0 ? unknownAgeMs : Math.min(Math.floor(ms), unknownAgeMs),
  );

/** Any client may stream WAL, for example pg_receivewal. Only one that is named like a node counts as a follower. */
const followerSchema = z.object({
  node: maybeNode,
  member: z.boolean(),
  life: maybeText,
  ignored: maybeText,
  pid: count,
  timeline: termSchema,
  writtenLsn: maybeLsn,
  flushedLsn: maybeLsn,
  appliedLsn: maybeLsn,
  replyAgeMs: age,
});
type ParsedFollower = z.infer<typeof followerSchema>;

function isNamed(follower: ParsedFollower): follower is ParsedFollower & { node: NodeId } {
  return follower.node !== null;
}

export const controlStatusSchema: z.ZodType<ControlStatus, unknown> = z.object({
  node: z.string(),
  systemIdentifier: z
    .union([z.string(), z.number().transform(String)])
    .nullish()
    .transform((text) => (text === undefined || text === "" ? null : text)),
  state: z.enum(extensionStates),
  term: termSchema,
  fenceTerm: termSchema,
  pid: count,
  inRecovery: z.boolean(),
  consistent: z.boolean(),
  upMs: maybeMs,
  position: position.nullish().transform((value) => value ?? null),
  commitLsn: maybeLsn,
  termStartLsn: maybeLsn,
  oldestLsn: maybeLsn,
  receivedLsn: maybeLsn,
  flushedLsn: maybeLsn,
  appliedLsn: maybeLsn,
  rule: maybeText,
  joint: z
    .array(z.string())
    .nullish()
    .transform((rules) => rules ?? []),
  ruleset: ruleset.nullish().transform((value) => value ?? null),
  pending: ruleset.nullish().transform((value) => value ?? null),
  leader: maybeNode,
  receiver: z
    .object({
      state: z.enum(["streaming", "connecting", "stopped"]),
      timeline: termSchema,
      lastMessageAgeMs: age,
    })
    .nullish()
    .transform((value) => value ?? null),
  followers: z.array(followerSchema).transform((all) => all.filter(isNamed)),
  refused: z
    .array(z.object({ node: maybeNode, ageMs: age }))
    .nullish()
    .transform((all) => (all ?? []).flatMap(({ node, ageMs }) => (node === null ? [] : [{ node, ageMs }]))),
  quiesced: z.boolean(),
  waiting: count,
  leaseMs: maybeMs,
  stalenessMs: z
    .number()
    .nullish()
    .transform((ms) => (ms === null || ms === undefined || ms < 0 ? null : Math.round(ms))),
  walWriteAgeMs: maybeMs,
  lateMs: maybeMs,
  ioBytes: z.number().optional(),
  awaitsSnapshot: z.boolean().optional(),
  lastError: z.string().optional(),
  failoverPausedMs: count.default(0),
  minFreeBytes: count.default(0),
});

export const fenceResultSchema = z.object({
  /** This is null if recovery hasn't found the end of the WAL yet. */
  position: position.nullish().transform((value) => value ?? null),
  commitLsn: maybeLsn,
  lostUpTo: position.optional(),
  ruleset: ruleset.nullish().transform((value) => value ?? null),
  tailRulesets: z
    .array(ruleset)
    .nullish()
    .transform((value) => value ?? []),
  status: controlStatusSchema,
});

export const positionResultSchema = z.object({ position });
export const lsnResultSchema = z.object({ lsn: maybeLsn });
export const statusResultSchema = z.object({ status: controlStatusSchema });
export const emptyResultSchema = z.object({});

/** A line from the extension is one of these. */
export const eventSchema = z.object({ event: z.literal("status"), status: controlStatusSchema });
export const answerSchema = z.union([
  z.looseObject({ id: z.number(), ok: z.literal(true) }),
  z.object({ id: z.number(), ok: z.literal(false), code: z.string(), message: z.string() }),
]);

export type ControlCommand =
  | { readonly cmd: "status" }
  | { readonly cmd: "watch"; readonly intervalMs: number }
  | { readonly cmd: "fence"; readonly term: Term }
  | { readonly cmd: "follow"; readonly term: Term; readonly leader: NodeId; readonly conninfo: string }
  | {
      readonly cmd: "fetch";
      readonly term: Term;
      readonly from: NodeId;
      readonly conninfo: string;
      readonly target: { readonly term: Term; readonly lsn: string };
    }
  | {
      readonly cmd: "elect";
      readonly term: Term;
      readonly rule: string;
      readonly joint: readonly string[];
      readonly ruleset: RulesetText;
    }
  | {
      readonly cmd: "ruleset";
      readonly term: Term;
      readonly version: number;
      readonly rule: string;
      readonly text: string;
      readonly timeoutMs: number;
    }
  | { readonly cmd: "dropSlots"; readonly term: Term; readonly timeoutMs: number }
  | {
      readonly cmd: "allowGrowth";
      readonly nodes: string;
      readonly bytes: number;
      readonly exhausted: boolean;
      readonly timeoutMs: number;
    }
  | { readonly cmd: "pauseFailover"; readonly leftMs: number }
  | { readonly cmd: "probeDisk" }
  | { readonly cmd: "quiesce"; readonly on: boolean; readonly timeoutMs: number };
