/*-------------------------------------------------------------------------
 *
 * traces.c
 *	  Take back what a rollback would leave of a statement that the gateway starts again.
 *
 * A statement outside of a transaction block is refused when it first needs another
 * shard, and the gateway repeats it inside one.  Beginning a block in advance would
 * slow down the many statements that stay on their shard.  So we note the state that
 * the transaction changes for good, and restore it before such a refusal:
 *
 *	the position of a cursor WITH HOLD
 *	a statement that a function has prepared
 *	a temporary sequence, and one that setval() has changed
 *	currval(), which then comes from the gateway, because that takes back the attempt's values
 *
 * A value that was drawn from a permanent sequence is not given back, because other
 * sessions draw from it too.  Advisory locks are left to session_locks.c.
 *
 * Runs in client backends of a shard.  Locks: the RowExclusiveLock that setval() is about
 * to take, and ShareRowExclusiveLock on a sequence that is restored, if that is free.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_sequence.h"
#include "commands/prepare.h"
#include "commands/sequence.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* A cursor WITH HOLD of this session.  In TopMemoryContext. */
typedef struct HeldCursor
{
	NameData	name;
	bool		is_stored;		/* the transaction that has declared it has ended */
	uint64		first_stored;	/* without SCROLL, its store lacks so many rows */
	uint64		position;		/* these three at the start of the present transaction */
	bool		at_start;
	bool		at_end;
} HeldCursor;

typedef struct SequenceState
{
	int64		value;
	bool		is_called;
} SequenceState;

typedef struct ChangedSequence
{
	Oid			sequence;
	SequenceState before;
	SequenceState set;			/* by the last setval() */
} ChangedSequence;

/*
 * Of one transaction.  The lists are in its memory.  ENDS_WITH_TRANSACTION won't do, because the ROLLBACK of a failed block
 * comes here after the abort, and no callback follows it.
 */
static struct
{
	LocalTransactionId transaction;
	bool		may_be_repeated;
	bool		has_deallocated;
	List	   *prepared;		/* names */
	List	   *sequences;		/* of ChangedSequence */
	List	   *drawn;			/* OIDs of sequences */
}			traces;

static List *held_cursors = NIL;

/* The sequences whose currval() in this backend comes from an attempt that was taken back.  In TopMemoryContext. */
static List *outdated = NIL;

static bool
is_noting(void)
{
	return traces.transaction == MyProc->vxid.lxid && traces.may_be_repeated;
}

/*
 * Cursors and prepared statements
 */

/* No hook sees a function's FETCH, so we note where all cursors are. */
static void
note_cursors(void)
{
	foreach_ptr(HeldCursor, cursor, held_cursors)
	{
		Portal		portal = GetPortalByName(NameStr(cursor->name));

		if (!PortalIsValid(portal) || portal->holdStore == NULL)
		{
			held_cursors = foreach_delete_current(held_cursors, cursor);
			pfree(cursor);
			continue;
		}
		if (!cursor->is_stored)
			cursor->first_stored = (portal->cursorOptions & CURSOR_OPT_SCROLL) != 0 ? 0 : portal->portalPos;
		cursor->is_stored = true;
		cursor->position = portal->portalPos;
		cursor->at_start = portal->atStart;
		cursor->at_end = portal->atEnd;
	}
}

static void
rewind_cursor(HeldCursor *cursor)
{
	Portal		portal = GetPortalByName(NameStr(cursor->name));
	MemoryContext old;

	if (!cursor->is_stored || !PortalIsValid(portal) || portal->holdStore == NULL ||
		(portal->portalPos == cursor->position && portal->atEnd == cursor->at_end))
		return;
	old = MemoryContextSwitchTo(portal->holdContext);
	tuplestore_rescan(portal->holdStore);
	(void) tuplestore_skiptuples(portal->holdStore, cursor->position - cursor->first_stored + cursor->at_end, true);
	MemoryContextSwitchTo(old);
	portal->portalPos = cursor->position;
	portal->atStart = cursor->at_start;
	portal->atEnd = cursor->at_end;
}

