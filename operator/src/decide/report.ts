/** What `kubectl get clusters` shows. */

import type { V1Deployment, V2HorizontalPodAutoscaler } from "@kubernetes/client-node";
import { jobWarnings } from "@quorate/control/jobs/view.ts";
import { alarmsOn, isLeaderUnknown, localHint } from "@quorate/control/status/advice.ts";
import type { ClusterPicture } from "@quorate/control/status/cluster-status.ts";
import { refusesWrites } from "@quorate/proto/disk-report.ts";
import { shardCountOf } from "../roster.ts";
import { lacksBackupChoice } from "./accept.ts";
import { type Facts, factsOf, isWell, lateLeaderText } from "./facts.ts";
import { spareNodes } from "./pods.ts";
import { asIfAwake } from "./sleep.ts";
import { bytesOf, isFilling, quantityOf } from "./volumes.ts";

type Condition = {
  readonly type: string;
  readonly status: string;
  readonly reason: string;
  readonly message: string;
  readonly lastTransitionTime: string;
  readonly observedGeneration: number;
};

export type ClusterStatus = {
  readonly observedGeneration: number;
  readonly writes: "yes" | "no" | "some shards" | "unknown";
  readonly leader: string;
  readonly nodes: string;
  readonly gateways: string;
  readonly lastBackup?: string;
  readonly message: string;
  readonly warnings: readonly string[];
  readonly conditions: readonly Condition[];
  /** A copy, for a ConfigMap that is deleted while the operator is away. */
  readonly roster?: string;
};

/** Of a Backup or a Restore. */
export type JobStatus = {
  readonly phase: "Waiting" | "Running" | "Done" | "Failed";
  readonly message: string;
};

export type Seen = {
  readonly facts: Facts;
  readonly pictures: readonly ClusterPicture[];
  /** Shards whose leader has its quorum. */
  readonly writing: readonly string[];
  readonly gateways: V1Deployment | undefined;
  readonly autoscaler?: V2HorizontalPodAutoscaler | undefined;
  readonly gatewayProblem: string | undefined;
};

export type Report = {
  /** Missing if the operator hasn't got so far. */
  readonly seen?: Seen;
  readonly problems: readonly string[];
  /** Unlike problems, they don't keep the cluster from matching its spec. */
  readonly warnings?: readonly string[];
  /** What is being done, or waited for. */
  readonly work: readonly string[];
};

function writesOf({ facts, pictures, writing, gateways }: Seen): ClusterStatus["writes"] {
  const joined = facts.roster.shards.filter(({ stage }) => stage === "joined");
  const full = pictures
    .filter(({ nodes, leader }) =>
      nodes.some(({ id, diskFull, disk }) => id === leader && (diskFull !== null || refusesWrites(disk))),
    )
    .map(({ cluster }) => cluster);
  // A write wakes a suspended shard.
  const able = joined.filter(
    ({ name }) => (writing.includes(name) || facts.sleepers?.has(name)) && !full.includes(name),
  );
  if (!gateways?.status?.readyReplicas) {
    return "no";
  }
  if (able.length === joined.length) {
    return "yes";
  }
  // Kubernetes knows which of the silent nodes are really gone.
  const mayWrite = (picture: ClusterPicture): boolean =>
    isLeaderUnknown(picture) &&
    picture.nodes.some(({ id, problem }) => problem !== null && factsOf(facts, id).pod?.state === "ready");
  const isCutOff = joined.every(
    (shard) => able.includes(shard) || pictures.some((each) => each.cluster === shard.name && mayWrite(each)),
  );
  return (isCutOff && "unknown") || (able.length > 0 ? "some shards" : "no");
}

/** The command line's advice, for somebody who has kubectl. */
export const forKubectl = (advice: string): string =>
  advice.replaceAll(` ${localHint}`, "").replaceAll('"quorate ', '"kubectl quorate ').replaceAll(/ +/g, " ");

/** New pods have no metrics for a while. */
const metricsPatienceMs = 180_000;

