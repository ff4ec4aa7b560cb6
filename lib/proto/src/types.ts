/**
 * What coordinators and sidecars say to each other, as TypeScript. Written by hand; wire.ts turns the
 * loader's objects into these and back, so nothing of the wire passes beyond the adapters.
 */

import type { Check } from "@quorate/consensus/checks.ts";
import type { Leadership, ReplayDelays } from "@quorate/consensus/leadership.ts";
import type { Delays, Pages, SleepPhase } from "@quorate/consensus/node-status.ts";
import {
  type Follower as CoreFollower,
  type ExtensionState as CoreState,
  extensionStates,
  type PostgresState,
  postgresStates,
  type Receiver,
  type RefusedNode,
} from "@quorate/consensus/node-status.ts";
import type { SlotReport } from "@quorate/consensus/slot-loss.ts";
import type { CoordinatorId, Lsn, NodeId, Position, Term } from "@quorate/consensus/types.ts";
import type { DiskReport } from "./disk-report.ts";

export type { CoordinatorId, Lsn, NodeId, Position, Term };

/** A ruleset as it travels: its own text is opaque here (JSON of the ruleset). */
export type RulesetText = {
  readonly version: number;
  readonly text: string;
  /** In reports: term and end of its record in the log. */
  readonly recordedAt?: Position;
};

/** The expected "no": a value, never an exception. */
export type Refusal = {
  readonly code: string;
  readonly message: string;
  readonly promisedTerm: Term;
  readonly promisedTo: CoordinatorId | null;
  /** Which life of the node refuses; null: none, or not distinguished. */
  readonly incarnation: string | null;
};

export type Refused = { readonly ok: false; readonly refusal: Refusal };
export type Accepted<T> = { readonly ok: true } & T;
export type Reply<T> = Accepted<T> | Refused;

export type RecruitRequest = {
  readonly term: Term;
  readonly coordinator: CoordinatorId;
  readonly reason: string;
};
export type Recruited = {
  readonly position: Position;
  readonly commitLsn: Lsn | null;
  /** Its log ends before this position, up to which everything was committed. */
  readonly lostUpTo?: Position;
  readonly ruleset: RulesetText | null;
  readonly tailRulesets: readonly RulesetText[];
  readonly systemIdentifier: string | null;
  /** False: an ex-leader that would have to restart before it could lead or follow. */
  readonly inRecovery: boolean;
  /** How long a leader may still answer reads because of what this node has confirmed; 0: not at all. */
  readonly leaseMs: number;
  /** For how long its Postgres has been running; 0 while it isn't consistent. */
  readonly upMs: number;
  /** Which life of the node reports; null: not distinguished. */
  readonly incarnation: string | null;
  /** PEER(0.4): Its coordinators need this to be true beside an incarnation. */
  readonly namesLife: boolean;
  readonly status: NodeStatus;
};

export type FetchRequest = {
  readonly term: Term;
  readonly coordinator: CoordinatorId;
  readonly from: NodeId;
  readonly host: string;
  readonly port: number;
  readonly target: Position;
  readonly timeoutMs: number;
};
export type Fetched = { readonly position: Position };

export type ElectRequest = {
  readonly term: Term;
  readonly coordinator: CoordinatorId;
  readonly rule: string;
  readonly joint: readonly string[];
  readonly ruleset: RulesetText;
};
export type Elected = { readonly position: Position };

export type FollowRequest = {
  readonly term: Term;
  readonly coordinator: CoordinatorId;
  readonly leader: NodeId;
  readonly host: string;
  readonly port: number;
  readonly member: boolean;
  /** The life of the node that all rulesets of the term count, from the coordinator that recruited it. */
  readonly counts?: string;
};
export type Followed = { readonly done: "following" | "cloning" };

export type ChangeRulesetRequest = {
  readonly term: Term;
  readonly rule: string;
  readonly ruleset: RulesetText;
  readonly timeoutMs: number;
};
export type RulesetChanged = { readonly lsn: Lsn };

export type QuiesceRequest = { readonly term: Term; readonly on: boolean; readonly timeoutMs: number };
export type Quiesced = { readonly lsn: Lsn | null };

export type BootstrapRequest = { readonly cluster: string };
export type Bootstrapped = { readonly systemIdentifier: string };

