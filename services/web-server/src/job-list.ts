/** Pure: the cluster's jobs, whoever began them, together with what only this server knows of its own actions. */
import type { JobStatus } from "@quorate/control/jobs/view.ts";
import type { Job } from "@quorate/web/api.ts";

const states = {
  running: "running",
  interrupted: "running",
  done: "done",
  failed: "failed",
  cancelled: "failed",
} as const;

/** Everybody may see it, so it lacks the error, which may quote a setting. */
export function jobOfCluster({ id, by, command, startedAt, state, step }: JobStatus): Job {
  const notes = {
    running: step,
    interrupted: "interrupted",
    cancelled: "cancelled",
    done: null,
    failed: step,
  };
  return { id, by, command, startedAt, state: states[state], step: notes[state], lines: [] };
}

/** Newest first. An own action has the later news, unless its worker has died. */
export function mergeJobs(own: readonly Job[], stored: readonly Job[]): Job[] {
  const merged = own.map((job) => {
    const same = stored.find(({ id }) => id === job.id);
    if (same === undefined) {
      return job;
    }
    return job.hasLostWorker === true
      ? { ...same, lines: job.lines }
      : { ...job, step: job.state === "running" ? (same.step ?? null) : null };
  });
  const others = stored.filter(({ id }) => !own.some((job) => job.id === id));
  return [...merged, ...others].sort((a, b) => b.startedAt.localeCompare(a.startedAt));
}