function autoscalerWarning(autoscaler: Seen["autoscaler"], now: string): string {
  const active = autoscaler?.status?.conditions?.find(({ type }) => type === "ScalingActive");
  // biome-ignore lint/style/noRestrictedGlobals: it only parses
  const forMs = Date.parse(now) - new Date(active?.lastTransitionTime ?? now).getTime();
  return active?.status === "False" && forMs >= metricsPatienceMs
    ? `The gateways don't scale. They need metrics-server, and a request for cpu: see "kubectl describe hpa ${autoscaler?.metadata?.name}".`
    : "";
}

function warningsOf({ facts, pictures, autoscaler }: Seen, now: string): string[] {
  const { spec, isOpen, shards } = facts.roster;
  const { size, maxSize = size } = spec.storage;
  const ids = [...facts.nodes.keys()];
  const atBound = ids.filter(
    (id) =>
      isFilling(factsOf(facts, id)) &&
      factsOf(facts, id).claim?.stuck === undefined &&
      (factsOf(facts, id).claim?.bytes ?? 0) >= bytesOf(maxSize),
  );
  const stuck = ids.flatMap((id) => {
    const { bytes = 0, stuck: found } = factsOf(facts, id).claim ?? {};
    return found === undefined
      ? []
      : `The volume of ${id} doesn't grow from ${quantityOf(found.hasBytes)} to ${quantityOf(bytes)}: ${found.why}. See "kubectl describe pvc ${facts.name}-${id}".`;
  });
  const deleted = ids.filter((id) => factsOf(facts, id).claim?.isDeleted);
  const joined = pictures.filter(({ cluster }) =>
    shards.some(({ name, stage }) => name === cluster && stage === "joined"),
  );
  const alarms = joined.flatMap((picture) =>
    picture.nodes.every(({ postgres }) => postgres === "absent")
      ? [
          `All volumes of ${picture.cluster} are empty. Restore a backup, or delete the cluster with all that it keeps (docs/kubernetes.md).`,
        ]
      : [
          alarmsOn(picture).join(" "),
          ...(picture.backup?.alarms.map(({ message }) => `Backups: ${message}`) ?? []),
        ],
  );
  return [
    ...stuck,
    atBound.length > 0
      ? `The volumes of ${atBound.join(", ")} are over 80 % full: raise storage.maxSize.`
      : "",
    ...(isOpen ? alarms.map(forKubectl) : []),
    ...[...facts.leaders.values()].flatMap(({ jobs }) => jobWarnings(jobs)).map(forKubectl),
    deleted.length > 0
      ? `The claims of ${deleted.join(", ")} are deleted, so their data goes with their pods. Stop no pod until they are replaced.`
      : "",
    autoscalerWarning(autoscaler, now),
    lacksBackupChoice(spec) ? "There are no backups: add spec.backup, or set spec.noBackup to true." : "",
  ].filter((text) => text !== "");
}

/** They may be intended. */
function weaknessesOf({ facts: { roster, leaders }, pictures }: Seen): string[] {
  const { spec, zones } = roster;
  const unsaved = pictures.filter(({ backup }) => !backup?.last).map(({ cluster }) => cluster);
  const hasNoSpare = [...leaders.values()].some(({ ruleset }) => spareNodes(ruleset) === 0);
  return [
    hasNoSpare && "the loss of one node can stop the writes",
    !hasNoSpare && spec.shareMachines && "nodes may share a machine",
    !hasNoSpare && zones.length > 0 && zones.length < 3 && "the loss of one zone can stop the writes",
    spec.backup === undefined && "there are no backups",
    spec.backup !== undefined &&
      unsaved.length > 0 &&
      `no backup${unsaved.length < pictures.length ? ` of ${unsaved.join(", ")}` : ""} is known yet`,
  ].filter((text) => text !== false);
}

export const isReady = (status: ClusterStatus | undefined): boolean =>
  status?.conditions.some((each) => each.type === "Ready" && each.status === "True") === true;

function gatewayWork({ gateways, gatewayProblem }: Seen): string[] {
  const { spec, status, metadata } = gateways ?? {};
  const counts = [status?.replicas, status?.updatedReplicas, status?.readyReplicas];
  const isDone =
    gateways !== undefined &&
    status?.observedGeneration === metadata?.generation &&
    counts.every((each) => each === spec?.replicas);
  return isDone
    ? []
    : [`Waiting for the gateways${gatewayProblem === undefined ? "" : `: ${gatewayProblem}`}`];
}

