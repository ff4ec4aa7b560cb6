/**
 * Runs a row as a job of its shard, or of home if it is for all shards. It runs without one if a node's release has no
 * jobs, or if no node can commit: then it may be the repair.
 */
import { codeOf, messageOf, poll, sleep } from "@quorate/common";
import { holdsClients, type Job, runningJob } from "@quorate/config/jobs.ts";
import type { z } from "zod";
import type { Deployment } from "../deployment/deployment.ts";
import { takeAwakePicture } from "../deployment/observe.ts";
import { listedShards, openShard } from "../deployment/shard-set.ts";
import { isForAllShards, type Target } from "../deployment/target.ts";
import { done, say, warn } from "../report.ts";
import { audited } from "../status/events.ts";
import { busyWith, type Caller, isSame, type JobCall, JobDriver, type JobPlace } from "./driver.ts";
import { removeRequest, writeRequest } from "./requests.ts";
import { hasEnded } from "./runner.ts";
import { type JobStore, lookAtJobs, type SeenJobs, storeOf } from "./store.ts";
import { commandOf, essenceOf } from "./view.ts";

export type JobRules<Input> = {
  /** If this returns false, the operation runs without a job this time. */
  when?(cluster: Deployment, input: Input): boolean;
  /** Whether an error with this code only means that an earlier runner has finished the work. */
  isDone?(code: string | undefined, cluster: Deployment, input: Input): boolean;
};

/** What a job needs of a row in the table of operations. */
type JobRow = {
  readonly scope: string;
  readonly input: z.ZodObject;
  readonly job?: true | JobRules<Record<string, unknown>>;
  run(cluster: Deployment, input: Record<string, unknown>, target: Target): Promise<object | undefined>;
};

export type RowCall = {
  readonly name: string;
  readonly row: JobRow;
  readonly input: Record<string, unknown>;
  readonly target: Target;
  readonly cluster: Deployment;
  /** The cluster as it is at that moment. */
  readonly find: () => Promise<Deployment>;
  readonly caller: Caller | undefined;
};

/** A leader that has just begun, or whose machine is busy, may not hear its followers yet. */
const settleMs = 5_000;
/** A shard that is down must not hold up the others. */
const otherShardsMs = 10_000;
const cancelAgainMs = 1_000;
const leaderTimeoutMs = 60_000;

async function findLeader(cluster: Deployment, mayWake: boolean): Promise<SeenJobs> {
  let seen = await lookAtJobs(cluster);
  if (seen.isLeader || !seen.isSupported || !mayWake) {
    return seen;
  }
  const picture = await takeAwakePicture(cluster).catch(() => undefined);
  if (picture !== undefined && (picture.leader !== null || runningJob(seen.jobs) !== undefined)) {
    const leads = async (): Promise<boolean> => {
      seen = await lookAtJobs(cluster);
      return seen.isLeader;
    };
    await poll(leads, { what: "a leader", timeoutMs: settleMs, intervalMs: 200 }).catch(() => undefined);
  }
  return seen;
}

async function hasLeaderSoon(store: JobStore): Promise<boolean> {
  say(`this command's job is under way: waiting up to ${leaderTimeoutMs / 1_000} s for a leader`);
  return (await store.ask({}, leaderTimeoutMs).catch(() => undefined)) !== undefined;
}

/** A job is stored before this looks. So of two that begin at once, at least one sees the other. */
async function conflictingJob(cluster: Deployment, isForAll: boolean): Promise<Job | undefined> {
  const [home] = cluster.file.shards ?? [];
  if (home === undefined || (!isForAll && home === cluster.file.cluster)) {
    return undefined;
  }
  const look = async (): Promise<Job | undefined> => {
    const others = isForAll ? (await listedShards(cluster)).slice(1) : [await openShard(cluster, home)];
    const views = await Promise.all(others.map(lookAtJobs));
    return views
      .flatMap(({ jobs, isLeader }) => (isLeader ? (runningJob(jobs) ?? []) : []))
      .find((job) => isForAll || job.isForAllShards);
  };
  const looked = new AbortController();
  return Promise.race([look(), sleep(otherShardsMs, looked.signal).then(() => undefined)])
    .catch(() => undefined)
    .finally(() => looked.abort());
}

