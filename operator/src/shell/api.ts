/** The API server: requests, and caches that watches keep up to date. Objects stay plain JSON. */
import { once } from "node:events";
import type { IncomingMessage } from "node:http";
import { Agent, type RequestOptions, request } from "node:https";
import { Writable } from "node:stream";
import { text } from "node:stream/consumers";
import type * as k8s from "@kubernetes/client-node";
import { Exec, makeInformer } from "@kubernetes/client-node";
import { type Logger, messageOf, type RunResult } from "@quorate/common";
import type { ClusterStatus, JobStatus } from "../decide/report.ts";
import { group, labels, version } from "../names.ts";

type Custom<Status> = k8s.KubernetesObject & { readonly spec?: unknown; readonly status?: Status };

export type Objects = {
  Cluster: Custom<ClusterStatus>;
  Backup: Custom<JobStatus>;
  Restore: Custom<JobStatus>;
  Certificate: Custom<{ readonly conditions?: readonly k8s.V1Condition[] }>;
  Node: k8s.V1Node;
  Pod: k8s.V1Pod;
  PersistentVolumeClaim: k8s.V1PersistentVolumeClaim;
  Service: k8s.V1Service;
  ConfigMap: k8s.V1ConfigMap;
  Secret: k8s.V1Secret;
  Event: k8s.CoreV1Event;
  Deployment: k8s.V1Deployment;
  PodDisruptionBudget: k8s.V1PodDisruptionBudget;
  HorizontalPodAutoscaler: k8s.V2HorizontalPodAutoscaler;
};
export type Kind = keyof Objects;

const ours = `${group}/${version}`;
/** `cache`: all objects of the kind, or those with a cluster's label. */
const kinds: Record<Kind, { readonly apiVersion: string; readonly cache?: "all" | "labelled" }> = {
  Cluster: { apiVersion: ours, cache: "all" },
  Backup: { apiVersion: ours, cache: "all" },
  Restore: { apiVersion: ours, cache: "all" },
  Certificate: { apiVersion: "cert-manager.io/v1" },
  Node: { apiVersion: "v1", cache: "all" },
  Pod: { apiVersion: "v1", cache: "labelled" },
  PersistentVolumeClaim: { apiVersion: "v1", cache: "labelled" },
  Service: { apiVersion: "v1", cache: "labelled" },
  ConfigMap: { apiVersion: "v1", cache: "labelled" },
  Secret: { apiVersion: "v1", cache: "labelled" },
  Event: { apiVersion: "v1" },
  Deployment: { apiVersion: "apps/v1", cache: "labelled" },
  PodDisruptionBudget: { apiVersion: "policy/v1", cache: "labelled" },
  HorizontalPodAutoscaler: { apiVersion: "autoscaling/v2", cache: "labelled" },
};

const timeoutMs = 20_000;
const maxOutput = 2 ** 20;
const rewatchMs = 2_000;
const manager = "fieldManager=quorate";

export class ApiError extends Error {
  readonly status: number;
  constructor(status: number, message: string) {
    super(message);
    this.status = status;
  }
}

/** Makes a handler for `catch` that turns these HTTP statuses into undefined. */
export const unless =
  (...statuses: number[]) =>
  (error: unknown): undefined => {
    if (!(error instanceof ApiError && statuses.includes(error.status))) {
      throw error;
    }
    return undefined;
  };

function pathOf(kind: Kind, namespace?: string, name?: string): string {
  const { apiVersion } = kinds[kind];
  const parts = [apiVersion === "v1" ? "/api" : "/apis", apiVersion, namespace && `namespaces/${namespace}`];
  return [...parts, `${kind.toLowerCase()}s`, name && encodeURIComponent(name)].filter(Boolean).join("/");
}

const placeOf = (kind: Kind, { metadata }: k8s.KubernetesObject): string =>
  pathOf(kind, metadata?.namespace, metadata?.name);
