/**
 * The results of `sessions`, `locks`, `session`, `tables`, `indexes`, `vacuum` and `doctor`.
 * Names and query texts are as clients chose them, so whoever shows them must escape them. Queries have no constants.
 * `shard` is null in a cluster without shards. A `command` is a complete shell command.
 */

/** Something that couldn't be asked. A result that has gaps is incomplete. */
export type Gap = {
  readonly kind: "node" | "gateway" | "database" | "check";
  readonly name: string;
  readonly reason: string;
};

export type Coverage = {
  readonly gaps: readonly Gap[];
  /** The cluster is suspended, and was left asleep. Its servers weren't asked. */
  readonly suspended: boolean;
};

/** From the most to the least interesting. `waiting for pool`: a gateway has no server connection for it yet. */
export const sessionStates = [
  "blocked",
  "waiting for pool",
  "idle in transaction",
  "prepared",
  "active",
  "idle",
] as const;
export type SessionState = (typeof sessionStates)[number];

/** A server process that works for a session. A prepared transaction has no `pid`. */
export type Backend = {
  readonly shard: string | null;
  readonly node: string;
  readonly pid: number | null;
  /** PostgreSQL's wait event, such as `Lock:transactionid`. */
  readonly waitEvent: string | null;
};

export type Session = {
  /** No later session gets the same id. */
  readonly id: string;
  /** For `session cancel` and `session end`: the id with its present statement and transaction. */
  readonly target: string;
  /** `client`: connected to a gateway. `direct`: connected to a node. `internal`: a process of Quorate or PostgreSQL. */
  readonly kind: "client" | "direct" | "autovacuum" | "prepared" | "internal";
  readonly gateway: string | null;
  /** The client's own address without its port, or `local` for a Unix socket. */
  readonly address: string | null;
  readonly user: string | null;
  readonly database: string | null;
  /** Of a prepared transaction, this is its name. */
  readonly application: string;
  readonly state: SessionState;
  /** For how long it has been in that state. */
  readonly stateMs: number;
  readonly transactionMs: number | null;
  readonly connectedMs: number | null;
  /** What it runs, or else what it ran last. */
  readonly query: string | null;
  /** One for each shard on which it has a server connection. An idle client of a gateway has none. */
  readonly backends: readonly Backend[];
  /** The ids of the sessions that it waits for. */
  readonly blockedBy: readonly string[];
};

/** The connections of one application from one address. A connection leak shows here. */
export type ClientGroup = Pick<Session, "address" | "user" | "database" | "application"> & {
  readonly count: number;
  readonly states: Readonly<Partial<Record<SessionState, number>>>;
  /** How many of them hold a server connection. */
  readonly withServer: number;
  readonly longestIdleMs: number;
  /** The query that most of its idle sessions ran last. */
  readonly lastQuery: string | null;
};

export type NodeConnections = {
  readonly shard: string | null;
  readonly node: string;
  readonly used: number;
  /** `max_connections`, without those that are reserved for superusers. */
  readonly max: number;
};

export type GatewayConnections = { readonly gateway: string; readonly clients: number; readonly max: number };

export type SessionsResult = Coverage & {
  /** How many sessions match the filters. `sessions` has at most `limit` of them, the most interesting first. */
  readonly total: number;
  readonly states: Readonly<Partial<Record<SessionState, number>>>;
  readonly sessions: readonly Session[];
  /** Of all that match, the largest group first. */
  readonly clients: readonly ClientGroup[];
  readonly nodes: readonly NodeConnections[];
  readonly gateways: readonly GatewayConnections[];
};

export type Lock = {
  readonly shard: string | null;
  readonly node: string;
  /** PostgreSQL's name, such as `AccessExclusiveLock`. */
  readonly mode: string;
  /** In words, such as `table public.orders`, `a row of public.orders` or `an advisory lock`. */
  readonly object: string;
};

/** Each session stands once in the trees, below one of those that it waits for. */
export type LockNode = {
  readonly session: Session;
  /** Null for a root, unless it is part of a deadlock. */
  readonly waitsFor: Lock | null;
  /** Its locks that others wait for. */
  readonly holds: readonly Lock[];
  /** How many sessions are below it. */
  readonly blocks: number;
  readonly waiters: readonly LockNode[];
};

export type LockTree = LockNode & {
  /** The root itself waits for a session below it. */
  readonly isDeadlock: boolean;
  /** The longest wait in the tree. */
  readonly longestWaitMs: number;
  /** What to do about the root, in a sentence, and the command for it. */
  readonly advice: string;
  readonly command: string;
};

export type LocksResult = Coverage & {
  readonly blocked: number;
  /** Clients that wait for a server connection. In a pile-up, blocked sessions have taken those. */
  readonly waitingForPool: number;
  /** The one that blocks most comes first. */
  readonly trees: readonly LockTree[];
};

export type SignalResult = {
  readonly done: "cancelled" | "ended";
  /** As it was just before. */
  readonly session: Session;
};

