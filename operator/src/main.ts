/** `quorate operator` runs one reconciler for each Cluster (docs/kubernetes.md). */
import { KubeConfig, type KubernetesObject, type V1Node } from "@kubernetes/client-node";
import { createLogger } from "@quorate/common";
import { Command } from "commander";
import { labels } from "./names.ts";
import { Api, type Kind } from "./shell/api.ts";
import { Jobs } from "./shell/jobs.ts";
import { OwnedObjects } from "./shell/owned-objects.ts";
import { Reconciler } from "./shell/reconciler.ts";

const { image } = new Command("quorate operator")
  .description("looks after the Clusters, Backups and Restores of a Kubernetes cluster")
  .requiredOption("--image <name>", "for clusters that name none")
  .parse()
  .opts<{ image: string }>();

const jobsMs = 3_000;
const log = createLogger({ name: "operator" });
const config = new KubeConfig();
config.loadFromDefault();
const api = new Api(config, log);
/** By the Cluster's uid. */
const reconcilers = new Map<string, Reconciler>();
let isWatching = false;

function matchReconcilers(): void {
  const clusters = new Map(
    api.allCached("Cluster").map(({ metadata }) => [metadata?.uid ?? "", metadata ?? {}]),
  );
  for (const [uid, reconciler] of reconcilers) {
    if (!clusters.has(uid)) {
      reconciler.end();
      reconcilers.delete(uid);
    }
  }
  for (const [uid, { name = "", namespace = "" }] of clusters) {
    if (!reconcilers.has(uid)) {
      reconcilers.set(
        uid,
        new Reconciler(
          new OwnedObjects(api, { name, namespace, uid, image }),
          log.child({ namespace, name }),
        ),
      );
    }
  }
}

function changed(kind: Kind, object: KubernetesObject): void {
  const { name, namespace, labels: has } = object.metadata ?? {};
  if (kind === "Cluster") {
    matchReconcilers();
  }
  if (kind === "Node" && (object as V1Node).spec?.unschedulable === true) {
    for (const pod of api.allCached("Pod").filter(({ spec }) => spec?.nodeName === name)) {
      changed("Pod", pod);
    }
  }
  const cluster = api.cached("Cluster", namespace, (kind === "Cluster" ? name : has?.[labels.cluster]) ?? "");
  reconcilers.get(cluster?.metadata?.uid ?? "")?.wake();
}

for (const signal of ["SIGTERM", "SIGINT"] as const) {
  process.on(signal, () => {
    for (const { database } of reconcilers.values()) {
      database.close();
    }
    process.exit(0);
  });
}

// The library tells of a deletion before its cache shows it.
await api.watch((kind, object) => isWatching && setImmediate(changed, kind, object));
isWatching = true;
matchReconcilers();
const jobs = new Jobs(api, (uid) => reconcilers.get(uid)?.database, log);
setInterval(() => jobs.look(), jobsMs);
log.info({ image, clusters: reconcilers.size }, "the operator runs");
