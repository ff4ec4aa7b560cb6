/*-------------------------------------------------------------------------
 *
 * locks.c
 *	  Lock the first rows of all shards, for FOR UPDATE with LIMIT or in a cursor.
 *
 * PostgreSQL's plan for such a query is Limit over LockRows over a plan that
 * gives sorted rows.  Each shard starts that plan, and keeps it open while the
 * gateway asks for one step after the other.  The shard reads some rows from
 * below LockRows, the "candidates", and sends their sort keys.  The gatherer
 * merges the keys of all shards, which tells the gateway whose turn it is.  In
 * its turn a shard passes its next candidates to LockRows.  So waiting, skipping
 * and the second check of a changed row are all PostgreSQL's own, and a row is
 * locked only if the result still needs one.
 *
 * The gateway's orders are values of the kind O for quorate.stage():
 *
 *	"more PIECE"		answered by C: the piece, whether these are the last
 *						candidates, the shard, their number and their keys.
 *						quorate.pieces() sends the first C by itself.
 *	"merge PIECE"		for the gatherer, after it has got the values C.  Answered
 *						by M: see Merged in gateway/src/shards/execution/locks.ts.
 *	"lock PIECE N"		tries the next N candidates.  Answered by the locked rows,
 *						as those of any piece, and by N: how many they are.
 *	"end PIECE"			closes the plan, unless a rollback has done that.
 *
 * The piece of a cursor stays open over many statements, and takes its turns when the
 * cursor is fetched from (calls/cursor_locks.c).  It sends L instead of its first
 * candidates, and it answers "lock" for each candidate separately.
 *
 *	"keep PIECE CURSOR"	from now on, the orders name that piece by the number CURSOR.
 *
 * Runs in client backends of a shard.  Locks: those of the statement, and the
 * content lock of one page.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/detoast.h"
#include "access/heapam.h"
#include "access/multixact.h"
#include "access/xact.h"
#include "common/pg_prng.h"
#include "executor/executor.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "optimizer/optimizer.h"
#include "pgstat.h"
#include "storage/bufmgr.h"
#include "storage/procarray.h"
#include "utils/datum.h"
#include "utils/memutils.h"
#include "utils/portal.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/sortsupport.h"

#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/state/state.h"

/* The first batch has so many candidates more than the query wants, because other workers may take some. */
#define SPARE_ROWS		7
#define CURSOR_ROWS		10		/* what a cursor is expected to want first */
#define MAX_BATCH_ROWS	1024
#define MAX_BATCH_BYTES	(1024 * 1024)

typedef struct SortKeys
{
	Datum	   *values;
	bool	   *nulls;
} SortKeys;

/* What the gatherer knows of one shard's candidates */
typedef struct Source
{
	char	   *shard;
	MemoryContext memory;		/* of its present batch */
	SortKeys   *rows;
	int			count;
	int			merged;
	bool		is_last;
} Source;

/* An open plan */
typedef struct Locker
{
	PlanState	feed;			/* LockRows reads the candidates from this node.  It must be the first field. */
	Portal		portal;			/* it owns the memory and the resources, so the plan ends where a cursor would */
	MemoryContext memory;
	int			piece;			/* or the number of its cursor */
	char	   *shape;
	bool		is_late;		/* it locks its rows when they are fetched */
	bool		is_kept;		/* and the gateway knows that */
	QueryDesc  *query;
	LockRowsState *lock_node;
	ExecProcNodeMtd lock_rows;
	ExecProcNodeMtd step;		/* what the plan does when it runs next */
	uint64		wanted;			/* LIMIT plus OFFSET */
	bool		limit_varies;	/* the gatherer's number counts, and it may differ from ours */
	TupleDesc	keys;
	List	   *key_columns;	/* their numbers in a candidate */

	MemoryContext batch_memory;
	int			batch_rows;		/* 0 before the first batch */
	List	   *candidates;		/* as minimal tuples */
	int			tried;
	int			allowed;		/* the present turn ends when so many are tried */
	TupleTableSlot *candidate;
	TupleTableSlot *candidate_keys;
	TupleTableSlot *changed;

	/* Only the gatherer uses these. */
	SortSupport order;
	List	   *sources;
	uint32		favourite;		/* of equal candidates, this source's come first */
	bool		with_ties;
	SortKeys   *previous;		/* with_ties: the candidate that was merged last */
} Locker;

