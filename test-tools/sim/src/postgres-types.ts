/** What a simulated Postgres is made of, and what it gets from its host. */

import type { ControlResult, NodeId, Rule, Ruleset } from "@quorate/consensus";
import type { Random } from "@quorate/lab/random.ts";
import type { Checker } from "./checker.ts";
import type { LogRecord } from "./log.ts";
import type { StreamMessage } from "./messages.ts";
import type { Speakers } from "./speakers.ts";

export type Timing = {
  readonly startMs: number;
  /** So long at most it then replays its own log, before it asks anybody for more of it. */
  readonly replayMs: number;
  readonly fsyncMs: number;
  readonly slowFsyncMs: number;
  readonly reconnectMs: number;
  readonly heartbeatMs: number;
  /** How long a confirmed heartbeat lets a leader answer reads by itself; 0: never. */
  readonly leaseMs: number;
  /** In LSNs. */
  readonly maxRecordSize: number;
};

export const defaultTiming: Timing = {
  startMs: 40,
  replayMs: 0,
  fsyncMs: 2,
  slowFsyncMs: 150,
  reconnectMs: 40,
  heartbeatMs: 150,
  leaseMs: 0,
  maxRecordSize: 3,
};

/** What survives: the log (its first `flushed` records even a power cut) and the persisted replay limit. */
export type Disk = {
  records: LogRecord[];
  flushed: number;
  /** Index of the first record that has not been removed. The model needs the others all the same. */
  oldest: number;
  /** Minimum recovery point: never beyond the commit LSN. Only a damaged log ends before it. */
  limit: number;
  /** The position of `limit` when the log was damaged, because the log no longer tells it. */
  lostUpTo?: { readonly term: number; readonly lsn: number };
  /** The log before a truncation that no fsync has confirmed yet. */
  undo: { records: LogRecord[]; flushed: number } | null;
};

export type PostgresHost = {
  readonly id: NodeId;
  /** The life of the data directory. Acknowledgements and promises are counted by it. */
  readonly life: string;
  /** The same for the checker, which can tell copies of one disk apart. */
  readonly witnessed: string;
  readonly checker: Checker;
  readonly random: Random;
  readonly timing: Timing;
  /** This machine's monotonic clock: its rate is its own. */
  readonly nowMs: () => number;
  /** This machine's wall clock, which may jump. Nothing that is right asks for it. */
  readonly wallMs: () => number;
  /** The checker's time. It may be sent along, but no decision may depend on it. */
  readonly trueMs: () => number;
  /** How long a write takes that would take this long on a good disk. */
  readonly slowed: (writeMs: number) => number;
  /** Runs unless the process has ended by then. */
  readonly after: (delayMs: number, run: () => void) => void;
  readonly send: (to: string, message: StreamMessage) => void;
  readonly newConnection: () => string;
  readonly respond: (requestId: string, result: ControlResult) => void;
  readonly changed: () => void;
  /** `lsnOf` is the LSN that an acknowledged write got. */
  readonly finishWrite: (write: number, lsnOf: number | null) => void;
  readonly finishRead: (read: number, seen: Seen | null) => void;
};

/** What a read saw: the log up to an LSN; by the witness's time, not older than `freshMs`. */
export type Seen = {
  readonly lsn: number;
  readonly freshMs?: number;
};

export type Beat = {
  /** On the leader's own clock. */
  readonly sentMs: number;
  readonly trueMs: number;
};

export type Follower = {
  readonly node: NodeId;
  readonly life: string;
  /** The machine that is connected: two may say that they are the same node. */
  readonly address: string;
  readonly conn: string;
  readonly purpose: "follow" | "fetch";
  readonly member: boolean;
  /** The newest round when it connected. */
  readonly begunBeat: number;
  sent: number;
  flushed: number;
  beat: number;
  repliedAtMs: number;
};

export type Receiver = {
  readonly purpose: "follow" | "fetch";
  readonly leader: NodeId;
  readonly term: number;
  readonly member: boolean;
  conn: string;
  streaming: boolean;
  heardAtMs: number;
  beat: number;
  /** When each of the last rounds arrived here, on this machine's clock. */
  readonly arrivals: Map<number, number>;
  /** The newest round that the leader's quorum has confirmed: when it arrived here; by the witness, when it was sent. */
  fresh: { readonly arrivedMs: number; readonly trueMs: number } | null;
  readonly requestId: string;
  readonly targetLsn: number;
  readonly targetTerm: number;
};

export type Leading = {
  readonly term: number;
  readonly begin: LogRecord;
  rule: Rule;
  joint: Rule[];
  /** Every rule of the election, for the witness. */
  readonly electedUnder: readonly Rule[];
  /** The ruleset record on the way to durability, and what comes into force with it. */
  pending: { record: LogRecord; rule: Rule; requestId: string | null } | null;
  readonly ruleset: Ruleset;
  readonly speakers: Speakers;
  admits: boolean;
  quiesced: boolean;
  quiesceRequest: string | null;
  quiesceRound: number;
  writes: { write: number; record: LogRecord }[];
  reads: LeaderRead[];
  beat: number;
  readonly beats: Map<number, Beat>;
};

/** Waits until a round that began after it is confirmed. */
export type LeaderRead = {
  readonly beat: number;
  readonly answer: (lsnSeen: number | null) => void;
};
