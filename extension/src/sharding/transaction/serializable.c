/*-------------------------------------------------------------------------
 *
 * serializable.c
 *	  SERIALIZABLE transactions on several shards (S9).
 *
 * PostgreSQL finds the read/write conflicts on each shard, but its rule for
 * failing a transaction assumes one order of commits, which shards don't have.
 * So a distributed transaction gets one moment at which everything that it has
 * read is still current.  Each transaction is "checked" on a shard just before it
 * commits or is prepared there, or in quorate.confirm() if it writes nowhere.
 *
 *	1. A distributed transaction fails its check if one that is already checked
 *	   has overwritten what it has read.
 *	2. A writer fails its check if it has a conflict, in either direction, with a
 *	   writer that is checked but not finished, and one of the two is distributed.
 *	3. For PostgreSQL's own rules, a distributed transaction has taken its
 *	   snapshot at its check.
 *	4. If a transaction writes anywhere, each branch that has read is prepared or
 *	   decides, so that its predicate locks survive a change of the leader.  The
 *	   gateway does that, and asks quorate.has_read().
 *	5. A transaction without a shared snapshot fails if it needs a row of a
 *	   distributed one that was prepared when it took its snapshot (awaited.c).
 *
 * lib/sharding/serializable.md has the proof, and
 * test-tools/sim/src/shards/predicates.ts is a model of this file.
 *
 * Runs in client backends of a shard's leader.  Locks: SerializableXactHashLock
 * during a check, which therefore is atomic.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/transam.h"
#include "access/xact.h"
#include "catalog/pg_proc.h"
#include "storage/predicate.h"
#include "storage/predicate_internals.h"
#include "utils/builtins.h"
#include "utils/portal.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "quorum/quorum.h"
#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"

/*
 * Our own bits in SERIALIZABLEXACT.flags.  PostgreSQL ignores them, but stores
 * them with a prepared transaction, so their values must never change.
 */
#define FLAG_CHECKED_WRITER		0x40000000
#define FLAG_DISTRIBUTED		0x20000000

#define has_flag(sxact, flag)	(((sxact)->flags & (flag)) != 0)

PG_FUNCTION_INFO_V1(quorate_sql_has_read);

/* Of the open transaction */
static bool is_confirmed = false;
ENDS_WITH_TRANSACTION(is_confirmed);
static bool has_unregistered_id = false;
ENDS_WITH_TRANSACTION(has_unregistered_id);

/*
 * PostgreSQL marks a transaction as committed a moment after it has become visible.
 * If one that has overwritten our reads is in that state when we commit, PostgreSQL
 * takes us for the earlier one, and forgets the conflict.  A reader whose snapshot
 * lies between the two commits would then go unnoticed.  So we record the conflict.
 */
static void
remember_committing_writers(SERIALIZABLEXACT *self)
{
	dlist_iter	iter;
	SerCommitSeqNo at_snapshot;

	LWLockAcquire(SerializableXactHashLock, LW_EXCLUSIVE);

	/*
	 * The two numbers are a union.  If we have an ID but have written nothing, PostgreSQL
	 * goes on using the first, so it must not get lower.  That loses no conflict: such a
	 * reader's snapshot is later than ours, because it shows a writer that ours lacks.
	 */
	at_snapshot = self->SeqNo.lastCommitBeforeSnapshot;
	dlist_foreach(iter, &self->outConflicts)
	{
		SERIALIZABLEXACT *writer = dlist_container(RWConflictData, outLink, iter.cur)->sxactIn;

		if (!has_flag(writer, SXACT_FLAG_PREPARED) || has_flag(writer, SXACT_FLAG_COMMITTED))
			continue;
		if (!has_flag(self, SXACT_FLAG_CONFLICT_OUT) || writer->prepareSeqNo < self->SeqNo.earliestOutConflictCommit)
			self->SeqNo.earliestOutConflictCommit = Max(writer->prepareSeqNo, at_snapshot);
		self->flags |= SXACT_FLAG_CONFLICT_OUT;
	}
	LWLockRelease(SerializableXactHashLock);
}

/* The transaction has committed and is visible.  PostgreSQL is about to release its predicate locks. */
void
shard_note_serializable_commit(void)
{
	SERIALIZABLEXACT *self = ShareSerializableXact();

	if (self != NULL && has_flag(self, FLAG_CHECKED_WRITER) && !has_flag(self, SXACT_FLAG_READ_ONLY))
		remember_committing_writers(self);
}

