/**
 * The conflicts on one shard: a model of PostgreSQL's predicate.c, and of the checks that
 * extension/src/sharding/transaction/serializable.c adds. Sets of transactions and of rows are bit masks, for speed.
 * It leaves out coarser predicate locks and summaries of old transactions, which only add conflicts.
 */

/** Each takes one guard away. The rules have the numbers of decision 0050. */
export const serialBugs = [
  "rule 1: reads needn't be current",
  "rule 1: a reader without predicate locks passes",
  "rule 2: a conflict with a committing writer is ignored",
  "rule 3: a branch that has only read keeps its old snapshot",
  "rule 4: a branch that has only read isn't prepared",
  "rule 4: a new leader forgets the flags of prepared branches",
  "rule 5: a reader passes a prepared row",
  "rule 5: a reader adds a prepared part to its snapshot",
  "a writer that is visible, but not yet marked as committed, is forgotten",
  "a kept snapshot may lack a distributed commit",
  "a kept snapshot may lack what a reading branch has seen",
] as const;

export type SerialBug = (typeof serialBugs)[number];

const never = Number.POSITIVE_INFINITY;

/** One transaction on one shard. */
export class Branch {
  readonly bit: number;
  state: "open" | "prepared" | "visible" | "gone" = "open";
  /** The transactions that its snapshot shows, and the prepared ones that it must wait for. */
  sees = 0;
  awaited = 0;
  isShared = false;
  /** The shard's count of reading branches before its snapshot. */
  readersBefore = 0;
  /** It has a transaction ID. */
  hasId = false;
  /** What it has drawn when it was prepared, and the transaction's stamp once that is known here. */
  bound = 0;
  stamp = never;

  /** PostgreSQL keeps a SERIALIZABLEXACT for it, of which these are the fields. */
  isRegistered = false;
  isReadOnly = false;
  isDoomed = false;
  isRecovered = false;
  lockedRows = 0;
  conflictsIn = 0;
  conflictsOut = 0;
  possiblyUnsafe = 0;
  lastCommitBeforeSnapshot = 0;
  prepareNumber = never;
  commitNumber = never;
  earliestOutConflict = never;

  /** The extension's flags. */
  isCheckedWriter = false;
  isDistributed = false;

  constructor(bit: number) {
    this.bit = bit;
  }
}

/** The memory of one leader. Methods that return false have raised 40001. */
export class Predicates {
  readonly #bug: SerialBug | undefined;
  #branches: Branch[] = [];
  #lastNumber = 1;
  #checkedWriters = 0;

  constructor(bug: SerialBug | undefined) {
    this.#bug = bug;
  }

  /** GetSerializableTransactionSnapshot() */
  register(branch: Branch, isReadOnly: boolean): void {
    for (const other of isReadOnly ? this.#branches : []) {
      if (other.commitNumber === never && !other.isDoomed && !other.isReadOnly) {
        branch.possiblyUnsafe |= other.bit;
      }
    }
    if (!isReadOnly || branch.possiblyUnsafe !== 0) {
      branch.isRegistered = true;
      branch.isReadOnly = isReadOnly;
      branch.lastCommitBeforeSnapshot = this.#lastNumber;
      this.#branches.push(branch);
    }
  }

  /** `next` has written the version after the one that the reader sees. */
  read(reader: Branch, row: number, next: Branch | undefined): boolean {
    if (!reader.isRegistered || reader.isDoomed) {
      return !reader.isRegistered;
    }
    reader.lockedRows |= 1 << row;
    if (next === undefined || !next.isRegistered || next.isDoomed) {
      return true;
    }
    const comesFirst =
      reader.isReadOnly &&
      next.commitNumber !== never &&
      reader.lastCommitBeforeSnapshot < next.earliestOutConflict;
    return !next.isRecovered && (comesFirst || this.#flag(reader, next, reader));
  }

  write(writer: Branch, row: number): boolean {
    for (const reader of writer.isRegistered ? this.#branches : []) {
      const overlaps = reader !== writer && reader.commitNumber > writer.lastCommitBeforeSnapshot;
      if (
        overlaps &&
        reader.lockedRows & (1 << row) &&
        !reader.isDoomed &&
        !this.#flag(reader, writer, writer)
      ) {
        return false;
      }
    }
    return !writer.isDoomed;
  }

  /** FlagRWConflict() */
  #flag(reader: Branch, writer: Branch, running: Branch): boolean {
    if (reader.conflictsOut & writer.bit) {
      return true;
    }
    if (this.#isDangerous(reader, writer)) {
      if (writer === running || writer.prepareNumber !== never) {
        return false;
      }
      writer.isDoomed = true;
    }
    reader.conflictsOut |= writer.bit;
    writer.conflictsIn |= reader.bit;
    return true;
  }

