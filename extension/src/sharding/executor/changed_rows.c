/*-------------------------------------------------------------------------
 *
 * changed_rows.c
 *	  A cursor with FOR UPDATE skips the rows that its own transaction has changed.
 *
 * PostgreSQL locks a cursor's row when it is fetched, and skips it if the same
 * transaction has updated or deleted it by then.  Most of our cursors do the same
 * (calls/cursor_locks.c).  But the pieces lock all rows when the cursor is opened if
 * it has HOLD or SCROLL, if it calls a user's VOLATILE function, if its rest joins, sorts
 * or groups the locked rows, or if calls are off.
 * Then each shard remembers where its locked rows are, and gives each of
 * them a number, which is staged with the row.  The rest calls quorate.is_unchanged()
 * with that number just before it uses the row.
 *
 * For a row of another shard, that function sends the probe "changed", and the
 * gateway calls quorate.changed_rows() there.  One answer covers many rows, and
 * is valid until the next fetch or write.  planner/locks.c puts the call into the rest.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the rows' tables,
 * and the content lock of one page.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/heapam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "storage/bufmgr.h"
#include "utils/builtins.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"

/* The answer to a probe has one character for each row, and must fit into its seat. */
#define ROWS_PER_QUESTION	500

PG_FUNCTION_INFO_V1(quorate_sql_changed_rows);
PG_FUNCTION_INFO_V1(quorate_sql_is_unchanged);

/* The characters of an answer.  Of a join's rows, the one with the highest value counts. */
typedef enum RowState
{
	ROW_UNCHANGED = '0',
	ROW_CHANGED = '1',
	ROW_WITHOUT_TABLE = '2',
} RowState;

/* A row of a result has one of these for each table that it locks.  Its number is the position of the first. */
typedef struct LockedRow
{
	Oid			table;
	RelFileNumber file;
	TransactionId locker;		/* it may be a subtransaction */
	ItemPointerData place;
	bool		has_more;
} LockedRow;

/* Passes a piece's rows on, with their numbers in the last column */
typedef struct Numberer
{
	DestReceiver functions;
	DestReceiver *next;
	LockRowsState *locks;
	TupleTableSlot *numbered;
} Numberer;

/* What a shard has last said about its rows */
typedef struct Answer
{
	char	   *shard;
	uint64		fetch;
	CommandId	command;		/* a function among the result columns may write during a fetch */
	int64		first;
	char		states[ROWS_PER_QUESTION + 1];
} Answer;

/* The rows are in TopTransactionContext. */
static struct
{
	LockedRow  *rows;
	int64		count;
	int64		room;
}			locked;

ENDS_WITH_TRANSACTION(locked);

static uint64 fetches = 1;

/*
 * On the shard that locks the rows
 */

static void
remember(ExecRowMark *mark)
{
	if (locked.count == 0)
	{
		locked.room = 64;
		locked.rows = MemoryContextAlloc(TopTransactionContext, locked.room * sizeof(LockedRow));
	}
	else if (locked.count == locked.room)
	{
		locked.rows = repalloc_huge(locked.rows, 2 * locked.room * sizeof(LockedRow));
		locked.room *= 2;
	}
	locked.rows[locked.count++] = (LockedRow) {mark->relid, mark->relation->rd_locator.relNumber, GetCurrentTransactionId(), mark->curCtid, true};
}

/* Returns the number as "POSITION SHARD", or NULL if an outer join has left nothing to lock. */
static char *
remember_locked_row(LockRowsState *locks)
{
	int64		first = locked.count;

	foreach_ptr(ExecAuxRowMark, each, locks->lr_arowMarks)
	{
		ExecRowMark *mark = each->rowmark;

		if (mark->ermActive && mark->relation->rd_tableam == GetHeapamTableAmRoutine())
			remember(mark);
	}
	if (locked.count == first)
		return NULL;
	locked.rows[locked.count - 1].has_more = false;
	return psprintf(INT64_FORMAT " %s", first, NameStr(this_shard.name));
}

static bool
number_row(TupleTableSlot *row, DestReceiver *self)
{
	Numberer   *numberer = (Numberer *) self;
	TupleTableSlot *numbered = ExecClearTuple(numberer->numbered);
	int			last = row->tts_tupleDescriptor->natts - 1;
	MemoryContext old = MemoryContextSwitchTo(GetPerTupleMemoryContext(numberer->locks->ps.state));
	char	   *number = remember_locked_row(numberer->locks);

	slot_getallattrs(row);
	memcpy(numbered->tts_values, row->tts_values, last * sizeof(Datum));
	memcpy(numbered->tts_isnull, row->tts_isnull, last * sizeof(bool));
	numbered->tts_values[last] = CStringGetTextDatum(number != NULL ? number : "");
	numbered->tts_isnull[last] = false;
	MemoryContextSwitchTo(old);
	return numberer->next->receiveSlot(ExecStoreVirtualTuple(numbered), numberer->next);
}

static void
begin_numbering(DestReceiver *self, int operation, TupleDesc columns)
{
	DestReceiver *next = ((Numberer *) self)->next;

	next->rStartup(next, operation, columns);
}

static void
end_numbering(DestReceiver *self)
{
	DestReceiver *next = ((Numberer *) self)->next;

	next->rShutdown(next);
}

