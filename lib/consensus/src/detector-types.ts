/** What the failure table is made of: patience, decisions, and rows that look at facts. */

import type { LeaderFact, NodeView, Observation, Observed } from "./observation.ts";
import type { NodeSet } from "./rule.ts";
import { type NodeId, noTerm, type Term } from "./types.ts";

export type DetectorOptions = {
  /** After this time without a word, a leader counts as isolated or frozen. */
  readonly silentMs: number;
  /** Without any leader: time for the rest of a starting cluster to appear. */
  readonly noLeaderHoldMs: number;
  /** It has no effect any more, because a leader that a quorum hears is never replaced for silence. */
  readonly unheardLeaderMs?: number;
  /** After a higher promise was seen, another coordinator has this time to change the leader. */
  readonly attemptMs: number;
  /** A candidate's quorum must confirm it within this time after the last progress. */
  readonly establishMs: number;
  /** A node has promised a term that failed: after this time, a new leader change frees it. */
  readonly deadPromiseMs: number;
  /** A follower that doesn't stream has this time to connect by itself. */
  readonly repairHoldMs: number;
  /** A full disk of the leader may get room again within this time. */
  readonly diskFullMs: number;
  /** Only a node that has had room for so long takes over from a leader whose disk is full. */
  readonly diskRoomMs: number;
  /**
   * A node streams, but has made no progress for this time, or has replayed all without the ruleset in force. Also for
   * a leader that accepts no session: it must be longer than its followers need to notice the same of themselves.
   */
  readonly stuckMs: number;
  /** A volume may be mounted late; until a copy is complete, data that is back is taken as it is. */
  readonly lostDataMs: number;
  /** A damage that is none after all shows itself within some more attempts to start. */
  readonly damagedMs: number;
  /** A node that lacks removed log is pointed at the leader again and again, which may have changed meanwhile. */
  readonly lacksWalMs: number;
  /** A node that lacks more of the log than this is named. */
  readonly lagBytes: number;
  /** If a change of the cohort stands still for this time, any orchestrator continues it. */
  readonly finishHoldMs: number;
  /** Leader changes beyond this number within the window double the patience of guesses each, up to a factor. */
  readonly dampFree: number;
  readonly dampWindowMs: number;
  readonly dampMax: number;
  /** Each rank waits so much longer than the one before. */
  readonly staggerMs: number;
  /** The upper limit of the strain, which adds to the patience (strain.ts). */
  readonly mostStrainMs: number;
};

export const defaultDetectorOptions: DetectorOptions = {
  // For a single look, as the command line takes it. Orchestrators keep watching and know the strain, so they have 600.
  silentMs: 2_500,
  noLeaderHoldMs: 1_500,
  attemptMs: 2_000,
  establishMs: 10_000,
  deadPromiseMs: 10_000,
  repairHoldMs: 1_000,
  diskFullMs: 5_000,
  diskRoomMs: 60_000,
  stuckMs: 15_000,
  lostDataMs: 15_000,
  damagedMs: 5_000,
  lacksWalMs: 5_000,
  lagBytes: 256 * 1024 * 1024,
  finishHoldMs: 10_000,
  dampFree: 2,
  dampWindowMs: 60_000,
  dampMax: 16,
  staggerMs: 150,
  mostStrainMs: 5_000,
};

export type RepairAction =
  /** Point the node at the current leader. */
  | "follow"
  /** A node outside of the cohort without data: copy it from the leader, as an observer. */
  | "create"
  /** A cohort node that lost its data: out of the cohort, copy, into the cohort again (goalOfRepair, nextCohortStep). */
  | "replace"
  /** Restart its Postgres: its replication stands still. */
  | "restart"
  /** Put data aside that can't be started, so that the node is copied again. */
  | "discard"
  /**
   * Put its data aside although Postgres runs, because no node has the WAL that it needs. The data is brought up to
   * date from the archive, or the node is copied again.
   */
  | "remake"
  /** Read all its pages, to learn whether its copy is sound. */
  | "check"
  /** Put its data aside although Postgres runs, because it has bad pages. The node is copied again. */
  | "rebuild"
  /** Go on with the change of the cohort that the ruleset in force was a step of (goalOfIntent, nextCohortStep). */
  | "finish"
  /** These two need no leader: their decisions name the node itself. */
  | "suspend"
  | "wake";

export type Decision =
  | { readonly kind: "nothing"; readonly row: RowName; readonly reason: string }
  | { readonly kind: "waitUntil"; readonly row: RowName; readonly atMs: number; readonly reason: string }
  | {
      readonly kind: "changeLeader";
      readonly row: RowName;
      readonly reason: string;
      /** Only this one; default: whoever has the newest log. */
      readonly candidate?: NodeId;
      /** There is no hurry: running transactions get a moment to end. */
      readonly drains?: true;
    }
  | {
      readonly kind: "repair";
      readonly row: RowName;
      readonly node: NodeId;
      readonly action: RepairAction;
      readonly leader: NodeId;
      /** The node should follow as a member, not as an observer. */
      readonly member: boolean;
      /** For "check": the finding of damage that it is for. */
      readonly finding?: string;
      readonly reason: string;
    };

export type Mark = { readonly value: bigint | null; readonly roseAtMs: number };

export type Trouble = { readonly row: RowName; readonly term: Term; readonly atMs: number };

/** Since when each situation has lasted; carried from one look to the next. */
export type DetectorState = {
  readonly since: ReadonlyMap<string, number>;
  /** The highest value of each position that is watched, and when it last rose. */
  readonly marks?: ReadonlyMap<string, Mark>;
  /** The newest leader's term, and when it rose lately. */
  readonly term: Term;
  readonly changesAtMs: readonly number[];
  /** Recent terms whose leaders had a trouble that may move with the leadership. */
  readonly troubles?: readonly Trouble[];
};