/** It must not continue when a node leads again, because it may be what the repair undoes. */
async function replacing<T>(job: Job, store: JobStore, repair: () => Promise<T>): Promise<T> {
  warn(`warning: this runs without a job. It cancels "${job.command}" as soon as a node can commit`);
  const cancel = (): Promise<unknown> =>
    store.ask({ change: { kind: "cancel", id: job.id, isGone: true } }, 0).catch(() => undefined);
  const timer = setInterval(cancel, cancelAgainMs);
  try {
    return await repair();
  } finally {
    clearInterval(timer);
    await cancel();
  }
}

function placeOf({ name, row, input, target, cluster, find }: RowCall, store: JobStore): JobPlace {
  const dir = cluster.provider.jobsDir?.(cluster);
  const { shard, tenant } = target;
  return {
    store,
    continuedBy: dir === undefined ? "leader" : "directory",
    async keepRequest(id) {
      if (dir !== undefined) {
        await writeRequest(dir, { id, name, input, shard, tenant }).catch((error: unknown) =>
          warn(`warning: if this command is interrupted, it must be repeated: ${messageOf(error)}`),
        );
      }
    },
    dropRequest: (id) => (dir === undefined ? undefined : removeRequest(dir, id)),
    async work(isResumed) {
      const now = isResumed ? await find() : cluster;
      const other = await conflictingJob(now, isForAllShards(now, target));
      if (other !== undefined) {
        throw busyWith(other);
      }
      try {
        return await row.run(now, input, target);
      } catch (error) {
        if (!isResumed || row.job === true || row.job?.isDone?.(codeOf(error), now, input) !== true) {
          throw error;
        }
        say("nothing was left to do");
        return done();
      }
    },
  };
}

/** The first Ctrl-C cancels, the second doesn't wait for the step, and the third ends the process. */
async function driveAtTerminal(driver: JobDriver): Promise<object | undefined> {
  let count = 0;
  const cancel = (): void => {
    driver.cancel();
    count += 1;
    if (count === 2) {
      process.off("SIGINT", cancel);
    }
  };
  process.on("SIGINT", cancel);
  return driver.drive().finally(() => process.off("SIGINT", cancel));
}

export async function runAsJob(call: RowCall): Promise<object | undefined> {
  const { name, row, input, target, cluster, find, caller } = call;
  const { shard, tenant } = target;
  const job: JobCall = {
    name,
    input: essenceOf(input),
    shard,
    isForAllShards: isForAllShards(cluster, target) || row.scope === "all",
    command: commandOf(name, row.input, input, { shard, tenant }),
  };
  const isController = caller?.kind === "controller";
  const seen = await findLeader(cluster, !isController);
  const store = storeOf(cluster, find, seen.address);
  const unfinished = runningJob(seen.jobs);
  // The job itself may be why no node leads, as when it restarts a single node. One that holds clients must not be
  // cancelled even if its runner has ended, because nobody would release them.
  const follows =
    !isController &&
    unfinished !== undefined &&
    isSame(unfinished, job) &&
    (holdsClients(unfinished) || !hasEnded(unfinished.runner));
  if (seen.isSupported && (seen.isLeader || (follows && (await hasLeaderSoon(store))))) {
    const driver = new JobDriver(job, placeOf(call, store), caller);
    return caller === undefined ? driveAtTerminal(driver) : driver.drive();
  }
  if (isController) {
    return undefined;
  }
  const work = () => audited(cluster, "job", job.command, () => row.run(cluster, input, target));
  return unfinished === undefined ? work() : replacing(unfinished, store, work);
}