/* In TopTransactionContext.  Each leaves the list when its portal fails or is dropped. */
static List *lockers = NIL;
ENDS_WITH_TRANSACTION(lockers);

static Locker *
locker_of_plan(PlanState *top)
{
	foreach_ptr(Locker, locker, lockers)
	{
		if (locker->query->planstate == top)
			return locker;
	}
	elog(ERROR, "a plan that locks rows is not open");
}

static Locker *
find_locker(int piece)
{
	for (int i = list_length(lockers) - 1; i >= 0; i--)
	{
		if (((Locker *) list_nth(lockers, i))->piece == piece)
			return list_nth(lockers, i);
	}
	return NULL;
}

static Locker *
locker_of_piece(int piece)
{
	Locker	   *locker = find_locker(piece);

	if (locker == NULL)
		elog(ERROR, "piece %d is not locking rows", piece);
	return locker;
}

static bool
has_policy(Locker *locker, LockWaitPolicy policy)
{
	foreach_ptr(ExecAuxRowMark, mark, locker->lock_node->lr_arowMarks)
	{
		if (mark->rowmark->waitPolicy == policy)
			return true;
	}
	return false;
}

/*
 * Candidates
 */

/* Two locks conflict if their modes, counted from KEY SHARE as 0 to UPDATE as 3, add up to at least 3. */
static bool
blocks(TransactionId holder, LockTupleMode held, LockClauseStrength wanted)
{
	return (int) held + (int) (wanted - LCS_FORKEYSHARE) >= (int) LockTupleExclusive &&
		!TransactionIdIsCurrentTransactionId(holder) && TransactionIdIsInProgress(holder);
}

/* Does a running transaction hold a conflicting lock on this version of a row?  Our snapshot must show the version. */
static bool
is_held(Relation table, ItemPointer place, LockClauseStrength wanted)
{
	Buffer		buffer = ReadBuffer(table, ItemPointerGetBlockNumber(place));
	Page		page = BufferGetPage(buffer);
	HeapTupleHeaderData header;
	TransactionId holder;
	MultiXactMember *members;
	bool		found = false;
	int			count;

	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	memcpy(&header, PageGetItem(page, PageGetItemId(page, ItemPointerGetOffsetNumber(place))), SizeofHeapTupleHeader);
	UnlockReleaseBuffer(buffer);
	holder = HeapTupleHeaderGetRawXmax(&header);
	if ((header.t_infomask & HEAP_XMAX_INVALID) != 0 || !TransactionIdIsValid(holder) || HEAP_LOCKED_UPGRADED(header.t_infomask))
		return false;
	if ((header.t_infomask & HEAP_XMAX_IS_MULTI) == 0)
		return blocks(holder,
					  HEAP_XMAX_IS_KEYSHR_LOCKED(header.t_infomask) ? LockTupleKeyShare :
					  HEAP_XMAX_IS_SHR_LOCKED(header.t_infomask) ? LockTupleShare :
					  (header.t_infomask2 & HEAP_KEYS_UPDATED) != 0 ? LockTupleExclusive : LockTupleNoKeyExclusive,
					  wanted);
	count = GetMultiXactIdMembers(holder, &members, false, HEAP_XMAX_IS_LOCKED_ONLY(header.t_infomask));
	for (int i = 0; i < count; i++)
	{
		static const LockTupleMode modes[] = {
			[MultiXactStatusForKeyShare] = LockTupleKeyShare,
			[MultiXactStatusForShare] = LockTupleShare,
			[MultiXactStatusForNoKeyUpdate] = LockTupleNoKeyExclusive,
			[MultiXactStatusForUpdate] = LockTupleExclusive,
			[MultiXactStatusNoKeyUpdate] = LockTupleNoKeyExclusive,
			[MultiXactStatusUpdate] = LockTupleExclusive
		};

		found |= blocks(members[i].xid, modes[members[i].status], wanted);
	}
	if (count > 0)
		pfree(members);
	return found;
}

