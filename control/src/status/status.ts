/** quorate status [--json] [--watch] */

import { codeOf, messageOf } from "@quorate/common";
import { CohortWatcher } from "@quorate/orchestrator/shell/cohort-watcher.ts";
import { shareConnections } from "@quorate/proto";
import { describeAll, grpcAddress, isDown, sightingOf, takePicture } from "../deployment/observe.ts";
import { findShardOrHome, type Target } from "../deployment/target.ts";
import { homeDirOf, type OpenCluster } from "../providers/local/files.ts";
import { shellWord } from "../report.ts";
import {
  type ClusterPicture,
  formatPicture,
  pictureJson,
  pictureOf,
  type Sighting,
} from "./cluster-status.ts";
import { lastFailedChange } from "./no-leader.ts";
import { versionLines, warningsOf } from "./versions.ts";

/** Like a service manager's: nothing of it runs. */
export const exitNotRunning = 3;

export async function status(options: Target & { json?: boolean; watch?: boolean }): Promise<number> {
  if (options.watch !== true) {
    shareConnections();
  }
  const cluster = await findShardOrHome(options).catch((error: unknown) => {
    if (codeOf(error) !== "node_unreachable") {
      throw error;
    }
    console.error(`quorate: ${messageOf(error)}`);
  });
  if (cluster === undefined) {
    return exitNotRunning;
  }
  const { remote } = cluster;
  const json = options.json === true;
  if (cluster.file.shards !== undefined && options.shard === undefined) {
    const { showShards, watchShards } = await import("../shards/status.ts");
    return options.watch === true ? watchShards(cluster, json).then(() => 0) : showShards(cluster, json);
  }
  if (options.watch === true) {
    await watchUntilSignal(cluster, json);
    return 0;
  }
  const [picture, described] = await Promise.all([takePicture(cluster), describeAll(cluster)]);
  if (
    !json &&
    remote !== true &&
    isDown(picture) &&
    picture.nodes.every(({ diskFull }) => diskFull === null)
  ) {
    console.log(
      `cluster ${picture.cluster}: not running. Start it with: quorate up --dir ${shellWord(homeDirOf(cluster))}`,
    );
    return exitNotRunning;
  }
  const warnings = [
    ...(await lastFailedChange(cluster, picture)),
    ...warningsOf(picture, described, cluster.inFleet && "fleet"),
  ];
  if (json) {
    const versions = Object.fromEntries(described.map((each) => [each.node, each.versions]));
    console.log(pictureJson(picture, 2, { versions, warnings }));
  } else {
    console.log([formatPicture(picture), "", ...versionLines(described), ...warnings].join("\n").trimEnd());
  }
  return picture.nodes.every((node) => node.problem !== null) ? exitNotRunning : 0;
}

/** Calls `show` after each event, at most once in `pauseMs`; returns a function that ends it. */
export function followPicture(
  cluster: OpenCluster,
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
      show(pictureOf(cluster.file.cluster, sightings, cluster.remote), sightings);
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

/** On a terminal the picture is redrawn in place; elsewhere each change is printed (--json: one per line). */
export async function watchUntilSignal(cluster: OpenCluster, json: boolean, footer = ""): Promise<void> {
  const stop = followPicture(cluster, (picture) => {
    if (json) {
      console.log(pictureJson(picture));
    } else if (process.stdout.isTTY) {
      process.stdout.write(`\x1b[H\x1b[2J${formatPicture(picture)}\n${footer}`);
    } else {
      console.log(`${formatPicture(picture)}\n`);
    }
  });
  await new Promise<void>((resolve) => {
    for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
      process.once(signal, () => resolve());
    }
  });
  stop();
}
