/** The objects of a node: a Service for its address, a claim for its data, and a pod. */
import { isIP } from "node:net";
import type {
  V1Affinity,
  V1EnvVar,
  V1PersistentVolumeClaim,
  V1Pod,
  V1PodDisruptionBudget,
  V1ResourceRequirements,
  V1Service,
} from "@kubernetes/client-node";
import { usualHost } from "@quorate/common";
import type { Ruleset } from "@quorate/consensus";
import { findsPoint, settingsOf } from "../decide/accept.ts";
import { spareNodes } from "../decide/pods.ts";
import { quantityOf } from "../decide/volumes.ts";
import { annotations, labels, mounts, ports, printOf, suffixes } from "../names.ts";
import { hasGrown, type Roster, type RosterNode, type Shard } from "../roster.ts";
import type { ClusterSpec } from "../spec.ts";
import {
  kept,
  nameOf,
  type Owner,
  owned,
  podSpec,
  scratch,
  secretVolume,
  selecting,
  type Volumes,
} from "./common.ts";
import { serviceHost } from "./gateways.ts";

/** What a pod is told in QUORATE_POD. Its image may be one release older or newer than the operator. */
export type PodPlan = {
  readonly cluster: string;
  readonly shard: string | undefined;
  /** In the place of `shard`: it is home, and keeps the cluster's name and stanza. An older pod ignores it. */
  readonly isHome?: true;
  readonly node: Pick<RosterNode, "id" | "zone" | "region" | "host">;
  readonly major: number;
  readonly backup: ClusterSpec["backup"];
  readonly founding?: {
    readonly settings: Record<string, string>;
    readonly locale?: string | undefined;
    readonly restore: ClusterSpec["restore"];
    /** How many are restored, if the pod has to find their restore point. */
    readonly shards?: number | undefined;
  };
};

const nodePortList = (["postgres", "grpc", "http", "backup"] as const).map((name) => ({
  name,
  port: ports[name],
}));

/** Its address outlives pods, and needs no DNS. A Service that was deleted gets the same address again. */
export function nodeService(owner: Owner, { id, host = "" }: RosterNode): V1Service {
  return {
    metadata: kept(owner, id, { [labels.node]: id }),
    spec: {
      ...(isIP(host) !== 0 && { clusterIP: host }),
      selector: selecting(owner, { [labels.node]: id, [labels.part]: "node" }),
      publishNotReadyAddresses: true,
      ports: nodePortList,
    },
  };
}

export function hostOf({ metadata, spec }: V1Service): string {
  const address = spec?.clusterIP ?? "";
  return isIP(address) !== 0 ? usualHost(address) : `${metadata?.name}.${metadata?.namespace}.svc`;
}

export function nodeClaim(
  owner: Owner,
  { id, className }: RosterNode,
  bytes: number,
): V1PersistentVolumeClaim {
  return {
    metadata: kept(owner, id, { [labels.node]: id }),
    spec: {
      accessModes: ["ReadWriteOnce"],
      ...(className && { storageClassName: className }),
      resources: { requests: { storage: quantityOf(bytes) } },
    },
  };
}

/** Only a node and its replacement may share a machine. So three machines are enough to replace a volume. */
function affinityOf(owner: Owner, spec: ClusterSpec, shard: Shard, { zone, seat }: RosterNode): V1Affinity {
  const matchLabels = selecting(owner, { [labels.shard]: shard.name });
  const all = { topologyKey: labels.machine, labelSelector: { matchLabels } };
  const matchExpressions = [{ key: labels.seat, operator: "NotIn", values: [String(seat)] }];
  const others = { ...all, labelSelector: { matchLabels, matchExpressions } };
  const nodeSelectorTerms = [
    { matchExpressions: [{ key: labels.zone, operator: "In", values: [zone ?? ""] }] },
  ];
  return {
    ...(zone && { nodeAffinity: { requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms } } }),
    podAntiAffinity: {
      preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 100, podAffinityTerm: all }],
      requiredDuringSchedulingIgnoredDuringExecution: spec.shareMachines ? [] : [others],
    },
  };
}

/** It lives as long as its pod. */
const scratchVolume = (storage: string, storageClassName: string | undefined): Volumes[string] => ({
  ephemeral: {
    volumeClaimTemplate: {
      spec: {
        accessModes: ["ReadWriteOnce"],
        ...(storageClassName && { storageClassName }),
        resources: { requests: { storage } },
      },
    },
  },
});

/** A node that has its files starts without its secrets. */
function volumesOf(
  owner: Owner,
  { node, backup, founding }: PodPlan,
  className: string | undefined,
): Volumes {
  const claims = [backup?.claim, founding?.restore?.claim].filter((name) => name !== undefined);
  return {
    [mounts.data]: { persistentVolumeClaim: { claimName: nameOf(owner, node.id) } },
    "/dev/shm": { emptyDir: { medium: "Memory" } },
    [mounts.keys]: secretVolume(nameOf(owner, suffixes.keys), true),
    [mounts.authority]: secretVolume(nameOf(owner, suffixes.authority), true),
    [mounts.addresses]: { configMap: { name: nameOf(owner, suffixes.addresses) } },
    ...(backup?.secret && { [mounts.bucket]: secretVolume(backup.secret, true) }),
    ...(backup?.second?.secret && { [mounts.secondBucket]: secretVolume(backup.second.secret, true) }),
    ...(backup?.restoreTestSize && {
      [mounts.restoreTest]: scratchVolume(backup.restoreTestSize, className),
    }),
    ...(founding?.restore && { [mounts.restore]: secretVolume(founding.restore.secret) }),
    ...Object.fromEntries(
      claims.map((claimName) => [mounts.claim(claimName), { persistentVolumeClaim: { claimName } }]),
    ),
  };
}

