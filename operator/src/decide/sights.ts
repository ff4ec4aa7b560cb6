/** What objects of Kubernetes and answers of sidecars mean. */
import type { V1Node, V1PersistentVolumeClaim, V1Pod, V1Toleration } from "@kubernetes/client-node";
import { acceptsSessions, type NodePicture } from "@quorate/control/status/cluster-status.ts";
import type { NodeStatus } from "@quorate/proto";
import { annotations, labels } from "../names.ts";
import type { PodOptions } from "../spec.ts";
import type { ClaimFacts, NodeFacts, PodFacts } from "./facts.ts";
import { bytesOf } from "./volumes.ts";

const maxLagBytes = 64n << 20n;

const conditionOf = (object: V1Pod | V1Node | undefined, wanted: string) =>
  object?.status?.conditions?.find(({ type }) => type === wanted);

function stateOf(pod: V1Pod): PodFacts["state"] {
  const { phase, containerStatuses } = pod.status ?? {};
  if (pod.metadata?.deletionTimestamp !== undefined) {
    return "ending";
  }
  if (phase === "Succeeded" || phase === "Failed") {
    return phase === "Failed" ? "failed" : "succeeded";
  }
  if (conditionOf(pod, "Ready")?.status === "True") {
    return "ready";
  }
  return containerStatuses?.every(({ state }) => state?.running !== undefined) ? "running" : "waiting";
}

export function problemOf(pod: V1Pod): string | undefined {
  const scheduled = conditionOf(pod, "PodScheduled");
  if (scheduled?.status === "False") {
    return `no machine takes its pod (${scheduled.message?.replace(/\.? (no new claims|preemption:).*/, "")})`;
  }
  const container = pod.status?.containerStatuses?.find(({ state }) => state?.running === undefined);
  const ended = container?.state?.terminated ?? container?.lastState?.terminated;
  if (ended?.reason === "OOMKilled") {
    return "its container was killed for lack of memory: raise pods.resources.limits.memory, or lower work_mem or the pools";
  }
  const words = ended?.exitCode ? (ended.message?.trim().split("\n").at(-1) ?? ended.reason) : undefined;
  return (words ?? container?.state?.waiting?.message)?.slice(0, 500);
}

export type PodObservation = {
  readonly pod: V1Pod;
  readonly wanted: V1Pod;
  readonly machine: V1Node | undefined;
  readonly claim: V1PersistentVolumeClaim | undefined;
  readonly nowMs: number;
};

export function podFacts({ pod, wanted, machine, claim, nowMs }: PodObservation): PodFacts {
  const ready = conditionOf(machine, "Ready");
  const isMachineAway = ready !== undefined && ready.status !== "True";
  // The sandbox is made when the volumes are mounted. A wrong image fails later, and a new node wouldn't help.
  const isUnplaced =
    claim?.status?.phase === "Bound" &&
    pod.status?.phase === "Pending" &&
    conditionOf(pod, "PodReadyToStartContainers")?.status !== "True";
  const since =
    (isMachineAway && ready.lastTransitionTime) || (isUnplaced && pod.metadata?.creationTimestamp);
  const print = ({ metadata }: V1Pod) => metadata?.annotations?.[annotations.print];
  return {
    state: stateOf(pod),
    isOutdated: print(pod) !== print(wanted),
    isCordoned: machine?.spec?.unschedulable === true,
    // biome-ignore lint/style/noRestrictedGlobals: it parses a time, and reads no clock
    awayMs: since ? nowMs - new Date(since).getTime() : 0,
    problem: isMachineAway ? `its machine ${pod.spec?.nodeName} isn't ready` : problemOf(pod),
  };
}

/** Clouds usually need a minute or two. */
const growthPatienceMs = 300_000;