static void
add_held_cursor(const char *name)
{
	HeldCursor *added = NULL;
	MemoryContext old = MemoryContextSwitchTo(TopMemoryContext);

	foreach_ptr(HeldCursor, cursor, held_cursors)
		added = namestrcmp(&cursor->name, name) == 0 ? cursor : added;
	if (added == NULL)
		held_cursors = lappend(held_cursors, added = palloc_object(HeldCursor));
	namestrcpy(&added->name, name);
	added->is_stored = false;
	MemoryContextSwitchTo(old);
}

/* Comes before each statement, also a function's.  "utility" is NULL for a query. */
void
shard_watch_traces(Node *utility)
{
	if (traces.transaction != MyProc->vxid.lxid)
	{
		memset(&traces, 0, sizeof(traces));
		traces.transaction = MyProc->vxid.lxid;
		traces.may_be_repeated = !IsTransactionBlock();
		note_cursors();
	}
	if (utility == NULL)
		return;
	if (IsA(utility, TransactionStmt))
		traces.may_be_repeated = false;
	else if (IsA(utility, DeallocateStmt))
		traces.has_deallocated = true;
	else if (IsA(utility, DeclareCursorStmt))
	{
		DeclareCursorStmt *declare = (DeclareCursorStmt *) utility;

		if ((declare->options & CURSOR_OPT_HOLD) != 0 && !PortalIsValid(GetPortalByName(declare->portalname)))
			add_held_cursor(declare->portalname);
	}
	/* After DEALLOCATE, the next attempt needs a statement that it can remove again. */
	else if (IsA(utility, PrepareStmt) && is_noting() && !traces.has_deallocated &&
			 FetchPreparedStatement(((PrepareStmt *) utility)->name, false) == NULL)
	{
		MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);

		traces.prepared = lappend(traces.prepared, pstrdup(((PrepareStmt *) utility)->name));
		MemoryContextSwitchTo(old);
	}
}

/*
 * Sequences
 */

static SequenceState
state_of(Oid sequence)
{
	Relation	relation = table_open(sequence, AccessShareLock);
	SysScanDesc scan = systable_beginscan(relation, InvalidOid, false, SnapshotAny, 0, NULL);
	HeapTuple	row = systable_getnext(scan);
	SequenceState state;

	if (row == NULL)
		elog(ERROR, "sequence %u has no row", sequence);
	state = (SequenceState) {((Form_pg_sequence_data) GETSTRUCT(row))->last_value, ((Form_pg_sequence_data) GETSTRUCT(row))->is_called};
	systable_endscan(scan);
	table_close(relation, AccessShareLock);
	return state;
}

/* Returns NULL if the sequence won't be restored. */
static ChangedSequence *
note_change(Oid sequence)
{
	SequenceState before;

	if (!is_noting() || get_rel_relkind(sequence) != RELKIND_SEQUENCE)
		return NULL;
	foreach_ptr(ChangedSequence, each, traces.sequences)
	{
		if (each->sequence == sequence)
			return each;
	}
	before = state_of(sequence);
	append_copy(TopTransactionContext, traces.sequences, (ChangedSequence) {sequence, before, before});
	return llast(traces.sequences);
}

/* These are the lock and the checks of PostgreSQL's do_setval(). */
static bool
can_set(Oid sequence, int64 value)
{
	HeapTuple	row;
	bool		is_in_range;

	LockRelationOid(sequence, RowExclusiveLock);
	row = SearchSysCache1(SEQRELID, ObjectIdGetDatum(sequence));
	if (row == NULL)
		return false;
	is_in_range = value >= ((Form_pg_sequence) GETSTRUCT(row))->seqmin && value <= ((Form_pg_sequence) GETSTRUCT(row))->seqmax;
	ReleaseSysCache(row);
	return is_in_range && pg_class_aclcheck(sequence, GetUserId(), ACL_UPDATE) == ACLCHECK_OK && !IsInParallelMode() &&
		(!XactReadOnly || get_rel_persistence(sequence) == RELPERSISTENCE_TEMP);
}

