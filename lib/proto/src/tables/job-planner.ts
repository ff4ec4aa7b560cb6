/** Pure: how the list of a shard's jobs changes. A change that is repeated, or comes too late, does nothing. */
import { type Job, type JobChange, maxJobAttempts, runningJob } from "@quorate/config/jobs.ts";

export type JobFacts = {
  readonly origin: string;
  /** In ISO 8601. */
  readonly now: string;
  /** The lease of the running job has run out. */
  readonly isSilent: boolean;
};

/** The record goes to every node at each change, so it keeps few. Abandoned ones stay twice as long. */
const maxJobs = 5;

const ended = (job: Job, state: Job["state"]): Job => ({ ...job, state, isCancelling: false, memory: {} });
const abandoned = (job: Job): Job => ({ ...ended(job, "failed"), isAbandoned: true });

function changed(job: Job, change: Exclude<JobChange, { kind: "begin" }>, { isSilent }: JobFacts): Job {
  if (job.state !== "running") {
    return change.kind === "cancel" && job.isAbandoned ? { ...job, isAbandoned: false } : job;
  }
  if (change.kind === "cancel") {
    return isSilent || change.isGone ? ended(job, "cancelled") : { ...job, isCancelling: true };
  }
  if (change.epoch !== job.epoch) {
    return job;
  }
  switch (change.kind) {
    case "takeOver": {
      const { runner, isGone } = change;
      if (!isSilent && !isGone) {
        return job;
      }
      if (job.isCancelling) {
        return ended(job, "cancelled");
      }
      if (runner.isController && !isGone && job.attempts >= maxJobAttempts) {
        return abandoned({ ...job, error: { code: "job_failed", message: "its controller has stopped" } });
      }
      // A controller that renews its own lease is still in the same attempt.
      const attempts = runner.isController ? job.attempts + Number(!isGone) : 0;
      return { ...job, epoch: job.epoch + 1, runner, attempts };
    }
    case "step":
      return { ...job, step: change.step ?? job.step, memory: { ...job.memory, ...change.memory } };
    case "end": {
      const next = { ...job, error: change.error };
      if (change.state !== "failed" || !job.runner.isController) {
        return ended(next, change.state);
      }
      // The next attempt begins when the lease has run out.
      return change.isFinal || job.attempts >= maxJobAttempts ? abandoned(next) : next;
    }
    default:
      return change satisfies never;
  }
}

/** Leaves out the jobs of another cluster, which came here with a copy of its data. */
export const jobsOf = (jobs: readonly Job[] | undefined, origin: string): Job[] =>
  (jobs ?? []).filter((job) => job.origin === origin);

export function changeJobs(jobs: readonly Job[], change: JobChange, facts: JobFacts): Job[] {
  if (change.kind !== "begin") {
    const next = jobs.map((job) => (job.id === change.id ? changed(job, change, facts) : job));
    const [newest] = next;
    // Who has repeated a failed job with success has dealt with it. A command names its node or shard, but no values.
    return next.map((job) =>
      newest?.state === "done" && job.command === newest.command ? { ...job, isAbandoned: false } : job,
    );
  }
  const { request, runner } = change;
  if (runningJob(jobs) !== undefined || jobs.some(({ id }) => id === request.id)) {
    return [...jobs];
  }
  const job: Job = {
    ...request,
    origin: facts.origin,
    startedAt: facts.now,
    state: "running",
    isCancelling: false,
    isAbandoned: false,
    epoch: 1,
    runner,
    attempts: 0,
    step: null,
    memory: {},
    error: null,
  };
  const older = jobs.filter(({ isAbandoned }, at) => isAbandoned || at + 1 < maxJobs);
  return [job, ...older].slice(0, 2 * maxJobs);
}
