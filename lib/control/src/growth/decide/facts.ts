/** What automatic growth knows at one moment, and what it can decide to do. */
import type { GrowthMemory, GrowthReport } from "@quorate/config/growth.ts";
import type { KeyRange } from "@quorate/sharding/map.ts";
import type { Reshard } from "@quorate/sharding/ranges.ts";
import type { Weights } from "@quorate/sharding/weights.ts";
import type { WorkflowState } from "@quorate/sharding/workflow.ts";

/** Names of workflows are unique, so there is never more than one automatic step. */
export const workflowName = "automatic-growth";

export type Measure = "size" | "load";

/** The sharded tables of one database on one shard. Size is in live bytes, and load in busy sessions. */
export type Part = Readonly<Record<Measure, Weights>> & {
  readonly database: string;
  /** Those of all shards in this database. */
  readonly ranges: readonly KeyRange[];
};

export type ShardFacts = {
  readonly name: string;
  /** Empty while a workflow runs, because nothing is measured then. */
  readonly parts: readonly Part[];
  /** What its fullest node may still use. */
  readonly freeBytes: number;
  /** "unread": no node has read the repository since it started. */
  readonly backups: "off" | "unread" | "none yet" | "some";
  /** It is home, or somebody has placed schemas or tables there. Such a shard is never taken as a spare. */
  readonly isReserved: boolean;
};

export type WorkflowFacts = {
  readonly id: string;
  readonly summary: string;
  readonly state: WorkflowState;
  readonly compared: "equal" | "different" | null;
  readonly hasProblem: boolean;
  /** It waits for others, for example for an open transaction, and that has no time limit. */
  readonly isWaiting: boolean;
  /** The old side serves again after a switch. */
  readonly isReversed: boolean;
  /** The last order that anybody has given. */
  readonly order: {
    readonly kind: string;
    readonly atMs: number;
    readonly isAnswered: boolean;
    readonly isDone: boolean;
  } | null;
};

export type Facts = {
  readonly nowMs: number;
  /** Those that have been added completely. None is asked while a workflow runs and awaits no order. */
  readonly shards: readonly ShardFacts[];
  readonly hasUnfinishedShard: boolean;
  /** Who adds a shard. */
  readonly supplier: "controller" | "operator" | "person";
  /** The newest automatic one, even if it has ended. */
  readonly workflow: WorkflowFacts | undefined;
  /** Why no step should be taken now, for example a missing node or a running job. */
  readonly hindrance: string | undefined;
};

export type Step = { readonly database: string; readonly change: Reshard; readonly summary: string };

export type Action =
  /** `database` is to be checked first, so that no shard is added in vain. Without one, the last shard is to be finished. */
  | { readonly kind: "add shard"; readonly database?: string }
  | ({ readonly kind: "start" } & Step)
  | { readonly kind: "switch" | "compare" | "complete" };

/** The memory is stored before the action is carried out. */
export type Decision = {
  readonly report: GrowthReport;
  readonly memory: GrowthMemory;
  readonly action?: Action | undefined;
  /** Nothing is expected to happen until somebody acts or uses the database, so the cluster may be suspended. */
  readonly mayRest: boolean;
};

export const isUnderWay = (workflow: WorkflowFacts | undefined): boolean =>
  workflow !== undefined && workflow.state !== "complete" && workflow.state !== "cancelled";

export const awaitsOrder = ({ state, compared, order }: WorkflowFacts): boolean =>
  (state === "following" || state === "switched") && compared !== null && order?.isAnswered !== false;
