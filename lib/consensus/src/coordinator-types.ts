/** The words of the coordinator: what it is asked, what it answers with, what it remembers between two steps. */

import type { LeaderClaim } from "./observation.ts";
import type { Report, Reports, Shortage } from "./recruitment.ts";
import type { Ruleset } from "./ruleset.ts";
import type { CoordinatorId, NodeId, Position, Term } from "./types.ts";

export type CoordinatorOptions = {
  /** How long to wait for the remaining reports once those at hand suffice. */
  readonly graceMs: number;
  readonly recruitTimeoutMs: number;
  readonly fetchTimeoutMs: number;
  readonly electTimeoutMs: number;
  readonly followTimeoutMs: number;
  /** From the candidate's term record on its own disk until it admits writes, if no node advances. */
  readonly establishTimeoutMs: number;
  readonly backoffMinMs: number;
  readonly backoffMaxMs: number;
  /** A candidate gives way to one that has so much less to replay. Absent: negligibleBytes. */
  readonly replaySlackBytes?: bigint;
};

export const defaultCoordinatorOptions: CoordinatorOptions = {
  graceMs: 20,
  recruitTimeoutMs: 1_000,
  fetchTimeoutMs: 30_000,
  electTimeoutMs: 5_000,
  followTimeoutMs: 30_000,
  establishTimeoutMs: 10_000,
  backoffMinMs: 50,
  backoffMaxMs: 5_000,
};

export type ChangeRequest = {
  readonly reason: string;
  /** Every ruleset that the shell has seen; the nodes of all of them are recruited. */
  readonly rulesets: readonly Ruleset[];
  /** The highest term seen in any status or refusal. */
  readonly highestTerm: Term;
  /** Operator's choice: this candidate or none. */
  readonly candidate?: NodeId;
  /** Tie-break among equally advanced candidates. */
  readonly preferZone?: string;
  /** The next tie-break, by node. They replace those of the ruleset. */
  readonly priorities?: Readonly<Record<string, number>>;
  /** Coordinator method of a rules change: the establishment carries this ruleset. Also the first ruleset of a new cluster. */
  readonly newRuleset?: Ruleset;
  /** First leader of a new cluster: a node without any ruleset is acceptable, `newRuleset` alone counts. */
  readonly bootstrap?: boolean;
  /** The first ruleset of an era that an operator has begun: older ones don't count (era.ts). */
  readonly era?: Ruleset;
  /**
   * Wait at least this long, unless every node that may hold a read lease was recruited. The leases in the reports
   * always count.
   */
  readonly leaseWaitMs?: number;
  /** The newest claim to leadership that was seen: only that node can hold a lease, unless the log tells of a later one. */
  readonly leader?: LeaderClaim;
  /** How slow the hosts are now (strain.ts). Nodes get more time by it. */
  readonly strainMs?: number;
  /** 0 ≤ jitter < 1, random, from the shell: used when the attempt fails. */
  readonly jitter: number;
};

export type CallMethod = "recruit" | "fetch" | "elect" | "follow";

export type CallBase = {
  /** Unique within this coordinator's life; the reply carries it. */
  readonly id: string;
  readonly term: Term;
  readonly coordinator: CoordinatorId;
  readonly node: NodeId;
  readonly timeoutMs: number;
};

export type Call = CallBase &
  (
    | { readonly method: "recruit"; readonly reason: string }
    | { readonly method: "fetch"; readonly from: NodeId; readonly target: Position }
    | {
        readonly method: "elect";
        readonly rule: string;
        readonly joint: readonly string[];
        readonly ruleset: { readonly version: number; readonly text: string };
      }
    | {
        readonly method: "follow";
        readonly leader: NodeId;
        readonly member: boolean;
        /** The life of the node that all rulesets of this term count. */
        readonly counts?: string;
      }
  );

export type Refusal = {
  readonly code: string;
  readonly message: string;
  readonly promisedTerm?: Term;
  /** Which life of the node refuses; null: none, or not distinguished. */
  readonly incarnation?: string | null;
};

export type CallResult =
  | { readonly kind: "recruited"; readonly report: Report }
  | { readonly kind: "fetched"; readonly position: Position }
  | { readonly kind: "elected"; readonly position: Position }
  | { readonly kind: "following" }
  | { readonly kind: "refused"; readonly refusal: Refusal }
  /** No answer: connection refused, reset, or timed out. */
  /** `isLate`: the time was over. The node may be well within reach. */
  | { readonly kind: "unreachable"; readonly message: string; readonly isLate?: boolean };