/* PostgreSQL may take no predicate locks for a READ ONLY transaction, and forgets its conflicts early. */
static bool
is_tracked(const SERIALIZABLEXACT *sxact)
{
	return sxact != NULL && !has_flag(sxact, SXACT_FLAG_READ_ONLY);
}

/*
 * The transaction is about to get a shared snapshot, and its client has seen
 * nothing here yet.  Makes PostgreSQL track its reads even if it is READ ONLY.
 */
void
shard_track_reads(void)
{
	static SnapshotData unused = {SNAPSHOT_MVCC};
	bool		was_read_only = XactReadOnly;

	if (FirstSnapshotSet && (is_tracked(ShareSerializableXact()) || TransactionIdIsValid(GetTopTransactionIdIfAny())))
		return;
	XactReadOnly = false;
	PG_TRY();
	{
		if (!FirstSnapshotSet)
			(void) GetTransactionSnapshot();
		else
		{
			/* A DEFERRABLE transaction registers again in the same way. */
			ReleasePredicateLocks(false, false);
			(void) GetSerializableTransactionSnapshot(&unused);
		}
	}
	PG_FINALLY();
	{
		XactReadOnly = was_read_only;
	}
	PG_END_TRY();
}

/*
 * LOCK TABLE may assign the transaction's ID before its snapshot.  PostgreSQL then
 * doesn't enter that ID into its table, so COMMIT PREPARED would never release
 * the predicate locks, and rule 2 would fail other writers from then on.
 */
void
shard_note_early_id(void)
{
	/* A failed transaction still has its ID at its ROLLBACK, but end_transaction() has already run. */
	has_unregistered_id |= IsTransactionState() && !FirstSnapshotSet && TransactionIdIsValid(GetTopTransactionIdIfAny());
}

/*
 * Rule 1 for a READ ONLY transaction that had read here, without predicate locks,
 * before it reached a second shard: any writer that it may not have seen counts.
 */
static bool
may_have_missed_writer(uint64 xmin, uint64 next_xid)
{
	/* An earlier leader may have prepared writers. */
	if (stamps->newest_checked_writer == 0)
		stamps->newest_checked_writer = next_xid - 1;
	return stamps->newest_checked_writer >= xmin;
}

/* Rule 1.  A committed transaction keeps the flag PREPARED. */
static bool
has_outdated_read(SERIALIZABLEXACT *self)
{
	dlist_iter	iter;

	dlist_foreach(iter, &self->outConflicts)
	{
		SERIALIZABLEXACT *writer = dlist_container(RWConflictData, outLink, iter.cur)->sxactIn;

		if (has_flag(writer, FLAG_CHECKED_WRITER | SXACT_FLAG_PREPARED) && !has_flag(writer, SXACT_FLAG_DOOMED))
			return true;
	}
	return has_flag(self, SXACT_FLAG_SUMMARY_CONFLICT_OUT);
}

static bool
excludes_us(const SERIALIZABLEXACT *other, bool is_distributed)
{
	return has_flag(other, FLAG_CHECKED_WRITER) && !has_flag(other, SXACT_FLAG_COMMITTED | SXACT_FLAG_DOOMED) &&
		(is_distributed || has_flag(other, FLAG_DISTRIBUTED));
}

/* Rule 2 */
static bool
overlaps_commit(SERIALIZABLEXACT *self, bool is_distributed)
{
	dlist_iter	iter;

	dlist_foreach(iter, &self->inConflicts)
	{
		if (excludes_us(dlist_container(RWConflictData, inLink, iter.cur)->sxactOut, is_distributed))
			return true;
	}
	dlist_foreach(iter, &self->outConflicts)
	{
		if (excludes_us(dlist_container(RWConflictData, outLink, iter.cur)->sxactIn, is_distributed))
			return true;
	}
	return false;
}

void
shard_fail_serialization(const char *detail, bool may_be_report)
{
	ereport(ERROR,
			(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
			 errmsg("could not serialize access due to read/write dependencies among transactions"),
			 errdetail_internal("On shard \"%s\", %s.", NameStr(this_shard.name), detail),
			 may_be_report ?
			 errhint("Repeat the transaction. For a long report over busy tables, use REPEATABLE READ READ ONLY.") :
			 errhint("Repeat the transaction.")));
}