export const initialDetector: DetectorState = { since: new Map(), term: noTerm, changesAtMs: [] };

export type Facts = {
  readonly observation: Observation;
  readonly options: DetectorOptions;
  readonly leader: LeaderFact | null;
  /** When it began. That is remembered as long as every look asks for it. */
  readonly since: (situation: string, startedAtMs?: number) => number;
  /** When this position last rose above all its earlier values; -Infinity: never. It is remembered in the same way. */
  readonly roseAt: (position: string, value: bigint | null) => number;
  /** Whether it applies now, or did at an earlier look. It is remembered in the same way. */
  readonly hasHappened: (situation: string, applies: boolean) => boolean;
  /** The value at the first look that had one. It is remembered in the same way. */
  readonly firstValue: (position: string, value: bigint | null) => bigint | null;
  /** To how many earlier leaders this row has applied lately. Only for `recurringRows`. */
  readonly recurrences: (row: RowName) => number;
  /** Nodes that stood still or were out of reach a moment ago. What they have missed may wait in their sockets. */
  readonly justBack: NodeSet;
};

/** There is a leader to follow. */
export type LedFacts = Facts & {
  readonly leader: LeaderFact;
};

/** A node in reach, beside its leader. */
export type NodeFacts = LedFacts & {
  readonly node: Observed;
  readonly view: NodeView;
  readonly member: boolean;
  /** Its data is not what the rules count on. */
  readonly lost: boolean;
};

/** What a row says when it applies. */
export type Finding = {
  readonly reason: string;
  /** How long it must have lasted; default: it is acted on at once. */
  readonly holdMs?: number;
  /** Concluded from silence rather than reported: its patience grows when the leader changes often. */
  readonly inferred?: boolean;
  /** `holdMs` is `silentMs`, which strain may have lengthened already. */
  readonly strained?: boolean;
  /** Started earlier than we saw it: at this time. */
  readonly startedAtMs?: number;
  /** What has to last; default: that this row applies, to this node, under this leader. */
  readonly situation?: string;
  /** The next leader can only be this one. */
  readonly candidate?: NodeId;
  /** As in a decision. */
  readonly drains?: true;
  readonly finding?: string;
  /** Another coordinator is at work, and has until then. */
  readonly untilMs?: number;
  /** Nothing can be done about it now, and why. */
  readonly hindered?: string | null;
  /** Its time continues to run, but nothing can be done yet, because something else is at work on it. */
  readonly busy?: string | null;
  /** Until its time has come, the rows below decide. */
  readonly meanwhileBelow?: boolean;
};

export type Row<F extends Facts = never> = {
  readonly name: RowName;
  /** For people: docs/failure-table.md and `quorate explain` print these. */
  readonly situation: string;
  readonly decision:
    | "nothing"
    | "wait"
    | "change the leader"
    | "repair: follow"
    | "repair: create"
    | "repair: replace"
    | "repair: restart"
    | "repair: discard"
    | "repair: remake"
    | "repair: check"
    | "repair: rebuild"
    | "repair: finish"
    | "repair: suspend"
    | "repair: wake";
  readonly patience: string;
  readonly look: (facts: F) => Finding | null;
};

type Without<Keys extends keyof Finding> = Finding & { readonly [key in Keys]?: never };

/** When its time has come, the leader is changed. That is also how a "wait" ends. */
export type LeaderRow = Omit<Row, "look"> & {
  readonly decision: "nothing" | "wait" | "change the leader";
  readonly look: (facts: Facts) => Without<"hindered" | "busy" | "meanwhileBelow"> | null;
};

/** About one node, or about the ruleset. */
export type RepairRow<F extends LedFacts> = Omit<Row, "look"> & {
  readonly decision: "nothing" | `repair: ${RepairAction}`;
  readonly look: (
    facts: F,
  ) => Without<"inferred" | "strained" | "startedAtMs" | "candidate" | "untilMs"> | null;
};

export type RowName =
  | "cluster_suspended"
  | "cluster_waking"
  | "node_still_awake"
  | "node_still_suspended"
  | "no_ruleset"
  | "change_under_way"
  | "leader_establishing"
  | "no_leader"
  | "leader_postgres_down"
  | "leader_connection_broken"
  | "leader_silent"
  | "leader_without_quorum"
  | "leader_disk_hangs"
  | "leader_disk_full"
  | "leader_disk_slow"
  | "leader_takes_no_sessions"
  | "leader_ignores_member"
  | "leader_bad_pages"
  | "leader_keeps_bad_pages"
  | "leader_revoked"
  | "dead_promise"
  | "change_impossible"
  | "failover_paused"
  | "leader_lacks_members"
  | "leader_well"
  | "leader_heard"
  | "ruleset_pending"
  | "cohort_unfinished"
  | "operator_stopped"
  | "node_out_of_reach"
  | "node_lost_data"
  | "node_damaged"
  | "node_lacks_wal"
  | "node_without_data"
  | "node_postgres_down"
  | "node_frozen"
  | "node_older_leader"
  | "node_fenced"
  | "node_wrong_leader"
  | "node_takes_no_sessions"
  | "node_disk_full"
  | "node_not_streaming"
  | "node_not_member"
  | "node_ignored"
  | "node_stuck"
  | "node_wrong_ruleset"
  | "node_bad_pages"
  | "pages_unchecked"
  | "node_check_failed"
  | "node_lagging"
  | "node_well";
