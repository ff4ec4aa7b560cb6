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
 * those of earlier ones.  stand_ins.c reports each lock and unlock.
 *
 * Runs in client backends of home.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "miscadmin.h"
#include "storage/lock.h"
#include "utils/fmgroids.h"
#include "utils/memutils.h"

#include "sharding/calls/calls.h"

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
	taken_at = GetCurrentStatementStartTimestamp();
}

/* The function has just returned this result. */
void
shard_note_session_lock(Oid function, NullableDatum *keys, Datum result)
{
	int			family = family_of(function);
	TakenLock	lock;

	if (function == F_PG_ADVISORY_UNLOCK_ALL || taken_at != GetCurrentStatementStartTimestamp())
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
		MemoryContext old = MemoryContextSwitchTo(TopMemoryContext);

		taken = lappend(taken, memcpy(palloc_object(TakenLock), &lock, sizeof(lock)));
		MemoryContextSwitchTo(old);
		return;
	}
	foreach_ptr(TakenLock, each, taken)
	{
		if (each->mode == lock.mode && memcmp(&each->tag, &lock.tag, sizeof(LOCKTAG)) == 0)
		{
			taken = foreach_delete_current(taken, each);
			pfree(each);
			break;
		}
	}
}

/* A refusal has reached the client, and is being rolled back. */
void
shard_release_session_locks(void)
{
	foreach_ptr(TakenLock, each, taken_at == GetCurrentStatementStartTimestamp() ? taken : NIL)
		(void) LockRelease(&each->tag, each->mode, true);
	forget_locks();
}