/* A call that will fail must leave no note: its error may be caught, and the superuser would then take back others' draws. */
void
shard_before_setval(Oid sequence, int64 value, bool is_called)
{
	ChangedSequence *changed = is_noting() && can_set(sequence, value) ? note_change(sequence) : NULL;

	if (changed != NULL)
		changed->set = (SequenceState) {value, is_called};
}

/* Comes before each nextval() at home. */
void
shard_before_draw(Oid sequence)
{
	if (is_noting() && !list_member_oid(traces.drawn, sequence) && get_rel_persistence(sequence) == RELPERSISTENCE_TEMP)
		(void) note_change(sequence);
}

/* This backend has got a new currval(). */
void
shard_note_current_value(Oid sequence)
{
	MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);

	outdated = list_delete_oid(outdated, sequence);
	if (is_noting())
		traces.drawn = list_append_unique_oid(traces.drawn, sequence);
	MemoryContextSwitchTo(old);
}

bool
shard_is_current_value_outdated(Oid sequence)
{
	return list_member_oid(outdated, sequence);
}

/* A permanent sequence stays as it is if anybody has drawn from it since, because that value must not come again. */
static void
restore_sequence(ChangedSequence *changed)
{
	UserContext outer;

	if (get_rel_relkind(changed->sequence) != RELKIND_SEQUENCE)
		return;
	if (get_rel_persistence(changed->sequence) != RELPERSISTENCE_TEMP)
	{
		SequenceState state;

		if (XactReadOnly || !ConditionalLockRelationOid(changed->sequence, ShareRowExclusiveLock))
			return;
		state = state_of(changed->sequence);
		if (state.value != changed->set.value || state.is_called != changed->set.is_called ||
			(state.value == changed->before.value && state.is_called == changed->before.is_called))
			return;
	}
	/* The role may have only the right to draw. */
	outer = shard_act_as(BOOTSTRAP_SUPERUSERID, SECURITY_LOCAL_USERID_CHANGE);
	DirectFunctionCall3(setval3_oid, ObjectIdGetDatum(changed->sequence), Int64GetDatum(changed->before.value),
						BoolGetDatum(changed->before.is_called));
	RestoreUserContext(&outer);
	(void) shard_count_setvals(true);
	shard_note_current_value(changed->sequence);
}

/* Call it right before a refusal after which the gateway may start the statement again. */
void
shard_take_back_traces(void)
{
	MemoryContext old;

	if (!is_noting() || IsInParallelMode())
		return;
	foreach_ptr(HeldCursor, cursor, held_cursors)
		rewind_cursor(cursor);
	foreach_ptr(char, name, traces.prepared)
		DropPreparedStatement(name, false);
	foreach_ptr(ChangedSequence, changed, traces.sequences)
		restore_sequence(changed);
	old = MemoryContextSwitchTo(TopMemoryContext);
	outdated = list_concat_unique_oid(outdated, traces.drawn);
	MemoryContextSwitchTo(old);
}

/*
 * Raises a refusal again if a function has caught it.  It is called when the
 * client's statement ends, and before a commit.
 */
void
shard_raise_caught_refusal(void)
{
	/* The function has gone on since the refusal. */
	shard_settle_refusal(shard_take_back_traces);
}

/* A query has run or finished.  If it is the client's, raises a refusal again that a function has caught. */
void
shard_raise_refusal_of(QueryDesc *query)
{
	if (unlikely(shard_has_refusal()) && shard_is_clients_text(query->sourceText))
		shard_raise_caught_refusal();
}
