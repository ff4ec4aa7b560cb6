/** What is said of one node, in the words that the wire, the control socket and the failure table share. */

import type { Lsn, NodeId, Term } from "./types.ts";

/** What the sidecar knows of the Postgres process: NodeStatus.postgres in lib/proto/quorate.proto. */
export const postgresStates = [
  "absent",
  "stopped",
  "crashed",
  "starting",
  "running",
  "cloning",
  "stopping",
  "failed",
] as const;
export type PostgresState = (typeof postgresStates)[number];

/** What the extension says about itself (sidecar/control-socket.md). */
export const extensionStates = [
  "starting",
  "fenced",
  "follower",
  "fetching",
  "candidate",
  "elected",
  "leader",
  "stopping",
] as const;
/** Empty while Postgres doesn't run, or doesn't speak. */
export type ExtensionState = "" | (typeof extensionStates)[number];

export type Receiver = {
  readonly state: "streaming" | "connecting" | "stopped";
  readonly timeline: Term;
  readonly lastMessageAgeMs: number;
};

export type Follower = {
  readonly node: NodeId;
  /** Gets everything, not only what is committed: without that its acknowledgement of a commit never comes. */
  readonly member: boolean;
  /**
   * Why this member doesn't count, whatever it acknowledges: "other_life" (rules name another one), "two_machines" (a
   * copied disk), "set_back" (it holds less than it has acknowledged). Null or absent: it counts where it is named.
   */
  readonly ignored?: string | null;
  readonly timeline: Term;
  readonly replyAgeMs: number;
  readonly flushedLsn?: Lsn | null;
};

/** It asked for log that this node has removed. */
export type RefusedNode = {
  readonly node: NodeId;
  readonly ageMs: number;
};

/** It streams as a member, and the leader counts it where it is named. */
export function isCounted({ member, ignored = null }: Follower): boolean {
  return member && ignored === null;
}

/** A job whose runner is alive. */
export type JobReport = {
  /** The time since it last began a step, or printed a line. */
  readonly ageMs: number;
};

/** The longest waits on a host in the last half minute or so. */
export type Delays = {
  readonly processorMs: number;
  readonly diskMs: number;
  /** Unlike the others, this is no peak: most flushes of the last ten seconds took at least so long. Absent: 0. */
  readonly flushMs?: number;
  /** What Postgres has read from its disks and written to them, on average over the last minute. Absent: 0. */
  readonly ioMegabytesPerSecond?: number;
};

/**
 * Scale to zero (docs/fleet.md). `draining`: the leader waits for its sessions to end, and may still give up.
 * `suspended`: Postgres stops, or has stopped. `waking`: it runs again, and waits for the next term.
 */
export const sleepPhases = ["draining", "suspended", "waking"] as const;
export type SleepPhase = (typeof sleepPhases)[number];

/** A page on a node's disk that fails its checksum. */
export type BadPage = {
  /** Relative to the data directory. */
  readonly file: string;
  readonly block: number;
  /** Null: not known. */
  readonly database: string | null;
  readonly table: string | null;
};

export type Pages = {
  /** One for each damaged file. */
  readonly bad: readonly BadPage[];
  /** When the first of them was found, by the node's clock. It only tells one finding from the next. */
  readonly foundAt: string | null;
  /** All pages were read lately, and were sound: the finding for which that was asked. */
  readonly soundFor: string | null;
  readonly checking: boolean;
  /** Why the node can't be rebuilt by itself, as far as it can tell. */
  readonly hindrance: string | null;
};

export function hasBadPages(node: { readonly pages?: Pages | undefined } | null | undefined): boolean {
  return (node?.pages?.bad.length ?? 0) > 0;
}