/*
 * Would SKIP LOCKED skip this row now?  Then it needn't become a candidate.
 * Otherwise each row that another worker holds could cost a round trip.
 */
static bool
is_skipped(Locker *locker, TupleTableSlot *row)
{
	foreach_ptr(ExecAuxRowMark, each, locker->lock_node->lr_arowMarks)
	{
		ExecRowMark *mark = each->rowmark;
		bool		is_null = false;
		Datum		place;

		if (mark->waitPolicy != LockWaitSkip || mark->relation->rd_tableam != GetHeapamTableAmRoutine())
			continue;
		/* Each partition has a mark of its own. */
		if (mark->rti != mark->prti && DatumGetObjectId(ExecGetJunkAttribute(row, each->toidAttNo, &is_null)) != mark->relid)
			continue;
		place = ExecGetJunkAttribute(row, each->ctidAttNo, &is_null);
		if (!is_null && is_held(mark->relation, (ItemPointer) DatumGetPointer(place), mark->strength))
			return true;
	}
	return false;
}

/* The gateway holds all rows of a turn in memory, so a value that is compressed or in the TOAST table counts in full. */
static Size
full_size_of(TupleTableSlot *row)
{
	Size		bytes = 0;

	slot_getallattrs(row);
	for (int i = 0; i < row->tts_tupleDescriptor->natts; i++)
	{
		int			length = TupleDescAttr(row->tts_tupleDescriptor, i)->attlen;

		if (!row->tts_isnull[i])
			bytes += length == -1 ? toast_raw_datum_size(row->tts_values[i]) : (Size) Max(length, 0);
	}
	return bytes;
}

static TupleTableSlot *
keys_of(Locker *locker, MinimalTuple row)
{
	TupleTableSlot *keys = ExecClearTuple(locker->candidate_keys);

	ExecStoreMinimalTuple(row, locker->candidate, false);
	foreach_int(column, locker->key_columns)
	{
		int			i = foreach_current_index(column);

		keys->tts_values[i] = slot_getattr(locker->candidate, column, &keys->tts_isnull[i]);
	}
	return ExecStoreVirtualTuple(keys);
}

/* A step: replaces the batch, all of which has been tried, and sends the keys of the new one. */
static TupleTableSlot *
send_candidates(PlanState *top)
{
	Locker	   *locker = locker_of_plan(top);
	bool		is_last = locker->wanted == 0 && !locker->limit_varies;
	Size		bytes = 0;
	MemoryContext old;
	RowCoder   *coder;
	StringInfoData message;

	ExecClearTuple(locker->candidate);
	MemoryContextReset(locker->batch_memory);
	locker->candidates = NIL;
	locker->tried = 0;
	while (!is_last && list_length(locker->candidates) < locker->batch_rows && bytes < MAX_BATCH_BYTES)
	{
		TupleTableSlot *row = ExecProcNode(outerPlanState(locker->lock_node));

		CHECK_FOR_INTERRUPTS();
		is_last = TupIsNull(row);
		/* A row may be free again by the time that a cursor gets there. */
		if (is_last || (!locker->is_late && is_skipped(locker, row)))
			continue;
		old = MemoryContextSwitchTo(locker->batch_memory);
		locker->candidates = lappend(locker->candidates, ExecCopySlotMinimalTuple(row));
		bytes += full_size_of(row);
		MemoryContextSwitchTo(old);
	}
	locker->batch_rows = Min(locker->batch_rows * 2, MAX_BATCH_ROWS);

	old = MemoryContextSwitchTo(locker->batch_memory);
	coder = shard_row_coder(locker->keys, true);
	initStringInfo(&message);
	pq_sendint32(&message, locker->piece);
	pq_sendbyte(&message, is_last);
	pq_sendbytes(&message, NameStr(this_shard.name), strlen(NameStr(this_shard.name)) + 1);
	pq_sendint32(&message, list_length(locker->candidates));
	foreach_ptr(MinimalTupleData, row, locker->candidates)
		shard_write_row(coder, keys_of(locker, row), &message);
	shard_send_value('C', &message);
	MemoryContextSwitchTo(old);
	return NULL;
}