/* The plan of a piece with "numbers_rows" has been started. */
void
shard_number_locked_rows(QueryDesc *query)
{
	PlanState  *node = IsA(query->planstate, LimitState) ? outerPlanState(query->planstate) : query->planstate;
	MemoryContext old = MemoryContextSwitchTo(query->estate->es_query_cxt);
	Numberer   *numberer = palloc_object(Numberer);

	if (!IsA(node, LockRowsState))
		elog(ERROR, "the plan of a piece that locks rows has no LockRows at its top");
	*numberer = (Numberer) {{number_row, begin_numbering, end_numbering, NULL, DestNone}, query->dest, (LockRowsState *) node,
		ExecInitExtraTupleSlot(query->estate, query->tupDesc, &TTSOpsVirtual)};
	query->dest = &numberer->functions;
	MemoryContextSwitchTo(old);
}

/* A change in a subtransaction that was rolled back doesn't count, and neither does a stronger lock. */
static RowState
state_of_version(LockedRow *row)
{
	Relation	table = try_table_open(row->table, AccessShareLock);
	HeapTupleData version = {.t_self = row->place};
	RowState	state = ROW_UNCHANGED;
	Buffer		buffer;

	if (table == NULL)
		return ROW_WITHOUT_TABLE;
	if (table->rd_locator.relNumber != row->file)
		state = ROW_WITHOUT_TABLE;
	/* An answer also covers cursors that a rollback has closed.  VACUUM may have removed the pages of their rows. */
	else if (TransactionIdIsCurrentTransactionId(row->locker) && heap_fetch(table, SnapshotAny, &version, &buffer, false))
	{
		HeapTupleHeader header = version.t_data;

		LockBuffer(buffer, BUFFER_LOCK_SHARE);
		if ((header->t_infomask & HEAP_XMAX_INVALID) == 0 && !HEAP_XMAX_IS_LOCKED_ONLY(header->t_infomask) &&
			TransactionIdIsCurrentTransactionId(HeapTupleHeaderGetUpdateXid(header)))
			state = ROW_CHANGED;
		UnlockReleaseBuffer(buffer);
	}
	table_close(table, NoLock);
	return state;
}

static RowState
state_of(int64 position)
{
	RowState	state = ROW_UNCHANGED;

	if (position < 0 || position >= locked.count)
		elog(ERROR, "no cursor has locked a row with the number " INT64_FORMAT, position);
	do
	{
		RowState	own = state_of_version(&locked.rows[position]);

		state = Max(state, own);
	} while (locked.rows[position++].has_more);
	return state;
}

/* (first, count): the states of so many rows, or of all that follow */
Datum
quorate_sql_changed_rows(PG_FUNCTION_ARGS)
{
	StringInfo	states = makeStringInfo();

	for (int64 position = PG_GETARG_INT64(0); position < locked.count && states->len < PG_GETARG_INT32(1); position++)
	{
		CHECK_FOR_INTERRUPTS();
		appendStringInfoChar(states, state_of(position));
	}
	PG_RETURN_TEXT_P(cstring_to_text(states->data));
}

/*
 * On the gatherer
 */

/* A rest is about to run, and its transaction may have written since it last did. */
void
shard_note_fetch(void)
{
	fetches++;
}

static RowState
ask_for_state(FmgrInfo *call, int64 position, const char *shard)
{
	Answer	   *answer = NULL;

	foreach_ptr(Answer, each, (List *) call->fn_extra)
		answer = strcmp(each->shard, shard) == 0 ? each : answer;
	if (answer == NULL)
	{
		MemoryContext old = MemoryContextSwitchTo(call->fn_mcxt);

		answer = palloc0_object(Answer);
		answer->shard = pstrdup(shard);
		call->fn_extra = lappend(call->fn_extra, answer);
		MemoryContextSwitchTo(old);
	}
	if (answer->fetch != fetches || answer->command != GetCurrentCommandId(false) ||
		position < answer->first || position - answer->first >= ROWS_PER_QUESTION)
	{
		char	   *states = shard_ask_for_number("changed", psprintf(INT64_FORMAT " %d %s", position, ROWS_PER_QUESTION, shard));

		strncpy(answer->states, states, ROWS_PER_QUESTION);
		answer->first = position;
		answer->fetch = fetches;
		answer->command = GetCurrentCommandId(false);
	}
	if (answer->states[position - answer->first] == '\0')
		elog(ERROR, "shard \"%s\" has locked no row with the number " INT64_FORMAT, shard, position);
	return answer->states[position - answer->first];
}

/* (the row's number, whether its query has LIMIT) */
Datum
quorate_sql_is_unchanged(PG_FUNCTION_ARGS)
{
	char	   *shard;
	int64		position = strtoi64(text_to_cstring(PG_GETARG_TEXT_PP(0)), &shard, 10);
	RowState	state;

	shard_require_shard();
	if (*shard++ == '\0')
		PG_RETURN_BOOL(true);
	state = namestrcmp(&this_shard.name, shard) == 0 ? state_of(position) : ask_for_state(fcinfo->flinfo, position, shard);
	if (state == ROW_WITHOUT_TABLE)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_IN_USE),
				 errmsg("a table whose rows this cursor has locked was dropped, truncated or rewritten"),
				 errhint("Close the cursor first.")));
	if (state == ROW_CHANGED && PG_GETARG_BOOL(1))
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("this transaction has changed a row that its cursor has locked, but not yet fetched"),
				 errdetail("One server would skip the row and lock another one, but over several shards the rows up to LIMIT are chosen when the cursor is opened."),
				 errhint("Fetch the row before you change it, or leave out LIMIT.")));
	PG_RETURN_BOOL(state == ROW_UNCHANGED);
}