static void
check_conflicts(bool is_distributed, bool is_shared)
{
	SERIALIZABLEXACT *self = ShareSerializableXact();
	uint64		xid = U64FromFullTransactionId(GetTopFullTransactionIdIfAny());
	bool		writes = xid != 0 && self != NULL;
	bool		lacks_locks = is_shared && !is_tracked(self);
	uint64		xmin = lacks_locks ? full_xid(GetTransactionSnapshot()->xmin) : 0;
	uint64		next_xid = lacks_locks ? U64FromFullTransactionId(ReadNextFullTransactionId()) : 0;
	bool		is_outdated;
	bool		overlaps;

	LWLockAcquire(SerializableXactHashLock, LW_EXCLUSIVE);
	is_outdated = lacks_locks ? may_have_missed_writer(xmin, next_xid) :
		is_distributed && is_tracked(self) && has_outdated_read(self);
	overlaps = writes && overlaps_commit(self, is_distributed);
	if (writes && !is_outdated && !overlaps)
	{
		self->flags |= FLAG_CHECKED_WRITER | (is_distributed ? FLAG_DISTRIBUTED : 0);
		stamps->newest_checked_writer = Max(stamps->newest_checked_writer, xid);
	}
	LWLockRelease(SerializableXactHashLock);

	if (is_outdated)
		shard_fail_serialization("another transaction may have changed what this one has read, and this one uses several shards", !writes);
	if (overlaps)
		shard_fail_serialization("this transaction conflicts with one that is committing, and one of them uses several shards", false);

	/* Rule 3.  PostgreSQL's own check gives us the present sequence number, and may be repeated. */
	if (is_distributed && is_tracked(self))
	{
		PreCommit_CheckForSerializationFailure();
		LWLockAcquire(SerializableXactHashLock, LW_EXCLUSIVE);
		self->SeqNo.lastCommitBeforeSnapshot = self->prepareSeqNo;
		LWLockRelease(SerializableXactHashLock);
	}
}

/*
 * Before a SERIALIZABLE transaction commits or is prepared.  "has_other_parts":
 * it is a participant or the decider of a two-phase commit.  Returns whether it
 * was checked as a distributed one.
 */
bool
shard_check_serializable(bool has_other_parts)
{
	SERIALIZABLEXACT *self = ShareSerializableXact();
	TransactionId xid = GetTopTransactionIdIfAny();
	bool		is_shared;
	bool		is_distributed;

	if (!FirstSnapshotSet)
		return false;
	if (has_unregistered_id && self != NULL)
	{
		self->topXid = InvalidTransactionId;
		RegisterPredicateLockingXid(xid);
	}

	/* Since its confirmation, only a cursor WITH HOLD can have read more. */
	if (is_confirmed && !TransactionIdIsValid(xid) && ThereAreNoReadyPortals())
		return false;
	is_shared = shard_reads_with_others();
	is_distributed = (has_other_parts || is_shared) && is_shard();
	if (is_distributed || TransactionIdIsValid(xid))
		check_conflicts(is_distributed, is_distributed && is_shared);
	return is_distributed;
}

/*
 * For a branch without an ID.  If its snapshot isn't shared, the transaction has
 * read only one shard, or has asked for "quorate.snapshot = local".
 */
void
shard_confirm_reads(void)
{
	if (!IsolationIsSerializable() || !shard_reads_with_others() ||
		TransactionIdIsValid(GetTopTransactionIdIfAny()) || !is_shard())
		return;
	check_conflicts(true, true);
	/* Otherwise a newer leader might already have overwritten what we have read. */
	quorate_prove_leadership();
	is_confirmed = true;
}

/* Whether this branch has, or may lack, predicate locks that rule 4 must keep */
Datum
quorate_sql_has_read(PG_FUNCTION_ARGS)
{
	SERIALIZABLEXACT *self = ShareSerializableXact();
	bool		has_locks;

	if (!is_tracked(self))
		PG_RETURN_BOOL(IsolationIsSerializable());
	/* A page split in another backend moves locks while it holds this exclusively. */
	LWLockAcquire(SerializablePredicateListLock, LW_SHARED);
	has_locks = !dlist_is_empty(&self->predicateLocks);
	LWLockRelease(SerializablePredicateListLock);
	PG_RETURN_BOOL(has_locks);
}
