/** Jobs: long operations, as the cluster's record keeps them (docs/internals/decisions.md#0034-jobs-are-in-the-record). */
import { z } from "zod";

const text = z.string();
const values = z.record(text, z.unknown());

/** One process, for one epoch. */
const runnerSchema = z.looseObject({
  id: text,
  /** By this, a command on the same machine sees that the process has ended. */
  process: text,
  isController: z.boolean(),
  /** Who starts a controller: the leader's sidecar, or whoever keeps the directory that has the request. */
  continuedBy: z.enum(["leader", "directory"]),
  /** After this time without a heartbeat, another runner may take over. */
  leaseMs: z.int().positive(),
});
export type Runner = z.infer<typeof runnerSchema>;

/** Every part of the cluster may read it, so it has no passwords and no tokens. */
const requestSchema = z.looseObject({
  id: z.uuid(),
  /** Of the operation. */
  name: text,
  input: values,
  /** As the command named it. */
  shard: text.optional(),
  /** Then home keeps it. */
  isForAllShards: z.boolean(),
  /** For people. */
  command: text,
  by: text,
});

export const jobSchema = requestSchema.extend({
  /** The cluster that it belongs to. A copy of that cluster ignores it. */
  origin: text,
  startedAt: text,
  state: z.enum(["running", "done", "failed", "cancelled"]),
  isCancelling: z.boolean(),
  /** It has failed while no person watched, and none has looked at it since. */
  isAbandoned: z.boolean(),
  /** It rises at each takeover. Only the runner of the present one can write. */
  epoch: z.int(),
  runner: runnerSchema,
  /** By controllers. */
  attempts: z.int(),
  step: text.nullable(),
  /** What the next runner must know. */
  memory: values,
  error: z.looseObject({ code: text, message: text }).nullable(),
});
export type Job = z.infer<typeof jobSchema>;

const own = { id: text, epoch: z.int() };

export const jobChangeSchema = z.discriminatedUnion("kind", [
  z.object({ kind: z.literal("begin"), request: requestSchema, runner: runnerSchema }),
  // `isGone`: the caller knows that the runner has stopped, so its lease needn't run out.
  z.object({ kind: z.literal("takeOver"), ...own, runner: runnerSchema, isGone: z.boolean() }),
  z.object({ kind: z.literal("step"), ...own, step: text.optional(), memory: values }),
  // `isFinal`: another attempt would fail, too.
  z.object({
    kind: z.literal("end"),
    ...own,
    state: z.enum(["done", "failed", "cancelled"]),
    error: jobSchema.shape.error,
    isFinal: z.boolean(),
  }),
  z.object({ kind: z.literal("cancel"), id: text, isGone: z.boolean() }),
]);
export type JobChange = z.infer<typeof jobChangeSchema>;

/** What a runner has said. It may have a token, so it stays in the leader's memory, and only operators get it. */
export const jobOutputSchema = z.object({
  ...own,
  /** Of all lines in this epoch. `lines` are the last ones. */
  count: z.int(),
  lines: z.array(text),
  result: values.optional(),
});
export type JobOutput = z.infer<typeof jobOutputSchema>;

export const jobsViewSchema = z.object({
  /** Newest first. At most one runs. */
  jobs: z.array(jobSchema),
  /** This node can commit, so its list is the present one. */
  isLeader: z.boolean(),
  /** The lease of the running job has run out. */
  isSilent: z.boolean(),
});
export type JobsView = z.infer<typeof jobsViewSchema>;

export const maxJobAttempts = 3;

/** In a job's memory: it has left the rest of its work to the orchestrators, so their repairs don't wait for it. */
export const waitsForRepairKey = "waits for a repair";

/**
 * In a job's memory: clients wait for its next steps. Those steps must be safe even if two runners take them at once,
 * because the leader then replaces a silent runner before that runner's own lease has run out.
 */
export const holdsClientsKey = "holds clients";
/** A gateway holds a request for 30 s, which must also cover an election and the start of a controller. */
const maxSilenceWhileHoldingMs = 5_000;

export const holdsClients = ({ memory }: Pick<Job, "memory">): boolean => memory[holdsClientsKey] === true;

/** How long the leader waits for a heartbeat before another runner may take over. */
export const maxSilenceMs = (job: Pick<Job, "runner" | "memory">): number =>
  Math.min(job.runner.leaseMs, holdsClients(job) ? maxSilenceWhileHoldingMs : Infinity);

export const runningJob = (jobs: readonly Job[]): Job | undefined =>
  jobs.find(({ state }) => state === "running");

/** The argument of a controller. `dir`: a node's directory, or that of a local cluster. */
export type ControllerRequest = Pick<Job, "id" | "name" | "input"> & {
  readonly target: { readonly dir: string; readonly shard?: string };
};
