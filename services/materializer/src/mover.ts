/** What differs between the kinds of workflows. Each method may be cut off at any point, and is then called again. */
import type { Logger } from "@quorate/common";
import type { Outcome, Serving, Side } from "@quorate/sharding/workflow.ts";
import type { Pacing } from "./pace.ts";
import type { Server } from "./server.ts";
import type { Difference } from "./stream/compare.ts";
import type { StreamPlan } from "./stream/plan.ts";
import type { Accepting } from "./uncompared.ts";

/** One try to get on with a workflow. A process that was replaced may still be at work, with a lower number. */
export type Turn = {
  readonly number: number;
  /** Ends its sessions. */
  readonly signal: AbortSignal;
  /** What takes time now, for `quorate workflow show`. "waiting": it depends on others, such as an open transaction. */
  readonly doing: (text: string, kind?: "waiting") => void;
  /** It follows the workflow's throttle, which may change during the turn. */
  readonly pacing: Pacing;
};

export const defaultMaxPauseMs = 2_000;

export type SwitchOptions = Accepting & {
  readonly mostPauseMs?: number | undefined;
  /** Transactions that are older when the pause begins are cancelled. Without it they only are named. */
  readonly cancelAfterMs?: number | undefined;
  /** Automatic growth has made one after the copy, so the backups have the new side. */
  readonly hasRestorePoint?: boolean | undefined;
  /** The last comparison found differences, so the side that stops serving may have the only copy of some rows. */
  readonly sidesDiffer?: boolean | undefined;
};

/** The serving side takes no writes. */
export interface Fence {
  /** Comes right before `decide`, for work that grows with the rows. The limit of the pause can still end it. */
  carry?(): Promise<void>;
  /** The other side has all changes, and the streams have ended. Checks what else must agree, and makes that side serve. */
  decide(): Promise<void>;
}

/** `notes`: what a person should know about how this side came to serve. */
export type Settled = Serving & { readonly notes?: readonly string[] };

export type Forced = Extract<Outcome, { kind: "done" | "needless" | "refused" }>;

export interface Mover {
  /** A completion deletes the rows of the old side. */
  readonly deletesOldSide?: boolean;
  /** `finishCopy` locks one table at a time, so it can't deadlock with the streams. */
  readonly followsWhileIndexing?: boolean;
  /** Checks, and makes the empty targets, their ledgers and the publications. Nothing in it is the application's yet. */
  prepare(turn: Turn): Promise<void>;
  /** Says which side serves. From now on no lower turn can change that (M4). It needs only our own cluster. */
  settle(turn: Turn): Promise<Settled>;
  /** The serving side takes writes, and the other one doesn't. This undoes a fence. No lower turn can change it (M3). */
  open(serving: Side, turn: Turn): Promise<void>;
  /** The streams from that side, while it serves or is about to. Always in the same order. */
  streams(from: Side, turn: Turn): Promise<readonly StreamPlan[]>;
  /** Keeps up to date what no stream carries, until the turn ends or its switch is ready. A failure ends the turn. */
  accompany?(from: Side, turn: Turn): Promise<void>;
  /** Makes the new side serve, if the old one doesn't answer. */
  force?(turn: Turn): Promise<Forced>;
  /** May that side be emptied and filled again, if a stream to it is lost? */
  copiesAgain(to: Side): boolean;
  /** For a target that the application reads: false before it is emptied, and true after each copy. No lower turn can change it. */
  setWhole?(isWhole: boolean, turn: Turn): Promise<void>;
  /**
   * Builds the indexes by which streams find rows, if `prepare` has left some out. It comes after the rows of the first
   * snapshot, and before any change: one build is faster than an insert for each row.
   */
  addKeys?(turn: Turn): Promise<void>;
  /** Builds the indexes while the targets are empty. The copy is then slower, but no stream stands still for an index. */
  indexEmpty?(turn: Turn): Promise<void>;
  /** Adds what would have slowed the copy: indexes, constraints, statistics. `catchUp` lets the streams run in between. */
  finishCopy(turn: Turn, catchUp: () => Promise<void>): Promise<void>;
  /** Whether so many rows are left to the switch that it would take too long. The workflow then goes back to copying. */
  exceedsPause?(from: Side, options: SwitchOptions, turn: Turn): Promise<boolean>;
  /** Comes after each copy. True: it has added tables or lanes to `streams`, so that the switch has less to do. */
  extendCopy?(from: Side, options: SwitchOptions, turn: Turn): Promise<boolean>;
  /** If rows can change without a stream, it changes whenever they may have. The last comparison then counts no longer. */
  stamp?(turn: Turn): Promise<string | undefined>;
  /** Gets the differences that the streams have found, before the record does. Returns them with those that no stream can see. */
  finishComparison?(
    serving: Serving,
    found: readonly Difference[],
    turn: Turn,
  ): Promise<readonly Difference[]>;
  /** Why a switch would be refused now, although all rows are equal. Each comparison asks. */
  obstacle?(from: Side, turn: Turn): Promise<string | undefined>;
  /** This is called when somebody has put a new password into the workflow's spec. */
  renew?(spec: unknown): void;
  /** All that can be checked and made before the pause, also publications and ledgers for the streams from `to`. */
  ready(to: Side, options: SwitchOptions, turn: Turn, catchUp?: () => Promise<void>): Promise<void>;
  /** Waits for the open writers of the serving side. The turn's signal ends it if the pause gets too long. */
  fence(from: Side, options: SwitchOptions, turn: Turn): Promise<Fence>;
  /** Where the workflow may have slots. */
  sources(turn: Turn): Promise<readonly Server[]>;
  /** Removes all that the workflow made, except what `keep` needs. With `force` a foreign server may be away. Returns what a person should know. */
  cleanUp(keep: Side, force: boolean, turn: Turn): Promise<readonly string[]>;
}

/** What a mover is made from, besides the workflow's spec. */
export type Surroundings = {
  /** Twelve hexadecimal digits. Whatever the workflow makes has them in its name (M5). */
  readonly id: string;
  /** A database on this node, which leads. In a sharded cluster it is home. */
  readonly own: (database: string) => Server;
  /** A database on the present leader of a shard, also of home. Its table quorate.shards names them. */
  readonly shard: (name: string, database: string) => Server;
  /** PostgreSQL's programs. */
  readonly binDir: string;
  readonly logger: Logger;
};