const usualResources = { requests: { cpu: "250m", memory: "512Mi" } };

/** Without a limit a node would size itself for the whole machine, which it shares. Then its request counts. */
function budgetVariables({ limits, requests }: V1ResourceRequirements): V1EnvVar[] {
  const variable = (name: string, resource: string, least: string): V1EnvVar[] => {
    const requested = { name, valueFrom: { resourceFieldRef: { resource: `requests.${resource}` } } };
    const hasRequest = Number.parseFloat(requests?.[resource] ?? "0") > 0;
    return limits?.[resource] === undefined ? [hasRequest ? requested : { name, value: least }] : [];
  };
  return [
    ...variable("QUORATE_NODE_MEMORY", "memory", "512MB"),
    ...variable("QUORATE_NODE_CORES", "cpu", "1"),
  ];
}

/**
 * The cluster autoscaler keeps every machine with a pod whose controller it doesn't know. A node may go: the budget
 * limits that. A restore would begin again.
 */
const eviction = (founds: boolean): Record<string, string> => ({
  "cluster-autoscaler.kubernetes.io/safe-to-evict": String(!founds),
  ...(founds && { "karpenter.sh/do-not-disrupt": "true" }),
});

/** While its shard is being founded: the pod that prepares the volume, and ends. */
export function nodePod(owner: Owner, roster: Roster, shard: Shard, node: RosterNode): V1Pod {
  const { spec, major, isOpen, bucketPrint, secondPrint } = roster;
  const { id, zone, region, host, seat } = node;
  const founds = shard.stage === "founding";
  const isHome = hasGrown(roster) && shard.name === owner.name && shard.name === roster.shards[0]?.name;
  const plan: PodPlan = {
    cluster: owner.name,
    shard: spec.shards === undefined || isHome ? undefined : shard.name,
    ...(isHome && { isHome }),
    node: { id, zone, ...(region && { region }), host },
    major,
    backup: spec.backup,
    // A shard that is added later begins empty.
    ...(founds && {
      founding: {
        settings: settingsOf(spec),
        locale: spec.postgres.locale,
        restore: isOpen ? undefined : spec.restore,
        ...(!isOpen && findsPoint(spec) && { shards: spec.shards }),
      },
    }),
  };
  const { pods = {} } = spec;
  // Only a new start makes the files of a wiped volume again. The sidecar itself restarts Postgres.
  const livenessProbe = {
    exec: { command: ["test", "-e", `${mounts.data}/node/sidecar.json`] },
    initialDelaySeconds: 60,
    timeoutSeconds: 60,
    terminationGracePeriodSeconds: 15,
  };
  const readinessProbe = {
    httpGet: { path: "/ready", port: ports.http, scheme: "HTTPS" },
    periodSeconds: 2,
    timeoutSeconds: 5,
    failureThreshold: 2,
  };
  const made = {
    ...podSpec(owner, spec, pods, {
      name: "quorate",
      args: ["pod"],
      env: [
        { name: "QUORATE_POD", value: JSON.stringify(plan) },
        { name: "QUORATE_GATEWAY", value: `${serviceHost(owner)}:${ports.clients}` },
        { name: "NODE_COMPILE_CACHE", value: `${mounts.data}/compiled` },
        ...budgetVariables(pods.resources ?? usualResources),
      ],
      ports: nodePortList.map(({ name, port }) => ({ name, containerPort: port })),
      resources: usualResources,
      ...(!founds && { readinessProbe, livenessProbe }),
      volumes: volumesOf(owner, plan, spec.storage.className),
    }),
    affinity: affinityOf(owner, spec, shard, node),
    restartPolicy: founds ? "OnFailure" : "Always",
    terminationGracePeriodSeconds: 120,
  };
  const metadata = owned(owner, founds ? suffixes.founder(id) : id, {
    ...pods.labels,
    [labels.part]: founds ? "founder" : "node",
    [labels.shard]: shard.name,
    [labels.node]: id,
    [labels.seat]: String(seat),
  });
  const print = printOf([made, pods, bucketPrint, ...(secondPrint ? [secondPrint] : [])]);
  return {
    metadata: {
      ...metadata,
      annotations: { ...scratch(made), ...eviction(founds), ...pods.annotations, [annotations.print]: print },
    },
    spec: made,
  };
}

/**
 * A pod is ready while its node leads or streams. So the budget holds without the operator, too.
 * `coming`: the leader may admit them at any moment.
 */
export function nodeBudget(
  owner: Owner,
  shard: Shard,
  ruleset: Ruleset,
  coming: readonly string[],
): V1PodDisruptionBudget {
  const values = [...new Set([...ruleset.cohort.map(({ id }) => id), ...coming])];
  return {
    metadata: owned(owner, budgetSuffix(owner, shard)),
    spec: {
      minAvailable: values.length - spareNodes(ruleset),
      selector: {
        matchLabels: selecting(owner, { [labels.part]: "node" }),
        matchExpressions: [
          { key: labels.node, operator: "In", values },
          { key: labels.role, operator: "NotIn", values: ["repairing"] },
        ],
      },
    },
  };
}

export const budgetSuffix = (owner: Owner, { name }: Shard): string => (name === owner.name ? "nodes" : name);
