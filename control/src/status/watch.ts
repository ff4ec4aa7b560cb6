/** quorate status --watch: an event for each change. */
import { CohortWatcher } from "@quorate/orchestrator/shell/cohort-watcher.ts";
import { isLocal, type Shard } from "../deployment/deployment.ts";
import { grpcAddress, sightingOf } from "../deployment/observe.ts";
import { reporter } from "../report.ts";
import { type ClusterPicture, pictureOf, type Sighting } from "./cluster-status.ts";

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
      show(pictureOf(cluster.file.cluster, sightings, isLocal(cluster) ? undefined : true), sightings);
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
  const stop = followPicture(cluster, (picture) => void listener.event({ kind: "status", picture, footer }));
  await new Promise<void>((resolve) => {
    for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
      process.once(signal, () => resolve());
    }
  });
  stop();
}
