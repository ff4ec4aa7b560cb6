/**
 * When a shard may join a transaction, and when a failed statement is tried again. The general path (run.ts) and the
 * fast path (fast-path/) both decide here, so that a client can't tell which of them has run its statement. Pure.
 */

// --- joining

/**
 * When a transaction wants one snapshot on all shards, as its first shard reports after BEGIN. READ COMMITTED never
 * does, because each of its statements takes a new snapshot.
 */
export type SnapshotSharing = "never" | "if needed" | "at once";

/**
 * Whether all shards must join and take one snapshot before the next statement runs. Once the transaction has read,
 * only the shards that it needs join, which may fail (late-snapshots.ts).
 */
export const needsSharedSnapshot = (
  sharing: SnapshotSharing,
  hasRead: boolean,
  usesSeveralShards: boolean,
): boolean => !hasRead && (sharing === "at once" || (sharing === "if needed" && usesSeveralShards));

/**
 * Whether a transaction that has worked on one shard may run a statement on another without sharing its snapshot first.
 * `snapshot` is what it has on that other shard. In REPEATABLE READ and SERIALIZABLE, a snapshot of its own there would show another moment.
 */
export const mayUseAnotherShard = (
  keepsOneSnapshot: boolean,
  snapshot: "own" | "shared" | undefined,
): boolean => !keepsOneSnapshot || snapshot === "shared";

// --- retrying

export type FailureCause =
  /** A shard has another map than the plan, and has committed nothing. */
  | "stale map"
  /** The plan names a shard that the gateway doesn't know. It may have been removed since. */
  | "unknown shard"
  /** The planner has refused the statement, perhaps only because the map is old. */
  | "refused by planner"
  /** Shards or definitions have changed while the statement waited for its first lock. */
  | "shards changed"
  /** The statement has done nothing, and would work in a transaction block. */
  | "needs transaction"
  /** The transaction's snapshot couldn't be extended to further shards. The next attempt takes it on them together. */
  | "missed snapshot"
  /** A read that was its own transaction has lost a leader. */
  | "lost read"
  /** The fast path has sent BEGIN together with the statement, and has to send them one by one after all. */
  | "void begin"
  | "other";

export type FailedAttempt = {
  readonly cause: FailureCause;
  /** Undefined until the map has been read again. */
  readonly mapHasChanged: boolean | undefined;
  /** Whether the map can be read now. */
  readonly homeHasLeader: boolean;
  /** The client has been sent a part of the answer, which can't be taken back. */
  readonly isPartlyAnswered: boolean;
  /**
   * The transaction that was open before the statement. "ended" is for a COMMIT that a deferred trigger has failed.
   * "would lose work" says that the statement has failed on a shard where the transaction has worked before.
   */
  readonly transaction: "none" | "open" | "ended" | "would lose work";
  /** The statement has not yet taken as long as a client may wait for a server. */
  readonly isInTime: boolean;
  readonly isFirst: boolean;
  /** The retries that the statement has had. One that is known to need a transaction block begins with that retry. */
  readonly earlier: readonly Retry[];
};

export type Retry =
  /** The client gets the error. */
  | "fail"
  /** Read the map, and decide again with `mapHasChanged`. */
  | "check-map"
  /** No shard has seen the statement, so it only needs a new plan. */
  | "plan-again"
  /** The others first take back the answers that are held for the client. This one does nothing else. */
  | "repeat"
  | "repeat-in-transaction"
  /** Roll back the shards that the statement has used. If one of them would lose earlier work, fail after all. */
  | "undo-and-repeat"
  | "undo-and-repeat-with-new-map";

/** Each attempt may find further shards that the statement needs. */
const maxRetriesForSnapshot = 8;

export function retryFor(attempt: FailedAttempt): Retry {
  const { mapHasChanged, isPartlyAnswered, transaction, earlier } = attempt;
  switch (attempt.cause) {
    case "stale map":
      return ifUndoable(attempt, "undo-and-repeat-with-new-map");
    case "void begin":
      return ifUndoable(attempt, "undo-and-repeat");
    case "unknown shard":
      if (mapHasChanged === undefined) {
        return "check-map";
      }
      return mapHasChanged ? ifUndoable(attempt, "undo-and-repeat-with-new-map") : "fail";
    case "refused by planner":
      // Only the first refusal is worth a look at the map, and not if that would mean waiting for a leader.
      if (mapHasChanged === undefined) {
        return attempt.isFirst && attempt.homeHasLeader ? "check-map" : "fail";
      }
      return mapHasChanged ? "plan-again" : "fail";
    case "shards changed":
      // The statement has only taken a lock, so a transaction can keep its earlier work if the new map is here already.
      if (mapHasChanged === undefined && transaction !== "none") {
        return "check-map";
      }
      return mapHasChanged === true && !isPartlyAnswered
        ? "repeat"
        : ifUndoable(attempt, "undo-and-repeat-with-new-map");
    case "needs transaction":
      return transaction === "none" && !isPartlyAnswered && !earlier.includes("repeat-in-transaction")
        ? "repeat-in-transaction"
        : "fail";
    case "missed snapshot":
      return earlier.length >= maxRetriesForSnapshot
        ? "fail"
        : ifUndoable(attempt, transaction === "none" ? "repeat-in-transaction" : "undo-and-repeat");
    case "lost read":
      // It is repeated only once, because it may be what crashes the servers.
      return isPartlyAnswered || earlier.includes("repeat") ? "fail" : "repeat";
    case "other":
      return "fail";
    default:
      return attempt.cause satisfies never;
  }
}

/** After the transaction has ended, a second COMMIT would find none and report success. */
const ifUndoable = ({ isPartlyAnswered, transaction, isInTime }: FailedAttempt, retry: Retry): Retry =>
  isInTime && !isPartlyAnswered && (transaction === "none" || transaction === "open") ? retry : "fail";

/**
 * Whether a statement must not be repeated inside a transaction block. A DO block can end its transaction only by saying
 * so, or through a procedure. It may be in any language, as with `spi_commit()`, so only the ends of the words are checked.
 */
export const mayEndTransaction = (statement: {
  readonly text: string;
  readonly mayCommit: boolean;
}): boolean =>
  statement.mayCommit && /(call|rollback|commit(?! +(drop|delete|preserve)\b))\b/i.test(statement.text);