function columnsOf(
  seen: Seen,
): Pick<ClusterStatus, "writes" | "leader" | "nodes" | "gateways" | "lastBackup"> {
  const { facts, pictures, gateways } = seen;
  const { spec, shards } = facts.roster;
  const well = shards.flatMap((shard) =>
    shard.nodes.filter(({ id, observer }) => !observer && isWell(facts, shard, id)),
  );
  // The oldest. The message names a shard that has none yet.
  const [lastBackup] = pictures.flatMap(({ backup }) => backup?.last?.stoppedAt ?? []).sort();
  const writes = writesOf(seen);
  return {
    writes,
    leader: pictures
      .map(({ leader, cluster }) => leader ?? (facts.sleepers?.has(cluster) ? "suspended" : "none"))
      .join(),
    nodes: `${writes === "unknown" ? "?" : well.length}/${spec.nodes * shardCountOf(facts.roster)}`,
    gateways: `${gateways?.status?.readyReplicas ?? 0}/${gateways?.spec?.replicas ?? spec.gateways.replicas}`,
    ...(lastBackup && { lastBackup }),
  };
}

/** Of a warning in the column STATUS. */
const maxShownLength = 200;

function shortened(warning: string): string {
  const start = warning.slice(0, maxShownLength).replace(/\s+\S*$/, "");
  return warning.length <= maxShownLength ? warning : `${start} … ("kubectl describe qcluster" has the rest)`;
}

export function statusOf(
  { seen: observed, problems, warnings: given = [], work }: Report,
  observedGeneration: number,
  before: ClusterStatus | undefined,
  now: string,
): ClusterStatus {
  const seen = observed && { ...observed, facts: asIfAwake(observed.facts) };
  const state = seen?.facts.sleepers?.size ? "Suspended until a client connects" : "All is well";
  const columns =
    seen === undefined
      ? ({ writes: "unknown", leader: "", nodes: "", gateways: "" } as const)
      : columnsOf(seen);
  const warnings = [...problems, ...(seen === undefined ? [] : warningsOf(seen, now)), ...given];
  const open = [...problems, ...work, ...(seen === undefined ? [] : gatewayWork(seen))];
  const weak = seen === undefined ? "" : weaknessesOf(seen).join(", and ");
  // A warning may stand for months, and must not hide a change that is stuck.
  const firsts = [...new Set([...warnings.slice(0, 1), ...open.slice(0, 1)])];
  const say = (texts: readonly string[]): string =>
    texts.join(" Also: ") || `${state}${weak && `, but ${weak}`}`;
  const message = say(firsts.map((text) => (warnings.includes(text) ? shortened(text) : text)));
  const condition = (type: string, holds: boolean | undefined): Condition => {
    const status = holds === undefined ? "Unknown" : (holds && "True") || "False";
    const { lastTransitionTime = now } =
      before?.conditions.find((each) => each.type === type && each.status === status) ?? {};
    return {
      type,
      status,
      reason: holds ? type : `Not${type}`,
      message: say(firsts),
      lastTransitionTime,
      observedGeneration,
    };
  };
  const writes = columns.writes === "unknown" ? undefined : columns.writes === "yes";
  const late = [...(seen?.facts.lateLeaders?.values() ?? [])].map(({ id }) => lateLeaderText(id));
  const isOnlyLate = writes === true && late.length > 0 && open.every((text) => late.includes(text));
  const isCutOff = writes === undefined && seen !== undefined && problems.length === 0;
  // A late leader hasn't told of its jobs, which may have warnings.
  const isHealthKnown = warnings.length > 0 || writes === false || (writes === true && late.length === 0);
  const conditions = [
    condition("Writable", writes),
    condition("Ready", isOnlyLate || isCutOff ? undefined : writes === true && open.length === 0),
    condition("Healthy", isHealthKnown ? writes === true && warnings.length === 0 : undefined),
  ];
  return { observedGeneration, ...columns, message, warnings, conditions };
}