const typed = (kind: Kind, object: object): object => ({
  ...object,
  kind,
  apiVersion: kinds[kind].apiVersion,
});

export class Api {
  readonly #config: k8s.KubeConfig;
  readonly #log: Logger;
  /** The library's typed clients make a connection for each request, and have no time limit. */
  readonly #agent = new Agent({ keepAlive: true, maxSockets: 16 });
  readonly #caches = new Map<Kind, k8s.ObjectCache<k8s.KubernetesObject>>();

  constructor(config: k8s.KubeConfig, log: Logger) {
    this.#config = config;
    this.#log = log;
  }

  async #send<T>(method: string, path: string, body?: object, type = "json"): Promise<T> {
    const options: RequestOptions = { method, signal: AbortSignal.timeout(timeoutMs) };
    await this.#config.applyToHTTPSOptions(options);
    const content = body === undefined ? "" : JSON.stringify(body);
    const headers = {
      ...options.headers,
      "content-type": `application/${type}`,
      "content-length": Buffer.byteLength(content),
    };
    const sent = request(`${this.#config.getCurrentCluster()?.server}${path}`, {
      ...options,
      headers,
      agent: this.#agent,
    } as RequestOptions);
    const [response] = (await once(sent.end(content), "response")) as [IncomingMessage];
    sent.on("error", () => undefined); // the response fails, too
    const answer = await text(response);
    const { statusCode = 500 } = response;
    if (statusCode >= 300) {
      throw new ApiError(
        statusCode,
        answer.startsWith("{") ? JSON.parse(answer).message : `${path}: ${answer.trim()}`,
      );
    }
    return JSON.parse(answer);
  }

  /** Returns when all caches are filled. */
  async watch(changed: (kind: Kind, object: k8s.KubernetesObject) => void): Promise<void> {
    const watchOne = async (kind: Kind): Promise<void> => {
      const selector = kinds[kind].cache === "all" ? undefined : labels.cluster;
      const filled = Promise.withResolvers<void>();
      const list = async () => {
        const found = await this.#send<k8s.KubernetesListObject<k8s.KubernetesObject>>(
          "GET",
          `${pathOf(kind)}?labelSelector=${selector ?? ""}`,
        );
        setImmediate(filled.resolve);
        return found;
      };
      const informer = makeInformer(this.#config, pathOf(kind), list, selector);
      let complained = "";
      const failed = (error: unknown): void => {
        if (complained !== messageOf(error)) {
          this.#log.warn(`can't watch objects of the kind ${kind}: ${messageOf(error)}`);
        }
        complained = messageOf(error);
        setTimeout(() => informer.start().catch(failed), rewatchMs);
      };
      informer.on("change", (object) => changed(kind, object));
      informer.on("error", failed);
      this.#caches.set(kind, informer);
      informer.start().catch(failed);
      await filled.promise;
    };
    await Promise.all((Object.keys(kinds) as Kind[]).filter((kind) => kinds[kind].cache).map(watchOne));
  }

  /** May be a moment behind. */
  cached<K extends Kind>(kind: K, namespace: string | undefined, name: string): Objects[K] | undefined {
    return this.#caches.get(kind)?.get(name, namespace) as Objects[K] | undefined;
  }

  allCached<K extends Kind>(kind: K, namespace?: string): readonly Objects[K][] {
    return (this.#caches.get(kind)?.list(namespace) ?? []) as Objects[K][];
  }

  get<K extends Kind>(kind: K, namespace: string, name: string): Promise<Objects[K] | undefined> {
    return this.#send<Objects[K]>("GET", pathOf(kind, namespace, name)).catch(unless(404));
  }

  async list<K extends Kind>(kind: K, namespace: string, cluster: string): Promise<Objects[K][]> {
    const path = `${pathOf(kind, namespace)}?labelSelector=${labels.cluster}%3D${cluster}`;
    return (await this.#send<{ items: Objects[K][] }>("GET", path)).items;
  }

  create<K extends Kind>(kind: K, object: Objects[K], { dryRun = false } = {}): Promise<Objects[K]> {
    const query = `${manager}&fieldValidation=Strict${dryRun ? "&dryRun=All" : ""}`;
    return this.#send("POST", `${pathOf(kind, object.metadata?.namespace)}?${query}`, typed(kind, object));
  }

  apply<K extends Kind>(kind: K, object: Objects[K]): Promise<Objects[K]> {
    return this.#send(
      "PATCH",
      `${placeOf(kind, object)}?${manager}&force=true`,
      typed(kind, object),
      "apply-patch+yaml",
    );
  }

  patch<K extends Kind>(kind: K, object: Objects[K], change: object): Promise<Objects[K]> {
    return this.#send("PATCH", `${placeOf(kind, object)}?${manager}`, change, "merge-patch+json");
  }

  async putStatus<K extends "Cluster" | "Backup" | "Restore">(
    kind: K,
    object: Objects[K],
    value: Objects[K]["status"],
  ): Promise<void> {
    const change = [
      { op: "test", path: "/metadata/uid", value: object.metadata?.uid },
      { op: "add", path: "/status", value },
    ];
    await this.#send("PATCH", `${placeOf(kind, object)}/status?${manager}`, change, "json-patch+json");
  }

  /** Deletes only this very object, and never a later one with the same name. */
  async delete<K extends Kind>(
    kind: K,
    object: Objects[K],
    options: k8s.V1DeleteOptions = {},
  ): Promise<void> {
    const preconditions = { uid: object.metadata?.uid };
    await this.#send("DELETE", placeOf(kind, object), { ...options, preconditions }).catch(unless(404, 409));
  }

  async evict(pod: k8s.V1Pod): Promise<void> {
    const { name, namespace, uid } = pod.metadata ?? {};
    const eviction = {
      apiVersion: "policy/v1",
      kind: "Eviction",
      metadata: { name, namespace },
      deleteOptions: { preconditions: { uid } },
    };
    await this.#send("POST", `${placeOf("Pod", pod)}/eviction`, eviction).catch(unless(404, 409));
  }

  async exec({ metadata }: k8s.V1Pod, command: string[], limitMs: number): Promise<RunResult> {
    const result = { code: 1, stdout: "", stderr: "" };
    const into = (stream: "stdout" | "stderr") =>
      new Writable({
        write(chunk, _, done) {
          result[stream] = (result[stream] + chunk).slice(-maxOutput);
          done();
        },
      });
    const ended = ({ status }: k8s.V1Status): void => {
      result.code = status === "Success" ? 0 : 1;
    };
    const { namespace = "", name = "" } = metadata ?? {};
    const socket = await new Exec(this.#config)
      .exec(namespace, name, "quorate", command, into("stdout"), into("stderr"), null, false, ended)
      .catch(({ message }) => Promise.reject(new Error(`can't run a command in ${name}: ${message}`)));
    await once(socket, "close", { signal: AbortSignal.timeout(limitMs) }).finally(() => socket.terminate());
    return result;
  }

  /** An event, and a line of the log. */
  tell(
    kind: Kind,
    about: k8s.V1ObjectMeta,
    type: "Normal" | "Warning",
    reason: string,
    message: string,
  ): void {
    const { name = "", namespace = "", uid = "" } = about;
    this.#log[type === "Normal" ? "info" : "warn"]({ kind, namespace, name }, message);
    const now = new Date();
    this.create("Event", {
      metadata: { namespace, name: `${name.slice(0, 200)}.${now.getTime()}${process.hrtime()[1]}` },
      involvedObject: { apiVersion: kinds[kind].apiVersion, kind, name, namespace, uid },
      source: { component: "quorate" },
      firstTimestamp: now,
      lastTimestamp: now,
      count: 1,
      type,
      reason,
      message,
    }).catch((error: unknown) => this.#log.warn(`can't write an event: ${messageOf(error)}`));
  }
}