/** The API server accepts any growth that the class allows. If the driver refuses it later, only the status shows that. */
function stuckGrowth(
  { metadata, spec, status }: V1PersistentVolumeClaim,
  nowMs: number,
): ClaimFacts["stuck"] {
  const hasBytes = bytesOf(status?.capacity?.["storage"] ?? "0");
  if (
    status?.phase !== "Bound" ||
    !(hasBytes > 0 && hasBytes < bytesOf(spec?.resources?.requests?.["storage"] ?? "0"))
  ) {
    return undefined;
  }
  const conditions = (status.conditions ?? []).filter((each) => each.status === "True");
  const error = conditions.find(({ type }) => type.endsWith("ResizeError"));
  const state = status.allocatedResourceStatuses?.["storage"] ?? "";
  if (error !== undefined || /(Infeasible|Failed)$/.test(state)) {
    const words = error?.message?.trim().replace(/\.$/, "").slice(0, 300);
    return { hasBytes, why: `its driver refuses (${words || state || error?.type})` };
  }
  // If a user has enlarged the claim, the annotation is of an earlier growth.
  const times = [metadata?.annotations?.[annotations.grownAt], conditions[0]?.lastTransitionTime];
  // biome-ignore lint/style/noRestrictedGlobals: it parses a time, and reads no clock
  if (times.some((since) => nowMs - new Date(since ?? 0).getTime() < growthPatienceMs)) {
    return undefined;
  }
  const why = conditions.some(({ type }) => type === "FileSystemResizePending")
    ? "its file system hasn't followed, and may need a restart of its pod"
    : "its driver hasn't finished after five minutes";
  return { hasBytes, why };
}

export function claimFacts(claim: V1PersistentVolumeClaim, nowMs = 0): ClaimFacts {
  const { metadata, spec, status } = claim;
  const doom =
    (status?.phase === "Lost" && "its volume is lost") ||
    (metadata?.deletionTimestamp !== undefined && "somebody has deleted its claim") ||
    (metadata?.annotations?.[annotations.replace] === "true" && "somebody has asked for that");
  return {
    bytes: bytesOf(spec?.resources?.requests?.["storage"] ?? "0"),
    stuck: stuckGrowth(claim, nowMs),
    isDeleted: metadata?.deletionTimestamp !== undefined,
    doom: doom || undefined,
  };
}

/** The last words of a pod whose node can't even start. No sidecar reports its disk. */
// Frozen text: programs read it (docs/internals/formats.md#errors-in-code).
export const fullWords = (totalBytes: number): string => `its volume of ${totalBytes} bytes is full`;

export function fullDisk(pod: PodFacts | undefined): NodeFacts["disk"] {
  const totalBytes = Number(/\d+/.exec(pod?.problem ?? "")?.[0]);
  return pod?.problem === fullWords(totalBytes) ? { totalBytes, freeBytes: 0 } : undefined;
}

export function nodeState(
  picture: NodePicture,
  own: NodeStatus | undefined,
  leader: NodeStatus | undefined,
): NodeFacts["state"] {
  if (own === undefined) {
    return "silent";
  }
  if (own.postgres === "failed" || own.operatorStopped) {
    return "broken";
  }
  if (own.sleep === "suspended") {
    return "suspended";
  }
  const isClose = (leader?.commitLsn ?? 0n) - (own.flushedLsn ?? 0n) < maxLagBytes;
  const follows =
    leader !== undefined &&
    picture.streaming &&
    picture.counts &&
    picture.ignored === null &&
    acceptsSessions(own) &&
    isClose;
  return own === leader || follows ? "working" : "busy";
}

/** Of the machines that would take the pods. Taints that come and go don't count. */
export function zonesOf(
  machines: readonly V1Node[],
  { nodeSelector = {}, tolerations = [] }: PodOptions = {},
): string[] {
  const isTolerated = (key: string): boolean =>
    key.startsWith("node.kubernetes.io/") ||
    (tolerations as V1Toleration[]).some((each) => (each.key ?? key) === key);
  const takes = ({ metadata, spec }: V1Node): boolean =>
    Object.entries(nodeSelector).every(([name, value]) => metadata?.labels?.[name] === value) &&
    (spec?.taints ?? []).every(({ key, effect }) => effect === "PreferNoSchedule" || isTolerated(key));
  return [
    ...new Set(machines.filter(takes).flatMap(({ metadata }) => metadata?.labels?.[labels.zone] ?? [])),
  ].sort();
}
