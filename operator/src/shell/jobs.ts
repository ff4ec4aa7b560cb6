/** Backups and Restores. Each is worked on until it is done or has failed. A new operator takes up the open ones. */
import { isDeepStrictEqual } from "node:util";
import { type Logger, messageOf } from "@quorate/common";
import { isNumbered } from "@quorate/config/topology.ts";
import { isReady, type JobStatus } from "../decide/report.ts";
import { claimFacts } from "../decide/sights.ts";
import { bytesOf, quantityOf } from "../decide/volumes.ts";
import { annotations, suffixes } from "../names.ts";
import { nameOf } from "../objects/common.ts";
import { backupPrint, hasGrown } from "../roster.ts";
import { backupSpecSchema, restoreSpecSchema } from "../spec.ts";
import { type Api, ApiError, type Objects } from "./api.ts";
import type { Database } from "./database.ts";
import { rosterIn } from "./roster-store.ts";

type Job = Objects["Backup"];
type Context = {
  readonly api: Api;
  readonly namespace: string;
  /** If the cluster has a leader. */
  readonly database: (cluster: string) => Database | undefined;
  readonly report: (status: JobStatus) => Promise<void>;
};

/** Of all shards. */
type Point = { readonly name: string; readonly backups: Record<string, string> };

/** A point from before the first database was sharded has only home, and is restored without shards. */
function asRestore({ name, backups }: Point) {
  const [home = "", ...others] = Object.keys(backups);
  return others.length === 0
    ? { toName: name }
    : { toName: name, backupSets: backups, ...(!isNumbered(home) && { home }) };
}

const failed = (error: unknown): JobStatus => ({ phase: "Failed", message: messageOf(error) });

/** By a rule or a quota. Left open, it would hold up the cluster's other Restores. */
function refused(error: unknown): JobStatus {
  if (error instanceof ApiError && [400, 403, 422].includes(error.status)) {
    return failed(error);
  }
  throw error;
}

async function backUp(job: Job, { api, namespace, database, report }: Context): Promise<JobStatus> {
  const { cluster, type } = backupSpecSchema.parse(job.spec);
  const { spec, status } = api.cached("Cluster", namespace, cluster) ?? {};
  if (spec !== undefined && !Object.hasOwn(spec as object, "backup")) {
    return failed(`The cluster ${cluster} has no spec.backup`);
  }
  const line = database(cluster);
  if (line === undefined || status?.lastBackup === undefined) {
    const message =
      spec === undefined
        ? `There is no cluster ${cluster}`
        : `Waiting until ${cluster} has a leader, and has made its first backup`;
    return { phase: "Waiting", message };
  }
  await report({ phase: "Running", message: `Making a backup of ${cluster}` });
  return line.perform({ name: "backup now", input: { type } }, { timeoutMs: 7 * 86_400_000 }).then(
    (made) => ({
      phase: "Done",
      message:
        "message" in made
          ? made.message
          : `All shards have a new backup. For spec.restore: ${JSON.stringify(asRestore(made))}`,
    }),
    failed,
  );
}

/** The new cluster is like the old one, except for what would take its clients. */
async function makeCopy(job: Job, { api, namespace, database }: Context): Promise<JobStatus> {
  const { cluster, into, nodes, ...moment } = restoreSpecSchema.parse(job.spec);
  const rosterOf = (name: string) => api.get("ConfigMap", namespace, nameOf({ name }, suffixes.roster));
  const stored = await rosterOf(cluster);
  const roster = stored && rosterIn(stored);
  const spec = roster?.spec;
  if (roster === undefined || spec?.backup === undefined) {
    return failed(
      `No backups of ${cluster} are known here. With a copy of its secret, use spec.restore of a new Cluster`,
    );
  }
  if ((await rosterOf(into)) !== undefined) {
    return failed(`A cluster ${into} has left its data here: choose another name`);
  }
  const secret = nameOf({ name: cluster }, suffixes.backup);
  if (roster.done["backup"] !== backupPrint(roster)) {
    return {
      phase: "Waiting",
      message: `The secret ${secret} may name an earlier place, until all nodes of ${cluster} work with its present spec. To use it as it is, apply a new Cluster with spec.restore`,
    };
  }
  const { toTime, toName, repository } = moment;
  const second = repository === "second" ? spec.backup.second : undefined;
  if (repository === "second" && second === undefined) {
    return failed(`${cluster} has no second repository`);
  }
  const input = {
    ...(toTime || toName ? { ...(toTime && { toTime }), ...(toName && { toName }) } : { word: "latest" }),
    ...(repository && { repository }),
  };
  const line = database(cluster);
  let point: Point | undefined;
  try {
    // It archives the newest commits, and checks that the moment can be reached.
    const answer = await line?.perform({ name: "restore", input }, { timeoutMs: 600_000 });
    point = answer !== undefined && "backups" in answer ? answer : undefined;
  } catch (error) {
    // The error's advice is written for the command line.
    return failed(messageOf(error).replaceAll("--from-backup", "spec.restore of a new Cluster"));
  }
  const missing = spec.shards === undefined ? "that it hadn't archived" : "after its newest restore point";
  const caveat = `${cluster} had no leader, so commits ${missing} are missing`;
  if (line === undefined) {
    api.tell("Restore", job.metadata ?? {}, "Warning", "ArchiveOnly", caveat);
  }
  const claims = await api.list("PersistentVolumeClaim", namespace, cluster);
  const bytes = Math.max(bytesOf(spec.storage.size), ...claims.map((claim) => claimFacts(claim).bytes));
  const count = Object.keys(point?.backups ?? {}).length;
  await api.create("Cluster", {
    metadata: {
      namespace,
      name: into,
      annotations: {
        [annotations.restore]: job.metadata?.uid ?? "",
        ...(line === undefined && { [annotations.caveat]: caveat }),
      },
    },
    spec: {
      ...spec,
      // The first repository may be lost, and a new cluster needs all that it names.
      ...(second && {
        backup: {
          ...spec.backup,
          url: second.url,
          secret: second.secret,
          claim: undefined,
          second: undefined,
        },
      }),
      ...(point && { shards: count > 1 ? count : undefined }),
      ...(nodes !== undefined && nodes !== spec.nodes && { nodes, policy: "majority" }),
      storage: {
        ...spec.storage,
        size: quantityOf(bytes),
        maxSize: quantityOf(Math.max(bytes, bytesOf(spec.storage.maxSize ?? "0"))),
      },
      postgres: {
        settings: spec.postgres.settings,
        ...(spec.postgres.extensions && { extensions: spec.postgres.extensions }),
        ...(spec.postgres.locale && { locale: spec.postgres.locale }),
      },
      gateways: { ...spec.gateways, serviceType: "ClusterIP", serviceAnnotations: undefined },
      tls: { required: spec.tls.required },
      paused: false,
      restore: {
        secret,
        claim: second ? undefined : spec.backup.claim,
        ...(repository && { repository }),
        ...(point === undefined && hasGrown(roster) && { home: roster.shards[0]?.name }),
        ...(point === undefined ? moment : asRestore(point)),
      },
    },
  });
  return { phase: "Running", message: `Making the cluster ${into}` };
}