export type EndAllResult = Coverage & {
  /** False: nothing was changed, and the result only shows what would be ended. */
  readonly confirmed: boolean;
  readonly matched: number;
  /** The others have left or no longer matched when their turn came, or are behind one of the `gaps`. */
  readonly ended: number;
  /** The ids of those that were told to end, but haven't yet. */
  readonly stillRunning: readonly string[];
  /** Those that were ended, or else those that would be, as they were just before. `sessions` has at most 1,000. */
  readonly clients: readonly ClientGroup[];
  readonly sessions: readonly Session[];
};

/** Sizes and rows are those of the leaders, and scans those of all nodes. All are summed over the shards. */
export type TableInfo = {
  readonly database: string;
  /** With its schema, and quoted where SQL needs that. */
  readonly name: string;
  /** With indexes and TOAST. */
  readonly totalBytes: number;
  readonly indexBytes: number;
  /** The change of `totalBytes` during the last `overMs`. Null: no earlier size is known. */
  readonly growth: { readonly bytes: number; readonly overMs: number } | null;
  readonly liveRows: number;
  readonly deadRows: number;
  /** An estimate of the space that live rows don't need. Null: the table hasn't been analyzed. */
  readonly bloatBytes: number | null;
  readonly sequentialScans: number;
  readonly indexScans: number;
  /** Rows inserted, updated and deleted. */
  readonly writes: number;
  /** Of the shard where that is longest ago. Null: never, as far as the statistics know. */
  readonly vacuumedAgoMs: number | null;
  readonly xidAge: number;
  readonly autovacuum: boolean;
};

export type IndexInfo = {
  readonly database: string;
  readonly name: string;
  readonly table: string;
  readonly bytes: number;
  readonly growth: TableInfo["growth"];
  /** An estimate for B-trees on plain columns of analyzed tables, and otherwise null. */
  readonly bloatBytes: number | null;
  readonly scans: number;
  /** The part of `scans` that followers have made. */
  readonly followerScans: number;
  /**
   * `unused`: no node of any shard has scanned it. `constraint`: nobody scans it, but it enforces a constraint.
   * `unknown`: no scan is known, but a node didn't answer. `invalid`: its build has failed or isn't finished.
   */
  readonly use: "used" | "unused" | "constraint" | "unknown" | "invalid";
};

export const tableOrders = ["size", "growth", "bloat", "dead", "scans", "writes"] as const;
export type TableOrder = (typeof tableOrders)[number];
export const indexOrders = ["size", "growth", "bloat", "scans"] as const;
export type IndexOrder = (typeof indexOrders)[number];

type Counted = Coverage & {
  /** How many there are, and their size. The list has at most `limit` of them. */
  readonly total: number;
  readonly totalBytes: number;
  /** Every node has counted at least since this time (ISO 8601). A crash resets a node's counters. */
  readonly countedSince: string | null;
};

export type TablesResult = Counted & { readonly tables: readonly TableInfo[] };
export type IndexesResult = Counted & { readonly indexes: readonly IndexInfo[] };

/** Something for whose sake vacuum must keep dead rows. */
export type VacuumHolder = {
  /** `replica`: a standby whose own sessions couldn't be seen. */
  readonly kind: "session" | "prepared" | "slot" | "replica";
  readonly shard: string | null;
  readonly node: string;
  /** It is on a follower, and reaches the leader through `hot_standby_feedback`. */
  readonly onFollower: boolean;
  /** A session's id, or the name of the prepared transaction, slot or replica. */
  readonly name: string;
  readonly session: Session | null;
  /** How many transactions have begun since the oldest one whose rows it keeps. */
  readonly xidAge: number;
  readonly ageMs: number | null;
  /** A logical slot keeps only the rows of system catalogs. */
  readonly catalogsOnly: boolean;
  readonly advice: string;
  readonly command: string;
};

export type RunningVacuum = {
  readonly shard: string | null;
  readonly node: string;
  readonly database: string;
  readonly table: string;
  readonly phase: string;
  /** The part of the table that it has scanned, from 0 to 1. */
  readonly scanned: number;
  readonly runningMs: number;
};

export type VacuumResult = Coverage & {
  /** The oldest first. */
  readonly holders: readonly VacuumHolder[];
  readonly running: readonly RunningVacuum[];
  /** Those with the most dead rows. */
  readonly tables: readonly TableInfo[];
  /** The database that is nearest to wraparound, which comes at an age of about 2.1 billion. */
  readonly oldest: {
    readonly shard: string | null;
    readonly database: string;
    readonly xidAge: number;
    readonly multixactAge: number;
  } | null;
};

export type Finding = {
  /** `critical`: clients are affected now, or data is at risk. `warning`: act soon. `notice`: worth knowing. */
  readonly severity: "critical" | "warning" | "notice";
  /** A fixed word for programs, such as `locks`. docs/json.md lists them. */
  readonly check: string;
  readonly summary: string;
  /** Null if the summary says it all. */
  readonly cause: string | null;
  /** The command that shows more about it. */
  readonly command: string;
  /** The command that removes the cause, if one does and the text doesn't name it. */
  readonly remedy?: string;
};

export type DoctorResult = Coverage & {
  /** The most urgent first. Each gap is among them, too, unless another finding gives its cause. */
  readonly findings: readonly Finding[];
};
