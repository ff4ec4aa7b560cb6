/*-------------------------------------------------------------------------
 *
 * session_locks.c
 *	  Release the session-level advisory locks that a refused statement has taken.
 *
 * A gateway repeats some statements that a shard has refused, for example inside a
 * transaction block.  These locks outlive the rollback, and PostgreSQL counts how
 * often each was taken.  So code that locks, works and unlocks would keep its lock
 * after such a repetition, and block other sessions.
 *
 * Only the present statement's locks are released, because the client may rely on
 * those of earlier ones.  calls/stand_ins.c reports each lock and unlock.
 *
 * An unlock of an earlier statement's lock can't be undone, because another session
 * may get the lock at once.  Neither can what code on another shard does with these
 * locks.  In both cases the gateway is told not to repeat the statement.
 *
 * Runs in client backends of a shard.  It takes the lock manager's partition locks, one at a time.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "miscadmin.h"
#include "port/pg_bitutils.h"
#include "storage/lock.h"
#include "storage/proc.h"
#include "utils/fmgroids.h"
#include "utils/memutils.h"

#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

typedef struct TakenLock
{
	LOCKTAG		tag;
	LOCKMODE	mode;
} TakenLock;

/* The locks that the statement which began at "taken_at" has taken, and still holds.  It is in TopMemoryContext. */
static List *taken = NIL;
static TimestampTz taken_at = 0;

static const struct
{
	Oid			lock;
	Oid			try_lock;
	Oid			unlock;
	LOCKMODE	mode;
	int			keys;
}			families[] = {
	{F_PG_ADVISORY_LOCK_INT8, F_PG_TRY_ADVISORY_LOCK_INT8, F_PG_ADVISORY_UNLOCK_INT8, ExclusiveLock, 1},
	{F_PG_ADVISORY_LOCK_SHARED_INT8, F_PG_TRY_ADVISORY_LOCK_SHARED_INT8, F_PG_ADVISORY_UNLOCK_SHARED_INT8, ShareLock, 1},
	{F_PG_ADVISORY_LOCK_INT4_INT4, F_PG_TRY_ADVISORY_LOCK_INT4_INT4, F_PG_ADVISORY_UNLOCK_INT4_INT4, ExclusiveLock, 2},
	{F_PG_ADVISORY_LOCK_SHARED_INT4_INT4, F_PG_TRY_ADVISORY_LOCK_SHARED_INT4_INT4, F_PG_ADVISORY_UNLOCK_SHARED_INT4_INT4, ShareLock, 2},
};

/* Returns -1 if the function is in none. */
static int
family_of(Oid function)
{
	for (int i = 0; i < lengthof(families); i++)
	{
		if (function == families[i].lock || function == families[i].try_lock || function == families[i].unlock)
			return i;
	}
	return -1;
}

bool
shard_is_about_session_locks(Oid function)
{
	return function == F_PG_ADVISORY_UNLOCK_ALL || family_of(function) >= 0;
}

static void
forget_locks(void)
{
	list_free_deep(taken);
	taken = NIL;
	taken_at = quorate_request_time();
}

void
shard_forbid_repetition(void)
{
	shard_tell_caller("once", NULL, 0);
}

/* Counts each key once for each mode.  Advisory locks never use the fast path, so all are in the shared table. */
static int
count_advisory_locks(void)
{
	int			count = 0;

	for (int i = 0; i < NUM_LOCK_PARTITIONS; i++)
	{
		dlist_iter	each;

		LWLockAcquire(LockHashPartitionLockByIndex(i), LW_SHARED);
		dlist_foreach(each, &MyProc->myProcLocks[i])
		{
			PROCLOCK   *hold = dlist_container(PROCLOCK, procLink, each.cur);

			if (hold->tag.myLock->tag.locktag_type == LOCKTAG_ADVISORY)
				count += pg_popcount32(hold->holdMask);
		}
		LWLockRelease(LockHashPartitionLockByIndex(i));
	}
	return count;
}

/* Stands for pg_advisory_unlock_all(), which doesn't say whether an earlier statement had left a lock. */
void
shard_unlock_all(void)
{
	int			before;

	shard_release_session_locks();
	before = count_advisory_locks();
	LockReleaseSession(USER_LOCKMETHOD);
	if (count_advisory_locks() != before)
		shard_forbid_repetition();
}

/* In a transaction block, another shard may still refuse the statement.  This one would see only a ROLLBACK. */
void
shard_keep_session_locks(const char *ended_text)
{
	if (likely(taken == NIL) || taken_at != quorate_request_time() || !IsTransactionBlock())
		return;
	/* Pieces and served requests also count as the client's text, but they end in the middle of its statement. */
	if (shard_executed_text == NULL && !shard_is_serving() && shard_is_clients_text(ended_text))
		shard_forbid_repetition();
}

/* The function has just returned this result. */
void
shard_note_session_lock(Oid function, NullableDatum *keys, Datum result)
{
	int			family = family_of(function);
	TakenLock	lock;

	if (taken_at != quorate_request_time())
		forget_locks();
	if (family < 0 || (function != families[family].lock && !DatumGetBool(result)))
		return;

	/* These are the tags that pg_locks documents. */
	if (families[family].keys == 1)
		SET_LOCKTAG_ADVISORY(lock.tag, MyDatabaseId, (uint32) (DatumGetInt64(keys[0].value) >> 32), (uint32) DatumGetInt64(keys[0].value), 1);
	else
		SET_LOCKTAG_ADVISORY(lock.tag, MyDatabaseId, DatumGetInt32(keys[0].value), DatumGetInt32(keys[1].value), 2);
	lock.mode = families[family].mode;

	if (function != families[family].unlock)
	{
		append_copy(TopMemoryContext, taken, lock);
		return;
	}
	foreach_ptr(TakenLock, each, taken)
	{
		if (each->mode == lock.mode && memcmp(&each->tag, &lock.tag, sizeof(LOCKTAG)) == 0)
		{
			taken = foreach_delete_current(taken, each);
			pfree(each);
			return;
		}
	}
	shard_forbid_repetition();
}

/* Releases the present statement's locks, for example because its refusal is being rolled back. */
void
shard_release_session_locks(void)
{
	foreach_ptr(TakenLock, each, taken_at == quorate_request_time() ? taken : NIL)
		(void) LockRelease(&each->tag, each->mode, true);
	forget_locks();
}
