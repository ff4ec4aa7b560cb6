/*-------------------------------------------------------------------------
 *
 * locks.c
 *	  Lock the first rows of all shards, for FOR UPDATE with LIMIT.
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
 *	"end PIECE"			closes the plan.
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
#include "utils/rel.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/sortsupport.h"

#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"
#include "sharding/state/state.h"

/* The first batch has so many candidates more than the query wants, because other workers may take some. */
#define SPARE_ROWS		7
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
	MemoryContext memory;
	ResourceOwner owner;
	SubTransactionId made_in;
	int			piece;
	char	   *shape;
	bool		ends_staging;
	QueryDesc  *query;
	LockRowsState *lock_node;
	ExecProcNodeMtd lock_rows;
	ExecProcNodeMtd step;		/* what the plan does when it runs next */
	uint64		wanted;			/* LIMIT plus OFFSET */
	bool		limit_varies;	/* the gatherer's number counts, and it may differ from ours */
	TupleDesc	keys;

	MemoryContext batch_memory;
	int			batch_rows;
	List	   *candidates;		/* as minimal tuples */
	int			tried;
	int			allowed;		/* the present turn ends when so many are tried */
	TupleTableSlot *candidate;
	TupleTableSlot *changed;

	/* Only the gatherer uses these. */
	SortSupport order;
	List	   *sources;
	uint32		favourite;		/* of equal candidates, this source's come first */
	bool		with_ties;
	SortKeys   *previous;		/* with_ties: the candidate that was merged last */
} Locker;