export const controlActions = [
  "start",
  "stop",
  "restart",
  "kill",
  "discard",
  "remake",
  "accept",
  "put_back",
  "clear",
  "suspend",
  "wake",
  "check",
  "rebuild",
] as const;
export type ControlAction = (typeof controlActions)[number];
export type ControlRequest = {
  readonly action: ControlAction;
  /** Of the leader for whose sake it is asked; absent: an operator asks. */
  readonly term?: Term;
  /** The life that it is about; absent: whichever is there. */
  readonly incarnation?: string;
  /** For `accept`: the life that the ruleset names. */
  readonly counts?: string;
  /** For "check": what `pages.soundFor` says if the pages are sound. */
  readonly finding?: string;
  /** For `restart`: the postmaster that it is about. If that has ended, nothing is done. */
  readonly pid?: number;
};
export type Controlled = { readonly status: NodeStatus };

/** A JSON object in one line. */
export type RecordRequest = { readonly event: string };
export type Recorded = { readonly kept: boolean };
export type EventsRequest = { readonly limit: number };
export type Events = { readonly events: readonly string[] };

/** `holder`: one run of one gateway; `obeys`: its share by an earlier answer; `open`: what it has or is opening. */
export type LeaseConnectionsRequest = {
  readonly holder: string;
  readonly obeys: number;
  readonly open: number;
  readonly wants: number;
  /** It has closed all and goes. */
  readonly ends: boolean;
  /** It wants to renew seldom: a small share may last longer. */
  readonly seldom?: boolean;
  /** Why the gateway has fallen back to Node's sockets, for `quorate status`. Empty: it hasn't. */
  readonly slowPath?: string;
};
/** `budget`: of all gateways together. */
export type LeasedConnections = {
  readonly share: number;
  readonly expiresMs: number;
  readonly budget: number;
};

/**
 * An age above this is a sign of trouble, which a node reports at once. Postgres reports to its sidecar every 250 ms,
 * and a leader sends a heartbeat every 125 ms.
 */
export const overdueMs = 400;

/** The nodes from which this one has lately heard nothing: its leader, or its members. */
export function missedBy({ leader, receiver, followers }: NodeStatus): string[] {
  const missesLeader = receiver?.state === "streaming" && receiver.lastMessageAgeMs >= overdueMs;
  return [
    ...(missesLeader ? [leader ?? ""] : []),
    ...followers
      .filter(({ member, replyAgeMs }) => member && replyAgeMs >= overdueMs)
      .map(({ node }) => node),
  ];
}

/** A suspended node rests this long, if its watcher allows any rest. */
export const suspendedRestMs = 30_000;

export type WatchRequest = {
  readonly watcher: string;
  readonly intervalMs: number;
  /** The interval while all is well with the node and nothing changes. */
  readonly idleMs?: number;
  /** Changes that don't decide where clients go wait for the interval. */
  readonly routesOnly?: boolean;
  /** The statuses say where the shards are. */
  readonly withTopology?: boolean;
  /**
   * While all is well with the node, positions that have advanced by less than this wait for the next status. So the
   * number of statuses doesn't follow the commit rate. Absent or 0: every advance is sent at once.
   */
  readonly progressBytes?: number;
  /** `idleMs` also applies while positions advance by less than `progressBytes`. */
  readonly restsUnderLoad?: boolean;
  /** The name of a gateway that takes questions (gateway-questions.ts). */
  readonly answersAs?: string;
};

export type AnswerRequest = { readonly id: string; readonly json: string };

export type { PostgresState, Receiver, RefusedNode };
export { extensionStates, postgresStates };
export type ExtensionState = Exclude<CoreState, "">;

export type Follower = CoreFollower & {
  /** Which life of its node it is, by its own word; null: it doesn't say. */
  readonly life: string | null;
  readonly ignored: string | null;
  readonly pid: number;
  readonly writtenLsn: Lsn | null;
  readonly flushedLsn: Lsn | null;
  readonly appliedLsn: Lsn | null;
};

export type Clone = { readonly from: NodeId; readonly doneBytes: number; readonly totalBytes: number };

/** A data directory that a repair, or an operator, has put aside. */
export type Aside = {
  readonly directory: string;
  /** Null: it can't be read. */
  readonly incarnation: string | null;
  readonly bytes: number;
};

