/*-------------------------------------------------------------------------
 *
 * refusals.c
 *	  Raise a guard's error again if an EXCEPTION block has caught it.
 *
 * One server would have done what a guard refuses.  A function that catches the
 * error and goes on would give a wrong answer, or lose a write.  So a guard
 * notes its refusal.  If a function then rolls back, the refusal is raised again
 * when the client's own statement ends, or else before the commit.
 *
 * Any error that reaches the client ends this.  So its savepoints work, and a
 * handler may raise an error of its own.
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"
#include "tcop/pquery.h"
#include "utils/memutils.h"

#include "sharding/catalog/catalog.h"

static MemoryContext memory = NULL;
static ErrorData *refusal = NULL;
static bool is_caught = false;

/* The refusal has never been raised, because it was noted in a place where no error is allowed. */
static bool is_deferred = false;

/*
 * The context is created at its first use, because our SQL functions also run in a
 * server that hasn't installed our hooks.
 */
static MemoryContext
own_memory(void)
{
	if (memory == NULL)
		memory = AllocSetContextCreate(TopMemoryContext, "quorate refusal", ALLOCSET_SMALL_SIZES);
	return memory;
}

void
shard_forget_refusal(void)
{
	if (refusal != NULL)
		MemoryContextReset(memory);
	refusal = NULL;
	is_caught = is_deferred = false;
}

/*
 * Finds out who rolls back.  If the error has reached the client, PostgreSQL has
 * already cleared the error context stack and the active portal.  Otherwise a
 * function has caught it.  Returns true if a refusal has reached the client.
 */
bool
shard_note_rollback(void)
{
	bool		is_refused = refusal != NULL;

	if (error_context_stack == NULL && ActivePortal == NULL)
	{
		shard_forget_refusal();
		return is_refused;
	}
	is_caught = is_refused;
	return false;
}

/*
 * Forgets the last refusal, unless a function has caught it.  In that case it must
 * still be raised, and the result is false.
 */
static bool
make_room(void)
{
	if (is_caught)
		return false;
	shard_forget_refusal();
	return true;
}

/*
 * Remembers the error that is being raised.  Call it as the last argument of
 * ereport(), or in PG_CATCH().
 */
int
shard_note_refusal(void)
{
	MemoryContext old = MemoryContextSwitchTo(own_memory());

	if (!shard_has_no_row && make_room())
		refusal = CopyErrorData();
	MemoryContextSwitchTo(old);
	return 0;
}

/* Is the error that is being raised one that no EXCEPTION block may hide, or has such an error been caught? */
bool
shard_has_refusal(void)
{
	return refusal != NULL;
}

/*
 * Remembers the error that the table's guard is about to raise, because
 * quorate.here() has returned false.
 */
void
shard_note_misplaced_row(void)
{
	MemoryContext old = MemoryContextSwitchTo(own_memory());

	if (make_room())
	{
		refusal = palloc0_object(ErrorData);
		refusal->sqlerrcode = ERRCODE_CHECK_VIOLATION;
		refusal->message = psprintf("the key of a new row does not belong to shard \"%s\"",
									NameStr(this_shard.name));
		refusal->hint = pstrdup("Write the row in a statement of its own.");
	}
	MemoryContextSwitchTo(old);
}

/* The row will be shipped to its shard, so the guard raises no error after all. */
void
shard_forget_misplaced_row(void)
{
	if (refusal != NULL && refusal->sqlerrcode == ERRCODE_CHECK_VIOLATION)
		(void) make_room();
}

/*
 * Notes a refusal that is raised when the statement ends.  It is for a setting's
 * assign hook, which must not fail.  The check hook could fail, but isn't called
 * for a RESET.
 */
void
shard_refuse_setting(const char *name)
{
	MemoryContext old = MemoryContextSwitchTo(own_memory());

	if (make_room())
	{
		refusal = palloc0_object(ErrorData);
		refusal->sqlerrcode = ERRCODE_INSUFFICIENT_PRIVILEGE;
		refusal->message = psprintf("only a gateway can set \"%s\"", name);
		refusal->hint = pstrdup("To read the rows of one shard, use SET quorate.shard.");
		is_caught = is_deferred = true;
	}
	MemoryContextSwitchTo(old);
}

/* Forgets the last refusal.  But if a function has caught it, this calls "prepare" and raises it again. */
void
shard_settle_refusal(void (*prepare) (void))
{
	Assert(refusal != NULL || !is_caught);
	if (is_caught)
	{
		prepare();
		ereport(ERROR,
				(errcode(refusal->sqlerrcode),
				 errmsg_internal("%s", refusal->message),
				 refusal->detail != NULL ? errdetail_internal("%s", refusal->detail) : 0,
				 refusal->datatype_name != NULL ? err_generic_string(PG_DIAG_DATATYPE_NAME, refusal->datatype_name) : 0,
				 refusal->hint != NULL ? errhint("%s", refusal->hint) : 0,
				 is_deferred ? 0 : (errcontext("an EXCEPTION block has caught this error, but a sharded database cannot ignore it"))));
	}
	shard_forget_refusal();
}

/* While the error of a query's run is being raised.  A parallel worker's own note of a refusal has ended with it. */
void
shard_note_workers_refusal(QueryDesc *query)
{
	if (query->plannedstmt->parallelModeNeeded &&
		(geterrcode() == ERRCODE_QUORATE_NOT_HERE || geterrcode() == ERRCODE_QUORATE_ONLY_A_PART))
		shard_note_refusal();
}
