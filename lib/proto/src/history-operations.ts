/** The rows of operations.ts for the history of a cluster, and the records that nodes store and send each other. */
import { z } from "zod";

const name = z.string().max(200);
const text = z.string().max(1_000);
const timeMs = z.int().min(0).max(8e15);
const series = z.array(z.number().nullable());

/** What a query or a tenant has cost. `text` is the normalised statement, or the tenant's key. */
const costSchema = z.object({ database: name, text, calls: z.number(), ms: z.number() });
export type Cost = z.infer<typeof costSchema>;

const blockerSchema = z.object({
  pid: z.int(),
  user: name,
  database: name,
  application: name,
  state: name,
  query: text,
  waitingQuery: text,
  waiting: z.int(),
  waitSeconds: z.number(),
});
export type SampledBlocker = z.infer<typeof blockerSchema>;

/** It covers `sampleMs` from `at` on. A figure that couldn't be measured is absent. */
const sampleSchema = z.object({
  kind: z.literal("sample"),
  node: name,
  at: timeMs,
  figures: z.record(name, z.number()),
  queries: z.array(costSchema).max(100),
  tenants: z.array(costSchema).max(100),
  blockers: z.array(blockerSchema).max(10),
});
export type Sample = z.infer<typeof sampleSchema>;

const markSchema = z.object({
  kind: z.literal("mark"),
  node: name,
  at: timeMs,
  what: name,
  text,
  /** This replaces `text` for those who may see values, such as the arguments of a job. */
  fullText: text.optional(),
  /** The term that a leader has begun. */
  term: z.int().optional(),
});
export type MarkRecord = z.infer<typeof markSchema>;

export type HistoryRecord = Sample | MarkRecord;

/** The costs on one side of a moment. `samples` counts those in which the gateway has answered. */
const sideSchema = z.object({
  samples: z.int(),
  ms: z.number(),
  queries: z.array(costSchema),
  tenants: z.array(costSchema),
});
export type Side = z.infer<typeof sideSchema>;

const periods = z.array(z.tuple([timeMs, timeMs]));

/** What one node knows of the past of a node, which is either itself or one that sends it copies. */
const summarySchema = z.object({
  node: name,
  /** The periods that have samples, and those in which PostgreSQL has answered, too. */
  sampled: periods,
  answered: periods,
  /** For each figure, the value of each step, and the number of samples from which that comes. */
  figures: z.record(name, z.object({ values: series, counts: z.array(z.int()) })),
  before: sideSchema,
  after: sideSchema,
  blockers: z.array(blockerSchema.extend({ fromMs: timeMs, toMs: timeMs })),
  marks: z.array(markSchema),
  omittedMarks: z.int(),
});
export type NodeSummary = z.infer<typeof summarySchema>;

const rangeSchema = z.object({
  sinceMs: timeMs,
  atMs: timeMs,
  stepMs: z.int().min(1),
  steps: z.int().min(1).max(1_000),
  /** Marks are wanted up to this time, even if it is in a sample that isn't finished. */
  marksUntilMs: timeMs.optional(),
});
export type HistoryRange = z.infer<typeof rangeSchema>;

export const historyOperations = {
  /** It reads only the node's disk. `events` has the lines of the audit trail from that time. */
  history: [rangeSchema, z.object({ nodes: z.array(summarySchema), events: z.array(z.string()) })],
  /** From another node, so that its history outlasts its machine. */
  keepHistory: [
    z.object({ records: z.array(z.discriminatedUnion("kind", [sampleSchema, markSchema])).max(1_000) }),
    z.object({}),
  ],
} as const;
