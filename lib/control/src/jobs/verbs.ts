/** quorate job list | cancel */
import { poll } from "@quorate/common";
import { runningJob } from "@quorate/config/jobs.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { takeAwakePicture, takeLivePicture } from "../deployment/observe.ts";
import { listedShards } from "../deployment/shard-set.ts";
import { isForAllShards, type Target } from "../deployment/target.ts";
import { cliErrors } from "../error-codes.ts";
import { done, note, say } from "../report.ts";
import { formatTable } from "../status/cluster-status.ts";
import { hasEnded } from "./runner.ts";
import { lookAtJobs, storeOf } from "./store.ts";
import { jobStatuses } from "./view.ts";

const askTimeoutMs = 10_000;
/** A runner's step, and then its lease. */
const endTimeoutMs = 60_000;

async function lookAtAll(cluster: Deployment, target: Target) {
  const shards = isForAllShards(cluster, target) ? await listedShards(cluster) : [cluster];
  return Promise.all(shards.map(async (shard) => ({ shard, seen: await lookAtJobs(shard) })));
}

export async function listJobs(cluster: Deployment, target: Target) {
  await takeLivePicture(cluster);
  const jobs = (await lookAtAll(cluster, target))
    .flatMap(({ seen }) => jobStatuses(seen))
    .sort((a, b) => b.startedAt.localeCompare(a.startedAt));
  const rows = jobs.map(({ startedAt, state, by, command, step, error }) => [
    startedAt,
    state,
    by,
    command,
    (state === "done" ? null : (error ?? step))?.split("\n")[0] ?? "",
  ]);
  note(
    rows.length === 0
      ? "The cluster has had no jobs."
      : formatTable([["STARTED", "STATE", "BY", "COMMAND", "NOTE"], ...rows]).join("\n"),
  );
  return { jobs };
}

/** Cancels the running jobs, and dismisses those that have failed while nobody watched. */
export async function cancelJobs(cluster: Deployment, target: Target) {
  await takeLivePicture(cluster);
  const cancelled: string[] = [];
  for (const { shard, seen } of await lookAtAll(cluster, target)) {
    const store = storeOf(shard, async () => shard, seen.address);
    for (const job of seen.jobs.filter(({ state, isAbandoned }) => state === "running" || isAbandoned)) {
      await takeAwakePicture(shard);
      // Repeated, because a runner that has died ends the job only through its lease.
      const isOver = async (): Promise<boolean> => {
        const change = { kind: "cancel", id: job.id, isGone: hasEnded(job.runner) } as const;
        const reply = await store.ask({ change }, askTimeoutMs);
        if (reply === undefined) {
          throw cliErrors.error("refused", "the leader's release has no jobs, so this one doesn't continue");
        }
        return runningJob(reply.jobs)?.id !== job.id;
      };
      await poll(isOver, { what: `"${job.command}" to stop`, timeoutMs: endTimeoutMs, intervalMs: 300 });
      const stopped =
        'has stopped. Its completed steps are not undone: see "quorate status", or run it again to finish it';
      say(`"${job.command}" ${job.isAbandoned ? "is dismissed" : stopped}`);
      cancelled.push(job.id);
    }
  }
  if (cancelled.length === 0) {
    const isOnlyShard = cluster.file.shards !== undefined && target.shard !== undefined;
    say(`No job is unfinished.${isOnlyShard ? " For a job over all shards, leave out --shard." : ""}`);
  }
  return done({ cancelled });
}
