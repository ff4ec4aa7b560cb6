/**
 * A run is a world and a script: what faults and operators do, and when. Everything is made from the seed before
 * the run begins, so that a failing script can be cut down.
 */

import type { CohortNode, NodeId } from "@quorate/consensus";

export type Action =
  /** The node that leads at that moment, whatever goes on. */
  | { readonly kind: "suspend" }
  | { readonly kind: "wake"; readonly node: NodeId }
  /** Like `setBack`, if the cluster is suspended. */
  | { readonly kind: "setBackAsleep"; readonly node: NodeId }
  | { readonly kind: "killPostgres"; readonly node: NodeId }
  | { readonly kind: "killSidecar"; readonly node: NodeId; readonly downMs: number }
  | { readonly kind: "killBoth"; readonly node: NodeId; readonly downMs: number }
  | { readonly kind: "powerCut"; readonly nodes: readonly NodeId[]; readonly downMs: number }
  | { readonly kind: "freezePostgres"; readonly node: NodeId; readonly ms: number }
  | { readonly kind: "freezeSidecar"; readonly node: NodeId; readonly ms: number }
  | { readonly kind: "freezeOrchestrator"; readonly at: number; readonly ms: number }
  | { readonly kind: "killOrchestrator"; readonly at: number; readonly downMs: number }
  | { readonly kind: "cut"; readonly pairs: readonly (readonly [string, string])[]; readonly ms: number }
  | { readonly kind: "slow"; readonly delayMs: number; readonly stallMs: number; readonly ms: number }
  /**
   * The node that leads at that moment, alone or with some others. Its wall clock may be set back. Orchestrators are
   * outside.
   */
  | {
      readonly kind: "isolateLeader";
      readonly together: readonly NodeId[];
      readonly jumpMs: number;
      /** Its sidecar has just been restarted and has not reached it yet. */
      readonly adopted: boolean;
      readonly ms: number;
    }
  /** One direction of one connection only. */
  | {
      readonly kind: "slowEdge";
      readonly from: string;
      readonly to: string;
      readonly extraMs: number;
      readonly ms: number;
    }
  | { readonly kind: "slowDisk"; readonly node: NodeId; readonly factor: number; readonly ms: number }
  | { readonly kind: "loseDisk"; readonly node: NodeId; readonly downMs: number }
  /** The disk that was lost last is back: in its machine instead of the new one, or in another one beside it. */
  | { readonly kind: "diskReturns"; readonly node: NodeId; readonly twin: boolean }
  /** Its disk is copied and started in a second machine; or kept, to be put in its place later. */
  | { readonly kind: "copyDisk"; readonly node: NodeId; readonly twin: boolean }
  /** The disk is what it was when it was copied. */
  | { readonly kind: "setBack"; readonly node: NodeId }
  /** Several machines start without a volume, with their data or only its log: it is mounted a little later. */
  | {
      readonly kind: "unmount";
      readonly nodes: readonly NodeId[];
      readonly part: "data" | "log";
      readonly downMs: number;
      readonly ms: number;
    }
  /** Data that can't be started any more. */
  | { readonly kind: "damage"; readonly node: NodeId }
  /** No promise can be written there for a while. */
  | { readonly kind: "fillDisk"; readonly nodes: readonly NodeId[]; readonly ms: number }
  /** Somebody has read something there and sits idle in his transaction. */
  | { readonly kind: "idleReader"; readonly nodes: readonly NodeId[]; readonly ms: number }
  /** A virtual machine stands still, and its clocks with it. */
  | { readonly kind: "pause"; readonly node: NodeId; readonly ms: number }
  /** The wall clock of a machine or an orchestrator jumps. */
  | { readonly kind: "clockJump"; readonly name: string; readonly ms: number }
  | { readonly kind: "switchover"; readonly at: number; readonly to: NodeId }
  | {
      readonly kind: "change";
      readonly at: number;
      readonly candidate: NodeId | null;
      readonly lease: boolean;
    }
  | {
      readonly kind: "rules";
      readonly at: number;
      readonly policy: number;
      readonly without: readonly NodeId[];
      readonly byCoordinator: boolean;
    }
  /** An operator's wish: this policy on these nodes; the others stop (`leave`) or go on as observers. */
  | {
      readonly kind: "cohort";
      readonly at: number;
      readonly policy: number;
      readonly members: readonly NodeId[];
      readonly leave: boolean;
      readonly forMs: number;
    }
  /** The node that leads at that moment gets the request directly: an operator without an orchestrator. */
  | { readonly kind: "rulesNow"; readonly policy: number; readonly without: readonly NodeId[] };

export type Step = {
  readonly atMs: number;
  readonly action: Action;
};

export type LeadershipPlan = {
  readonly zone?: string;
  readonly priorities?: Readonly<Record<string, number>>;
  readonly returnAfterMs: number;
  /** Of automatic failover. `lateMs`: how much later each node learns of it. */
  readonly pause?: {
    readonly atMs: number;
    readonly ms: number;
    readonly lateMs?: Readonly<Record<string, number>>;
  };
  readonly job?: { readonly fromMs: number; readonly toMs: number };
};

/** See ailments.ts. */
export const ailments = [
  "no sessions",
  "no sessions on a follower",
  "no sessions anywhere",
  "no sessions anywhere, and no cure",
  "a source that serves no fetch",
  "a slow disk",
  "slow disks everywhere",
  "a load that slows every leader",
  "damaged WAL",
  "damaged WAL, and a follower is gone",
  "an older disk, and a follower is gone",
  "a large sort",
  "a slow disk under a replicated load",
  "a half-blind orchestrator",
  "an orchestrator that misses a leader change",
  "a sidecar that is dead for good",
  "an inconsistent follower",
  "an inconsistent leader that misses the election",
  "an inconsistent leader, and a follower is gone",
  "an inconsistent leader that is the operator's candidate",
  "an inconsistent leader, whose last commits are on a follower that is gone",
] as const;
export type Ailment = (typeof ailments)[number];

export type WorldPlan = {
  readonly seed: number;
  readonly nodes: readonly CohortNode[];
  /** Nodes that have data and are in the cohort from the start; the others are empty. */
  readonly founders: readonly NodeId[];
  readonly policy: number;
  readonly orchestrators: number;
  readonly automatic: boolean;
  readonly pace: "calm" | "hasty" | "patient";
  /** Local milliseconds per millisecond of the world, where it is not 1. */
  readonly clockRates: Readonly<Record<string, number>>;
  readonly heartbeatMs: number;
  /** Absent: a Postgres that starts has nothing to replay, a leader removes no log. */
  readonly replayMs?: number;
  readonly keepRecords?: number;
  /** 0: no leader answers reads by itself. */
  readonly leaseMs: number;
  readonly clients: number;
  /** Longest pause of a client between two requests, and the share of reads. */
  readonly thinkMs: number;
  readonly reads: number;
  readonly safetyMs: number;
  readonly loss: number;
  readonly duplicate: number;
  readonly stall: number;
  readonly stallMs: number;
  readonly leadership?: LeadershipPlan;
  readonly ailment?: Ailment;
  readonly steps: readonly Step[];
};

export function orchestratorNames(count: number): string[] {
  return Array.from({ length: count }, (_, index) => `o${index + 1}`);
}