async function restore(job: Job, context: Context): Promise<JobStatus> {
  const { into } = restoreSpecSchema.parse(job.spec);
  const made = await context.api.get("Cluster", context.namespace, into);
  if (made === undefined) {
    return job.status?.phase === "Running"
      ? failed(`The cluster ${into} was deleted`)
      : makeCopy(job, context).catch(refused);
  }
  if (made.metadata?.annotations?.[annotations.restore] !== job.metadata?.uid) {
    return failed(
      `There is a cluster ${into} already, and a restore overwrites nothing: choose another name`,
    );
  }
  const caveat = made.metadata?.annotations?.[annotations.caveat];
  const isDone = isReady(made.status);
  const state = isDone
    ? `The cluster ${into} takes writes`
    : (made.status?.message ?? `Making the cluster ${into}`);
  return {
    phase: isDone ? "Done" : "Running",
    message: caveat === undefined ? state : `${state} (${caveat})`,
  };
}

const isOpen = ({ status }: Job): boolean => status?.phase !== "Done" && status?.phase !== "Failed";

export class Jobs {
  readonly #api: Api;
  readonly #databaseOf: (uid: string) => Database | undefined;
  readonly #log: Logger;
  readonly #busy = new Set<string>();

  constructor(api: Api, databaseOf: (uid: string) => Database | undefined, log: Logger) {
    this.#api = api;
    this.#databaseOf = databaseOf;
    this.#log = log;
  }

  look(): void {
    for (const kind of ["Backup", "Restore"] as const) {
      for (const { metadata, spec, status } of this.#api.allCached(kind).filter(isOpen)) {
        const { namespace = "", name = "" } = metadata ?? {};
        // One operation of each kind for a cluster. A Restore that runs needs none.
        const key = `${kind} ${namespace} ${kind === "Restore" && status?.phase === "Running" ? metadata?.uid : (spec as { cluster: string }).cluster}`;
        if (!this.#busy.has(key)) {
          this.#busy.add(key);
          this.#advance(kind, namespace, name)
            .catch((error: unknown) => this.#log.warn({ kind, namespace, name }, messageOf(error)))
            .finally(() => this.#busy.delete(key));
        }
      }
    }
  }

  async #advance(kind: "Backup" | "Restore", namespace: string, name: string): Promise<void> {
    const api = this.#api;
    const job = await api.get(kind, namespace, name);
    if (job === undefined || !isOpen(job)) {
      return;
    }
    const report = async (status: JobStatus): Promise<void> => {
      if (!isDeepStrictEqual(status, job.status)) {
        await api.putStatus(kind, job, status);
      }
      if (status.phase !== job.status?.phase) {
        api.tell(
          kind,
          job.metadata ?? {},
          status.phase === "Failed" ? "Warning" : "Normal",
          status.phase,
          status.message,
        );
      }
    };
    const database = (cluster: string): Database | undefined => {
      const found = api.cached("Cluster", namespace, cluster);
      return found?.status?.leader && !found.status.leader.includes("none")
        ? this.#databaseOf(found.metadata?.uid ?? "")
        : undefined;
    };
    await report(await (kind === "Backup" ? backUp : restore)(job, { api, namespace, database, report }));
  }
}