/* The first step.  A rescan makes Limit compute and check its numbers.  The planner leaves it out for LIMIT NULL. */
static TupleTableSlot *
send_first_candidates(PlanState *top)
{
	Locker	   *locker = locker_of_plan(top);
	LimitState *limit = (LimitState *) top;

	locker->wanted = PG_UINT64_MAX;
	if (IsA(top, LimitState))
	{
		ExecReScan(top);
		if (!limit->noCount)
			locker->wanted = limit->count == 0 ? 0 : (uint64) limit->count + (uint64) limit->offset;
	}
	locker->batch_rows = Min(locker->wanted, locker->is_late ? CURSOR_ROWS : MAX_BATCH_ROWS - SPARE_ROWS) + SPARE_ROWS;
	return send_candidates(top);
}

/*
 * Locking
 */

static TupleTableSlot *
next_candidate(PlanState *feed)
{
	Locker	   *locker = (Locker *) feed;

	if (locker->tried == locker->allowed)
		return NULL;
	return ExecStoreMinimalTuple(list_nth(locker->candidates, locker->tried++), locker->candidate, false);
}

/*
 * A step: gives the next row that could be locked.  If the row has changed, and the rest will sort it, it gets
 * the candidate's sort keys, which are then the first columns.
 */
static TupleTableSlot *
lock_candidate(PlanState *top)
{
	Locker	   *locker = locker_of_plan(top);
	PlanState  *sorted = outerPlanState(locker->lock_node);
	TupleTableSlot *row;

	outerPlanState(locker->lock_node) = &locker->feed;
	row = locker->lock_rows(&locker->lock_node->ps);
	outerPlanState(locker->lock_node) = sorted;
	if (TupIsNull(row) || row == locker->candidate || locker->is_late)
		return row;
	slot_getallattrs(row);
	slot_getallattrs(locker->candidate);
	ExecClearTuple(locker->changed);
	for (int i = 0; i < locker->changed->tts_tupleDescriptor->natts; i++)
	{
		TupleTableSlot *from = i < locker->keys->natts ? locker->candidate : row;

		locker->changed->tts_values[i] = from->tts_values[i];
		locker->changed->tts_isnull[i] = from->tts_isnull[i];
	}
	return ExecStoreVirtualTuple(locker->changed);
}

static TupleTableSlot *
do_step(PlanState *top)
{
	return locker_of_plan(top)->step(top);
}

static void
enter_step(Locker *locker)
{
	override_variable(CurrentResourceOwner, locker->portal->resowner);
	override_variable(shard_executed_text, locker->query->sourceText);
	if (locker->step != NULL)
		ExecutorRun(locker->query, ForwardScanDirection, 0);
	else
	{
		ExecutorFinish(locker->query);
		ExecutorEnd(locker->query);
		FreeQueryDesc(locker->query);
	}
}

/* Goes through ExecutorRun(), so that the guards see the client's statement as in any piece.  NULL closes the plan. */
static void
run_plan(Locker *locker, ExecProcNodeMtd step)
{
	locker->step = step;
	PushActiveSnapshot(locker->query->snapshot);
	undoing_overrides(enter_step(locker));
	PopActiveSnapshot();
}

/* After an error the plan must not run again, even if it is older than the savepoint to which the client goes back. */
static void
run_step(Locker *locker, ExecProcNodeMtd step)
{
	MarkPortalActive(locker->portal);
	PG_TRY();
	{
		run_plan(locker, step);
	}
	PG_CATCH();
	{
		MarkPortalFailed(locker->portal);
		PG_RE_THROW();
	}
	PG_END_TRY();
	locker->portal->status = PORTAL_READY;
}