export type NodeStatus = {
  readonly node: NodeId;
  readonly zone: string;
  readonly region: string;
  readonly cluster: string;
  readonly host: string;
  readonly pgPort: number;
  readonly grpcPort: number;
  readonly httpPort: number;
  readonly postgres: PostgresState;
  /** null unless Postgres runs or starts and its control socket answers. */
  readonly state: ExtensionState | null;
  readonly term: Term;
  readonly promisedTerm: Term;
  readonly promisedTo: CoordinatorId | null;
  readonly fenceTerm: Term;
  /** The postmaster's. */
  readonly pid: number | null;
  readonly inRecovery: boolean;
  readonly consistent: boolean;
  readonly position: Position | null;
  readonly termStartLsn: Lsn | null;
  /** On a leader: where the log that it still has begins. */
  readonly oldestLsn: Lsn | null;
  readonly commitLsn: Lsn | null;
  readonly receivedLsn: Lsn | null;
  readonly flushedLsn: Lsn | null;
  readonly appliedLsn: Lsn | null;
  readonly rule: string | null;
  readonly joint: readonly string[];
  readonly ruleset: RulesetText | null;
  /** On a leader: a ruleset on its way into the log, not durable yet. */
  readonly pending: RulesetText | null;
  readonly leader: NodeId | null;
  readonly receiver: Receiver | null;
  readonly followers: readonly Follower[];
  readonly quiesced: boolean;
  readonly waiting: number;
  readonly systemIdentifier: string | null;
  /** Rises with every status of this sidecar process. */
  readonly seq: number;
  /** Why Postgres stopped last, in words. */
  readonly lastExit: string | null;
  /** An operator stopped this Postgres: don't repair. */
  readonly operatorStopped: boolean;
  /** In its promised term; absent: it is awake. */
  readonly sleep?: SleepPhase;
  readonly sidecarVersion: string;
  /** Led `term` until it stopped or crashed. */
  readonly wasLeader: boolean;
  readonly clone: Clone | null;
  /** Age of the last message from Postgres's control socket; null: it doesn't answer. Shows a frozen Postgres. */
  readonly controlAgeMs: number | null;
  /** For how long a small write to the node's disk has been waiting; 0: none is. */
  readonly diskStuckMs: number;
  readonly delays?: Delays;
  /** The logical slots that it could serve as the leader; absent: not known. */
  readonly slots?: readonly string[];
  /** Its replication slots; absent: not known. */
  readonly allSlots?: readonly SlotReport[];
  /** In a watch: unless something changes, the next status comes only after this time. */
  readonly restsMs?: number;
  /** In a watch that asks for it, at the home of shards: an Announcement as JSON. */
  readonly topology?: string;
  /** In the watch of a gateway that takes questions: a Question as JSON. */
  readonly question?: string;
  /** The directory of this node whose disk is full; null: none. */
  readonly diskFull: string | null;
  /** Absent while the node is suspended. */
  readonly disk?: DiskReport;
  /** Which life of the node its data is; null: no data, or not distinguished. */
  readonly incarnation: string | null;
  /** What is wrong with the data of a Postgres that can't be started; null: nothing that its sidecar has found. */
  readonly damage: string | null;
  readonly pages?: Pages;
  readonly checks?: readonly Check[];
  /** Absent if there are none. */
  readonly warnings?: readonly NodeWarning[];
  /** On a follower, the age of its data when Postgres last reported. Absent if that isn't known. */
  readonly stalenessMs?: number;
  /** Its data is consistent and it may be elected, but `consistent` is false, because hot standby needs a snapshot. */
  readonly awaitsSnapshot?: true;
  /** The latest error of the startup process or the WAL receiver in the last minute, in PostgreSQL's words. */
  readonly lastError?: string;
  /** The machine and the directory of the stock server for which `quorate leave` has stopped this node. */
  readonly leftFor?: string;
  readonly leadership?: Leadership;
  /** On a leader: a job works on this shard, and has last begun a step or printed a line this long ago. */
  readonly job?: { readonly ageMs: number };
  /** On a follower: the Postgres that it hears, once that has begun to lead. */
  readonly leaderEndpoint?: { readonly host: string; readonly port: number };
  /** Absent: no node is delayed. */
  readonly replayDelays?: ReplayDelays;
  /** Nodes that asked for log which this one has removed. */
  readonly refused: readonly RefusedNode[];
  readonly aside: readonly Aside[];
  /** JSON, see lib/backup/src/backup-report.ts; absent: this node has nothing to do with backups. */
  readonly backup?: string;
};

/** Something that the node's clients do and that needs attention. A later release may add kinds. */
export type NodeWarning = { readonly kind: string; readonly reason: string; readonly advice: string };

/** A follower has every commit that is older than this. Undefined: it is no follower, or doesn't know. */
export function lagSecondsOf({
  stalenessMs,
  controlAgeMs,
}: Pick<NodeStatus, "stalenessMs" | "controlAgeMs">): number | undefined {
  // A Postgres that reports as usual has gone on replaying since its last report.
  const silentMs = (controlAgeMs ?? 0) >= 1_000 ? (controlAgeMs ?? 0) : 0;
  return stalenessMs === undefined ? undefined : (stalenessMs + silentMs) / 1_000;
}