  /** OnConflict_CheckForSerializationFailure() */
  #isDangerous(reader: Branch, writer: Branch): boolean {
    const readerMayBePivot = writer.prepareNumber !== never && !reader.isReadOnly;
    for (const other of this.#branches) {
      const { prepareNumber } = other;
      const isAfterWriter =
        writer.conflictsOut & other.bit &&
        prepareNumber !== never &&
        prepareNumber <= Math.min(reader.commitNumber, writer.commitNumber) &&
        (!reader.isReadOnly || prepareNumber <= reader.lastCommitBeforeSnapshot);
      const isBeforeReader =
        readerMayBePivot &&
        reader.conflictsIn & other.bit &&
        !other.isDoomed &&
        other.commitNumber >= writer.prepareNumber &&
        (!other.isReadOnly || other.lastCommitBeforeSnapshot >= writer.prepareNumber);
      if (isAfterWriter || isBeforeReader) {
        return true;
      }
    }
    return writer.earliestOutConflict !== never;
  }

  /** PreCommit_CheckForSerializationFailure() */
  checkAsPostgres(branch: Branch): boolean {
    if (!branch.isRegistered || branch.isDoomed) {
      return !branch.isRegistered;
    }
    let writers = branch.bit;
    for (const each of this.#branches) {
      writers |= each.commitNumber === never && !each.isReadOnly && !each.isDoomed ? each.bit : 0;
    }
    for (const near of this.#branches) {
      if (
        branch.conflictsIn & near.bit &&
        near.commitNumber === never &&
        !near.isDoomed &&
        near.conflictsIn & writers
      ) {
        if (near.prepareNumber !== never) {
          return false;
        }
        near.isDoomed = true;
      }
    }
    branch.prepareNumber = ++this.#lastNumber;
    return true;
  }

  /** check_conflicts() in serializable.c */
  check(branch: Branch, isDistributed: boolean): boolean {
    const bug = this.#bug;
    if (!branch.isRegistered || branch.isReadOnly) {
      const mayHaveMissed = branch.isShared && (this.#checkedWriters & ~branch.sees) !== 0;
      return !mayHaveMissed || bug === "rule 1: a reader without predicate locks passes";
    }
    const conflicts =
      bug === "rule 2: a conflict with a committing writer is ignored"
        ? 0
        : branch.conflictsIn | branch.conflictsOut;
    for (const other of this.#branches) {
      const isChecked = !other.isDoomed && (other.isCheckedWriter || other.prepareNumber !== never);
      const isOutdated = isDistributed && isChecked && branch.conflictsOut & other.bit;
      const isCommitting = isChecked && other.isCheckedWriter && other.commitNumber === never;
      const overlaps =
        branch.hasId && isCommitting && conflicts & other.bit && (isDistributed || other.isDistributed);
      if ((isOutdated && bug !== "rule 1: reads needn't be current") || overlaps) {
        return false;
      }
    }
    if (branch.hasId) {
      branch.isCheckedWriter = true;
      branch.isDistributed = isDistributed;
      this.#checkedWriters |= branch.bit;
    }
    if (isDistributed && !this.checkAsPostgres(branch)) {
      return false;
    }
    if (isDistributed && bug !== "rule 3: a branch that has only read keeps its old snapshot") {
      branch.lastCommitBeforeSnapshot = branch.prepareNumber;
    }
    return true;
  }

  /** ReleasePredicateLocks() after a commit. PostgreSQL assumes that a prepared transaction has written. */
  commit(branch: Branch): void {
    if (!branch.isRegistered) {
      return;
    }
    branch.commitNumber = ++this.#lastNumber;
    branch.isReadOnly = !branch.hasId;
    branch.earliestOutConflict = branch.isRecovered ? 0 : never;
    for (const other of this.#branches) {
      const isCommitted = other.commitNumber !== never;
      // remember_committing_writers() in serializable.c, which doesn't run for COMMIT PREPARED
      const isRemembered =
        other.prepareNumber !== never &&
        !branch.isDistributed &&
        this.#bug !== "a writer that is visible, but not yet marked as committed, is forgotten";
      if (branch.conflictsOut & other.bit && (isCommitted || isRemembered)) {
        branch.earliestOutConflict = Math.min(
          branch.earliestOutConflict,
          branch.hasId ? other.prepareNumber : never,
        );
        void (isCommitted && this.#unflag(branch, other));
      }
      if (isCommitted || other.isReadOnly) {
        this.#unflag(other, branch);
      }
    }
    this.#tellReaders(branch);
  }

  rollBack(branch: Branch): void {
    if (branch.isRegistered) {
      this.#unregister(branch);
      this.#tellReaders(branch);
    }
  }

  #unflag(reader: Branch, writer: Branch): void {
    reader.conflictsOut &= ~writer.bit;
    writer.conflictsIn &= ~reader.bit;
  }

  #unregister(branch: Branch): void {
    branch.isRegistered = false;
    this.#branches = this.#branches.filter((each) => each !== branch);
    for (const other of this.#branches) {
      this.#unflag(branch, other);
      this.#unflag(other, branch);
    }
  }

  /** A READ ONLY transaction drops its locks when all writers that overlap it have ended harmlessly. */
  #tellReaders(ended: Branch): void {
    for (const reader of this.#branches) {
      if (reader.possiblyUnsafe & ended.bit && reader.commitNumber === never) {
        const isUnsafe = ended.earliestOutConflict <= reader.lastCommitBeforeSnapshot;
        reader.possiblyUnsafe = isUnsafe ? 0 : reader.possiblyUnsafe & ~ended.bit;
        if (!isUnsafe && reader.possiblyUnsafe === 0) {
          this.#unregister(reader);
        }
      }
    }
  }

  /** The next leader knows only the prepared branches, with their locks and flags, and without their conflicts. */
  changeLeader(): void {
    for (const branch of this.#branches) {
      branch.isRegistered = branch.isRecovered = branch.state === "prepared";
      branch.conflictsIn = branch.conflictsOut = 0;
      branch.isCheckedWriter &&= this.#bug !== "rule 4: a new leader forgets the flags of prepared branches";
    }
    this.#branches = this.#branches.filter(({ isRegistered }) => isRegistered);
  }
}