/* For a cursor the gateway must know which candidates have given rows, because it restores their order. */
static void
take_turn(Locker *locker, int count)
{
	int			end = locker->tried + count;
	StringInfoData message;

	if (count <= 0 || count > list_length(locker->candidates) - locker->tried)
		elog(ERROR, "cannot try %d of %d candidates", count, list_length(locker->candidates) - locker->tried);
	pgstat_report_activity(STATE_RUNNING, locker->query->sourceText);
	initStringInfo(&message);
	while (locker->tried < end)
	{
		locker->allowed = locker->is_late ? locker->tried + 1 : end;
		run_step(locker, lock_candidate);
		resetStringInfo(&message);
		appendStringInfo(&message, UINT64_FORMAT, locker->query->estate->es_processed);
		shard_send_value('N', &message);
	}
}

/*
 * Merging, on the gatherer
 */

/* A value of the kind C.  The sources have the order in which their first batches come. */
void
shard_take_candidates(StringInfo chunk)
{
	Locker	   *locker = locker_of_piece(pq_getmsgint(chunk, 4));
	bool		is_last = pq_getmsgbyte(chunk);
	const char *shard = pq_getmsgrawstring(chunk);
	MemoryContext old = MemoryContextSwitchTo(locker->memory);
	Source	   *source = NULL;
	RowCoder   *coder;

	foreach_ptr(Source, each, locker->sources)
		source = strcmp(each->shard, shard) == 0 ? each : source;
	if (source == NULL)
	{
		source = palloc0_object(Source);
		source->shard = pstrdup(shard);
		source->memory = AllocSetContextCreate(locker->memory, "quorate sort keys", ALLOCSET_SMALL_SIZES);
		locker->sources = lappend(locker->sources, source);
	}
	MemoryContextReset(source->memory);
	MemoryContextSwitchTo(source->memory);
	coder = shard_row_coder(locker->keys, false);
	source->is_last = is_last;
	source->merged = 0;
	source->count = pq_getmsgint(chunk, 4);
	source->rows = palloc_array(SortKeys, source->count);
	for (SortKeys *row = source->rows; row < source->rows + source->count; row++)
	{
		*row = (SortKeys) {palloc_array(Datum, locker->keys->natts), palloc_array(bool, locker->keys->natts)};
		shard_read_row(coder, chunk, row->values, row->nulls);
	}
	MemoryContextSwitchTo(old);
	pq_getmsgend(chunk);
}

static int
compare_keys(Locker *locker, SortKeys *one, SortKeys *other)
{
	int			order = 0;

	for (int i = 0; i < locker->keys->natts && order == 0; i++)
		order = ApplySortComparator(one->values[i], one->nulls[i], other->values[i], other->nulls[i], &locker->order[i]);
	return order;
}

/* The source of the next candidate, or one that must send more before we can tell.  -1: all are merged. */
static int
next_source(Locker *locker)
{
	SortKeys   *least = NULL;
	int			found = -1;

	for (int i = 0; i < list_length(locker->sources); i++)
	{
		int			number = (locker->favourite + i) % list_length(locker->sources);
		Source	   *source = list_nth(locker->sources, number);

		if (source->merged == source->count && !source->is_last)
			return number;
		if (source->merged < source->count && (least == NULL || compare_keys(locker, &source->rows[source->merged], least) < 0))
		{
			least = &source->rows[source->merged];
			found = number;
		}
	}
	return found;
}

/* The copy outlasts the batch. */
static SortKeys *
copy_keys(Locker *locker, SortKeys *row)
{
	MemoryContext old = MemoryContextSwitchTo(locker->memory);
	SortKeys   *copy = palloc_object(SortKeys);

	*copy = (SortKeys) {palloc_array(Datum, locker->keys->natts), palloc_array(bool, locker->keys->natts)};
	for (int i = 0; i < locker->keys->natts; i++)
	{
		Form_pg_attribute column = TupleDescAttr(locker->keys, i);

		copy->nulls[i] = row->nulls[i];
		copy->values[i] = row->nulls[i] ? (Datum) 0 : datumCopy(row->values[i], column->attbyval, column->attlen);
	}
	MemoryContextSwitchTo(old);
	return copy;
}