export type TimerName = "recruit" | "grace" | "lease" | "establish";

export type CoordinatorEvent =
  | { readonly kind: "begin"; readonly request: ChangeRequest }
  | { readonly kind: "reply"; readonly callId: string; readonly result: CallResult }
  | { readonly kind: "timer"; readonly timerId: string }
  /** From the nodes' status streams. */
  | {
      readonly kind: "status";
      readonly node: NodeId;
      readonly state: string;
      readonly term: Term;
      readonly promisedTerm: Term;
      readonly running: boolean;
      /** progressOf() */
      readonly progress?: bigint | null;
    }
  | { readonly kind: "abandon"; readonly reason: string };

export type CoordinatorEffect =
  | { readonly kind: "call"; readonly call: Call }
  | { readonly kind: "timer"; readonly timerId: string; readonly afterMs: number }
  /** Progress in words, for the log and for `explain`. */
  | { readonly kind: "note"; readonly text: string }
  | { readonly kind: "finished"; readonly outcome: Outcome };

export type Outcome =
  | { readonly kind: "established"; readonly term: Term; readonly leader: NodeId; readonly ruleset: Ruleset }
  | {
      readonly kind: "failed";
      readonly term: Term;
      readonly reason: string;
      readonly shortages: readonly Shortage[];
      readonly retryAfterMs: number;
      readonly highestTerm: Term;
      /** The newest log grew after its report: a fenced leader still flushes what it had inserted. No node is at fault. */
      readonly logGrew?: true;
      /** A fetch has failed, and the next attempt can do without its source. */
      readonly avoidsSource?: true;
    };

export type Phase =
  | { readonly kind: "recruiting"; readonly graceStarted: boolean }
  | { readonly kind: "leaseWait"; readonly plan: Plan }
  | { readonly kind: "fetching"; readonly plan: Plan }
  | { readonly kind: "electing"; readonly plan: Plan }
  | {
      readonly kind: "establishing";
      readonly plan: Plan;
      /** The highest progress of each node in this term, and whether one has risen since the timer began. */
      readonly progress?: ReadonlyMap<NodeId, bigint>;
      readonly advanced?: boolean;
    };

/** Fixed once the recruited set was judged sufficient. */
export type Plan = {
  readonly candidate: NodeId;
  readonly newest: NodeId;
  readonly target: Position;
  readonly ruleset: Ruleset;
  readonly rulesets: readonly Ruleset[];
  readonly needsFetch: boolean;
  /** The next attempt could do without a fetch from `newest`. */
  readonly isSourceAvoidable?: boolean;
};

export type Attempt = {
  readonly term: Term;
  readonly request: ChangeRequest;
  readonly phase: Phase;
  readonly reports: Reports;
  readonly asked: ReadonlySet<NodeId>;
  /** Recruited after the plan was made: not counted, pointed at the leader once there is one. */
  readonly lateRecruits: ReadonlySet<NodeId>;
  /** Why a node that was asked is not recruited. */
  readonly failures: ReadonlyMap<NodeId, string>;
  /** Nodes that answer no reads under an older term, with the life of each: recruited, or without a Postgres. */
  readonly left: ReadonlyMap<NodeId, string | null>;
  readonly pendingCalls: ReadonlyMap<string, { readonly method: CallMethod; readonly node: NodeId }>;
  readonly pendingTimers: ReadonlySet<string>;
};

export type CoordinatorState = {
  readonly id: CoordinatorId;
  readonly options: CoordinatorOptions;
  /** The highest term seen or used: an own term is never used twice. */
  readonly highestTerm: Term;
  readonly failedAttempts: number;
  /** How often each node has failed since the leader of that term: as the candidate, and as the source of a fetch. */
  readonly candidates?: {
    readonly sinceTerm: number;
    readonly failures: ReadonlyMap<NodeId, number>;
    readonly sources?: ReadonlyMap<NodeId, number>;
  };
  readonly attempt: Attempt | null;
};

export type CoordinatorStep = {
  readonly state: CoordinatorState;
  readonly effects: readonly CoordinatorEffect[];
};
