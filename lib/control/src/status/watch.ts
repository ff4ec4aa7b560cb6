/** quorate status --watch: an event for each change. */
import { once } from "node:events";
import { isDeepStrictEqual } from "node:util";
import { sleep } from "@quorate/common";
import { CohortWatcher } from "@quorate/proto/coordination/cohort-watcher.ts";
import type { Shard } from "../deployment/deployment.ts";
import { describeAll, grpcAddress, pictureFrom, sightingOf } from "../deployment/observe.ts";
import { type JobStatus, jobStatuses, presentJobs, type WorkflowStatus, workflowsOf } from "../jobs/view.ts";
import { reporter } from "../report.ts";
import type { ClusterPicture, Sighting } from "./cluster-status.ts";

/** No event of a node tells of jobs and workflows. */
const lookAtWorkMs = 3_000;

/** Calls `show` after each event, at most once in `pauseMs`; returns a function that ends it. */
export function followPicture(
  cluster: Shard,
  show: (picture: ClusterPicture, sightings: readonly Sighting[]) => void,
  pauseMs = 100,
): () => void {
  const { nodes } = cluster.file;
  let timer: NodeJS.Timeout | undefined;
  const soon = (): void => {
    timer ??= setTimeout(() => {
      timer = undefined;
      const views = new Map(watcher.views().map((view) => [view.address, view]));
      if (watcher.views().some(({ reachable, lastEnd }) => !reachable && lastEnd === undefined)) {
        return; // a node that has not had the time to answer is not missing
      }
      const sightings = nodes.map((node) => {
        const view = views.get(grpcAddress(node));
        return sightingOf(node, view?.reachable ? view.status : undefined, view?.lastEnd?.message);
      });
      show(pictureFrom(cluster, sightings), sightings);
    }, pauseMs);
  };
  const watcher = new CohortWatcher({ watcher: "cli", nowMs: () => performance.now(), onEvent: soon });
  for (const node of nodes) {
    watcher.add(grpcAddress(node));
  }
  return () => {
    clearTimeout(timer);
    watcher.close();
  };
}

export async function watchUntilSignal(cluster: Shard, footer = ""): Promise<undefined> {
  const listener = reporter();
  const ended = new AbortController();
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    process.once(signal, () => ended.abort());
  }
  let picture: ClusterPicture | undefined;
  let work: { jobs: JobStatus[]; workflows: WorkflowStatus[] } = { jobs: [], workflows: [] };
  const show = (): void => void (picture && listener.event({ kind: "status", picture, ...work, footer }));
  const stop = followPicture(cluster, (seen) => {
    picture = seen;
    show();
  });
  const look = async (): Promise<void> => {
    const described = await describeAll(cluster);
    const now = { jobs: jobStatuses(presentJobs(described)), workflows: workflowsOf(described) };
    if (!ended.signal.aborted && !isDeepStrictEqual(now, work)) {
      work = now;
      show();
    }
  };
  const over = once(ended.signal, "abort");
  while (!ended.signal.aborted) {
    await Promise.race([look(), over]);
    await sleep(lookAtWorkMs, ended.signal).catch(() => undefined);
  }
  stop();
}