static void
send_turns(Locker *locker)
{
	const char *separator = "";
	StringInfoData message;
	int			number;

	initStringInfo(&message);
	appendStringInfoString(&message, "{\"turns\":[");
	while ((number = next_source(locker)) >= 0)
	{
		Source	   *source = list_nth(locker->sources, number);
		SortKeys   *row = &source->rows[source->merged];
		bool		is_tie;

		if (source->merged == source->count)
			break;
		is_tie = locker->previous != NULL && compare_keys(locker, locker->previous, row) == 0;
		appendStringInfo(&message, "%s[%d,%s]", separator, number, is_tie ? "true" : "false");
		separator = ",";
		source->merged++;
		locker->previous = locker->with_ties ? row : NULL;
	}
	if (locker->previous != NULL)
		locker->previous = copy_keys(locker, locker->previous);
	appendStringInfo(&message, "],\"drained\":%d,\"wanted\":" UINT64_FORMAT ",\"waits\":%s,\"withTies\":%s}", number, locker->wanted,
					 has_policy(locker, LockWaitBlock) ? "true" : "false", locker->with_ties ? "true" : "false");
	shard_send_value('M', &message);
}

/*
 * Beginning and end
 */

/*
 * Raises an error if a plan is still open for a statement of this shape, or for
 * any statement if it is NULL.  The rest would otherwise take the rows that
 * nobody has asked for as an empty queue.
 */
void
shard_require_locks_taken(const char *shape)
{
	foreach_ptr(Locker, locker, lockers)
	{
		if (!locker->is_kept && (shape == NULL || strcmp(shape, locker->shape) == 0))
			ereport(ERROR,
					(errcode(ERRCODE_INTERNAL_ERROR),
					 errmsg("the gateway has not taken the locks of FOR UPDATE or FOR SHARE with LIMIT")));
	}
}

static void
prepare_keys(Locker *locker, Query *query)
{
	locker->keys = CreateTemplateTupleDesc(list_length(query->sortClause));
	locker->order = palloc0_array(SortSupportData, locker->keys->natts);
	foreach_node(SortGroupClause, clause, query->sortClause)
	{
		int			i = foreach_current_index(clause);

		locker->key_columns = lappend_int(locker->key_columns, get_sortgroupclause_tle(clause, query->targetList)->resno);
		TupleDescCopyEntry(locker->keys, i + 1, locker->query->tupDesc, llast_int(locker->key_columns));
		locker->order[i].ssup_cxt = locker->memory;
		locker->order[i].ssup_collation = TupleDescAttr(locker->keys, i)->attcollation;
		locker->order[i].ssup_nulls_first = clause->nulls_first;
		PrepareSortSupportFromOrderingOp(clause->sortop, &locker->order[i]);
	}
	locker->candidate_keys = ExecInitExtraTupleSlot(locker->query->estate, locker->keys, &TTSOpsVirtual);
	locker->with_ties = query->limitOption == LIMIT_OPTION_WITH_TIES;

	/*
	 * If equal candidates always had the same order, one shard's jobs would wait
	 * until all others are done.  But queries that wait need that same order, or
	 * they could deadlock.
	 */
	if (!has_policy(locker, LockWaitBlock))
		locker->favourite = pg_prng_uint32(&pg_global_prng_state) >> 1;
}

static void
take_over_plan(Locker *locker)
{
	EState	   *state = locker->query->estate;
	PlanState  *top = locker->query->planstate;
	PlanState  *node = IsA(top, LimitState) ? outerPlanState(top) : top;

	if (!IsA(node, LockRowsState))
		elog(ERROR, "the plan of a piece that locks rows has no LockRows at its top");
	locker->lock_node = (LockRowsState *) node;
	locker->lock_rows = node->ExecProcNodeReal;
	locker->feed.ExecProcNode = next_candidate;
	locker->candidate = ExecInitExtraTupleSlot(state, ExecGetResultType(node), &TTSOpsMinimalTuple);
	locker->changed = ExecInitExtraTupleSlot(state, ExecGetResultType(node), &TTSOpsVirtual);
	ExecSetExecProcNode(top, do_step);
}