/* In TopTransactionContext.  An abort releases their memory and their resources. */
static List *lockers = NIL;
SHORTENED_BY_ROLLBACK(lockers, Locker, NULL);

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
locker_of_piece(int piece)
{
	for (int i = list_length(lockers) - 1; i >= 0; i--)
	{
		if (((Locker *) list_nth(lockers, i))->piece == piece)
			return list_nth(lockers, i);
	}
	elog(ERROR, "piece %d is not locking rows", piece);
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
		if (is_last || is_skipped(locker, row))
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
		shard_write_row(coder, ExecStoreMinimalTuple(row, locker->candidate, false), &message);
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
	locker->batch_rows = Min(locker->wanted, MAX_BATCH_ROWS - SPARE_ROWS) + SPARE_ROWS;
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

/* A step: gives the next row that could be locked.  If the row has changed, it gets the candidate's sort keys. */
static TupleTableSlot *
lock_candidate(PlanState *top)
{
	Locker	   *locker = locker_of_plan(top);
	PlanState  *sorted = outerPlanState(locker->lock_node);
	TupleTableSlot *row;

	outerPlanState(locker->lock_node) = &locker->feed;
	row = locker->lock_rows(&locker->lock_node->ps);
	outerPlanState(locker->lock_node) = sorted;
	if (TupIsNull(row) || row == locker->candidate)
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
	override_variable(CurrentResourceOwner, locker->owner);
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
run_step(Locker *locker, ExecProcNodeMtd step)
{
	locker->step = step;
	PushActiveSnapshot(locker->query->snapshot);
	undoing_overrides(enter_step(locker));
	PopActiveSnapshot();
}

static void
take_turn(Locker *locker, int count)
{
	StringInfoData message;

	if (count <= 0 || count > list_length(locker->candidates) - locker->tried)
		elog(ERROR, "cannot try %d of %d candidates", count, list_length(locker->candidates) - locker->tried);
	locker->allowed = locker->tried + count;
	pgstat_report_activity(STATE_RUNNING, locker->query->sourceText);
	run_step(locker, lock_candidate);
	initStringInfo(&message);
	appendStringInfo(&message, UINT64_FORMAT, locker->query->estate->es_processed);
	shard_send_value('N', &message);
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
		if (shape == NULL || strcmp(shape, locker->shape) == 0)
			ereport(ERROR,
					(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
					 errmsg("this gateway cannot run FOR UPDATE or FOR SHARE with LIMIT over several shards"),
					 errhint("It is of an older release than the shards. Finish the upgrade.")));
	}
}

/* The piece's first columns are its sort keys. */
static void
prepare_keys(Locker *locker, Query *query)
{
	locker->keys = CreateTemplateTupleDesc(list_length(query->sortClause));
	locker->order = palloc0_array(SortSupportData, locker->keys->natts);
	foreach_node(SortGroupClause, clause, query->sortClause)
	{
		int			i = foreach_current_index(clause);

		TupleDescCopyEntry(locker->keys, i + 1, locker->query->tupDesc, i + 1);
		locker->order[i].ssup_cxt = locker->memory;
		locker->order[i].ssup_collation = TupleDescAttr(locker->keys, i)->attcollation;
		locker->order[i].ssup_nulls_first = clause->nulls_first;
		PrepareSortSupportFromOrderingOp(clause->sortop, &locker->order[i]);
	}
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

/* Starts the plan with the active snapshot, and sends its first candidates.  "kind": of the chunks of locked rows. */
void
shard_begin_locks(Piece *locking, PlannedStmt *plan, const char *text, ParamListInfo params, QueryEnvironment *staged,
				  const char *shape, int piece, char kind)
{
	Query	   *query = locking->query;
	MemoryContext memory = AllocSetContextCreate(CurTransactionContext, "quorate row locks", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	ResourceOwner owner = CurrentResourceOwner;
	Locker	   *locker = palloc0_object(Locker);

	locker->memory = memory;
	locker->batch_memory = AllocSetContextCreate(memory, "quorate candidates", ALLOCSET_DEFAULT_SIZES);
	locker->owner = ResourceOwnerCreate(CurTransactionResourceOwner, "quorate row locks");
	locker->made_in = GetCurrentSubTransactionId();
	locker->piece = piece;
	locker->shape = pstrdup(shape);
	locker->limit_varies = contain_volatile_functions(query->limitCount);

	/* After an error the abort sets the owner back. */
	CurrentResourceOwner = locker->owner;
	locker->query = CreateQueryDesc(copyObject(plan), pstrdup(text), GetActiveSnapshot(), InvalidSnapshot,
									shard_piece_receiver(shape, piece, kind, NULL), copyParamList(params), staged, 0);
	ExecutorStart(locker->query, 0);
	if (locking->numbers_rows)
		shard_number_locked_rows(locker->query);
	take_over_plan(locker);
	prepare_keys(locker, query);
	CurrentResourceOwner = owner;
	MemoryContextSwitchTo(TopTransactionContext);
	lockers = lappend(lockers, locker);
	MemoryContextSwitchTo(old);
	run_step(locker, send_first_candidates);
}

/* Another shard runs the rest.  But an open plan may still read the staged rows of earlier rounds. */
void
shard_end_staging_after_locks(void)
{
	if (lockers == NIL)
		shard_end_staging();
	else
		((Locker *) llast(lockers))->ends_staging = true;
}

/* The locks on tables and indexes pass to the transaction. */
static void
end_locks(Locker *locker)
{
	lockers = list_delete_ptr(lockers, locker);
	run_step(locker, NULL);
	ResourceOwnerRelease(locker->owner, RESOURCE_RELEASE_BEFORE_LOCKS, true, false);
	ResourceOwnerRelease(locker->owner, RESOURCE_RELEASE_LOCKS, true, false);
	ResourceOwnerRelease(locker->owner, RESOURCE_RELEASE_AFTER_LOCKS, true, false);
	ResourceOwnerDelete(locker->owner);
	if (locker->ends_staging)
		shard_end_staging();
	MemoryContextDelete(locker->memory);
}

/* A value of the kind O */
void
shard_follow_lock_order(StringInfo chunk)
{
	char	   *order = pnstrdup(chunk->data + chunk->cursor, chunk->len - chunk->cursor);
	int			piece;
	int			count;

	if (sscanf(order, "more %d", &piece) == 1)
		run_step(locker_of_piece(piece), send_candidates);
	else if (sscanf(order, "merge %d", &piece) == 1)
		send_turns(locker_of_piece(piece));
	else if (sscanf(order, "lock %d %d", &piece, &count) == 2)
		take_turn(locker_of_piece(piece), count);
	else if (sscanf(order, "end %d", &piece) == 1)
		end_locks(locker_of_piece(piece));
	else
		elog(ERROR, "unknown order \"%s\"", order);
}