/* Is called when the portal fails or is dropped.  The abort releases what a failed one has. */
static void
close_plan(Portal portal)
{
	foreach_ptr(Locker, locker, lockers)
	{
		if (locker->portal != portal)
			continue;
		lockers = list_delete_ptr(lockers, locker);
		if (portal->status != PORTAL_FAILED)
			run_plan(locker, NULL);
		return;
	}
}

static Portal
make_portal(void)
{
	static uint64 count = 0;
	Portal		portal = CreatePortal(psprintf("<quorate locks " UINT64_FORMAT ">", ++count), false, false);

	portal->visible = false;
	portal->cleanup = close_plan;
	PortalDefineQuery(portal, NULL, "", CMDTAG_SELECT, NIL, NULL);
	portal->status = PORTAL_READY;
	return portal;
}

/* Starts the plan with the active snapshot, and sends C or L.  "kind": of the chunks of locked rows. */
void
shard_begin_locks(Piece *locking, PlannedStmt *plan, const char *text, ParamListInfo params, QueryEnvironment *staged,
				  const char *shape, int piece, char kind)
{
	Query	   *query = locking->query;
	Portal		portal = make_portal();
	MemoryContext memory = AllocSetContextCreate(portal->portalContext, "quorate row locks", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	ResourceOwner owner = CurrentResourceOwner;
	Locker	   *locker = palloc0_object(Locker);
	StringInfoData number;

	locker->portal = portal;
	locker->memory = memory;
	locker->batch_memory = AllocSetContextCreate(memory, "quorate candidates", ALLOCSET_DEFAULT_SIZES);
	locker->is_late = locking->locks_late;
	locker->piece = piece;
	locker->shape = pstrdup(shape);
	locker->limit_varies = contain_volatile_functions(query->limitCount);

	/* After an error the abort sets the owner back. */
	CurrentResourceOwner = portal->resowner;
	locker->query = CreateQueryDesc(copyObject(plan), pstrdup(text), GetActiveSnapshot(), InvalidSnapshot,
									shard_piece_receiver(shape, piece, kind, NULL), copyParamList(params), staged, 0);
	ExecutorStart(locker->query, 0);
	shard_keep_staging_for(locker->query);
	if (locking->numbers_rows)
		shard_number_locked_rows(locker->query);
	take_over_plan(locker);
	prepare_keys(locker, query);
	CurrentResourceOwner = owner;
	MemoryContextSwitchTo(TopTransactionContext);
	lockers = lappend(lockers, locker);
	MemoryContextSwitchTo(old);
	if (!locker->is_late)
	{
		run_step(locker, send_first_candidates);
		return;
	}
	initStringInfo(&number);
	appendStringInfo(&number, "%d", piece);
	shard_send_value('L', &number);
}

static void
keep_for_cursor(Locker *locker, int cursor)
{
	shard_stage_when_fetched(locker->piece, cursor);
	locker->piece = cursor;
	locker->is_kept = true;
}

/* The locks on tables and indexes pass to the transaction. */
static void
end_locks(Locker *locker)
{
	if (locker != NULL)
		PortalDrop(locker->portal, false);
}

/* A value of the kind O */
void
shard_follow_lock_order(StringInfo chunk)
{
	char	   *order = pnstrdup(chunk->data + chunk->cursor, chunk->len - chunk->cursor);
	int			piece;
	int			count;

	if (sscanf(order, "more %d", &piece) == 1)
		run_step(locker_of_piece(piece), locker_of_piece(piece)->batch_rows == 0 ? send_first_candidates : send_candidates);
	else if (sscanf(order, "merge %d", &piece) == 1)
		send_turns(locker_of_piece(piece));
	else if (sscanf(order, "lock %d %d", &piece, &count) == 2)
		take_turn(locker_of_piece(piece), count);
	else if (sscanf(order, "keep %d %d", &piece, &count) == 2)
		keep_for_cursor(locker_of_piece(piece), count);
	else if (sscanf(order, "end %d", &piece) == 1)
		end_locks(find_locker(piece));
	else
		elog(ERROR, "unknown order \"%s\"", order);
}
