/*-------------------------------------------------------------------------
 *
 * later_commits.c
 *	  A shard that a REPEATABLE READ transaction reaches late must not show it later commits.
 *
 * The transaction's snapshot is that of its first query, but a shard can only take
 * one of the present: nothing has kept VACUUM and pruning from removing the old rows.
 * So the gateway says when the first query began, and a statement fails with 40001
 * if the commits since then could change its result.  There are two ways for that:
 *
 *	- A scan returns a row that one of them has written.  The row's xmin shows that.
 *	- A scan misses a row that one of them has deleted, or has changed so that it
 *	  no longer fits.  That row may be gone.  So each commit marks the tables from which
 *	  it has deleted, and the columns that it has assigned, and a scan fails if its
 *	  table or a column of its conditions has a mark, unless it finds the only row that it could.
 *
 * A commit counts from the moment at which it begins, or is prepared.  One that was
 * under way at the first query may already have been visible on another shard (S8).
 *
 * Runs in backends of a shard's leader.  No locks: the marks are atomic.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/relscan.h"
#include "access/sysattr.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_inherits.h"
#include "common/hashfn.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "utils/lsyscache.h"
#include "utils/pgstat_internal.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/timestamp.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"

/* A mark is for one of these, or for a column by its member in a set of pull_varattnos(). */
#define ANY_WRITE		(-1)
#define ANY_REMOVAL		(-2)

/* This mark stands for all others. */
#define ALL_MARKS		0

typedef struct Marks
{
	uint64		words[CHANGE_MARKS / 64];
} Marks;

/* What this transaction's commit will mark */
static Marks own_marks;
ENDS_WITH_TRANSACTION(own_marks);

/* The time of the transaction's first query, or 0 if this shard has its snapshot from that query */
static TimestampTz first_query_at = 0;
ENDS_WITH_TRANSACTION(first_query_at);

/* What the commits between that time and our snapshot have marked */
static Marks later_marks;

static void
add_mark(Marks *marks, int mark)
{
	marks->words[mark / 64] |= UINT64CONST(1) << (mark % 64);
}

static bool
has_mark(const Marks *marks, int mark)
{
	return (marks->words[mark / 64] >> (mark % 64) & 1) != 0;
}

/* If two things share a mark, a statement may fail without need. */
static int
mark_for(Oid table, int what)
{
	return 1 + murmurhash32(murmurhash32(murmurhash32(MyDatabaseId) + table) + what) % (CHANGE_MARKS - 1);
}

/*
 * Writers
 */

static void
note_assigned_columns(List *targets, EState *state)
{
	foreach_ptr(ResultRelInfo, target, targets)
	{
		Oid			table = RelationGetRelid(target->ri_RelationDesc);
		Bitmapset  *columns;

		if (bms_is_empty(ExecGetUpdatedCols(target, state)))
			continue;
		/* Such a trigger may change any column. */
		if (target->ri_TrigDesc != NULL && target->ri_TrigDesc->trig_update_before_row)
			add_mark(&own_marks, mark_for(table, ANY_REMOVAL));
		columns = ExecGetAllUpdatedCols(target, state);
		for (int column = -1; (column = bms_next_member(columns, column)) >= 0;)
			add_mark(&own_marks, mark_for(table, column));
	}
}

/* The query has written all its rows. */
void
shard_note_assigned_columns(EState *state)
{
	note_assigned_columns(state->es_opened_result_relations, state);
	note_assigned_columns(state->es_tuple_routing_result_relations, state);
}

/* The commit begins.  PostgreSQL's statistics also count the rows that COPY has written, and those that have moved away. */
void
mark_changes(TimestampTz now)
{
	if (!pgstat_track_counts)
		add_mark(&own_marks, ALL_MARKS);
	for (PgStat_TableXactStatus *each = pgstat_get_xact_stack_level(1)->first; each != NULL; each = each->next)
	{
		add_mark(&own_marks, mark_for(each->parent->id, ANY_WRITE));
		if (each->tuples_deleted > 0 || each->truncdropped)
			add_mark(&own_marks, mark_for(each->parent->id, ANY_REMOVAL));
	}
	for (int i = 0; i < lengthof(own_marks.words); i++)
	{
		for (uint64 word = own_marks.words[i]; word != 0; word &= word - 1)
			(void) pg_atomic_monotonic_advance_u64(&stamps->marked_at[i * 64 + pg_rightmost_one_pos64(word)], now);
	}
}

/*
 * Readers
 */

/*
 * The order "since NOW AGE", in microseconds: by the gateway's clock it is NOW, and the first query began AGE ago.  The
 * gateway has read its clock after our last answer, which was not before "answered_at".  So a wrong clock moves
 * the time by one round trip at most.
 */
void
watch_later_commits(const char *argument, TimestampTz answered_at)
{
	char	   *age;
	TimestampTz sent_at = strtoi64(argument, &age, 10) - UNIX_EPOCH_US;

	first_query_at = Min(Max(sent_at, answered_at), GetCurrentTimestamp()) - shard_parse_stamp(age + (*age == ' '));
	/* Each commit that the snapshot shows has set its marks by then. */
	(void) GetTransactionSnapshot();
	later_marks = (Marks) {0};
	for (int mark = 0; mark < CHANGE_MARKS; mark++)
	{
		if ((TimestampTz) pg_atomic_read_u64(&stamps->marked_at[mark]) > first_query_at)
			add_mark(&later_marks, mark);
	}
	/* The marks of an earlier leader are lost. */
	if (shard_leads_since() > first_query_at)
		add_mark(&later_marks, ALL_MARKS);
}

static bool
has_later(Oid table, int what)
{
	return has_mark(&later_marks, ALL_MARKS) || has_mark(&later_marks, mark_for(table, what));
}

static bool
is_changed(Oid table)
{
	return has_later(table, ANY_WRITE) && shard_rows_of(table).kind != ROWS_LOCAL;
}

/* The report makes the gateway give the next attempt its snapshot here at once. */
pg_noreturn static void
fail_for(Oid table)
{
	shard_report("overtaken");
	ereport(ERROR,
			(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
			 errmsg("could not serialize access: the snapshot of this transaction is too old to be extended to another shard"),
			 errdetail("Another transaction has changed \"%s\" on shard \"%s\" between the first query of this one and its first use of that shard.",
					   get_rel_name(table), NameStr(this_shard.name)),
			 errhint("Repeat the transaction. It will then take its snapshot on all shards together, as one that is READ ONLY always does.")));
}

/* Does the transaction's snapshot show this writer, although it has committed after the first query? */
bool
shard_is_later_commit(TransactionId writer)
{
	return first_query_at != 0 && TransactionIdIsNormal(writer) && !TransactionIdIsCurrentTransactionId(writer) &&
		!XidInMVCCSnapshot(writer, GetTransactionSnapshot()) && began_commit_after(writer, first_query_at);
}

/* For code that reads the whole table without a plan */
void
check_no_later_commits(Oid table)
{
	if (first_query_at != 0 && is_changed(table))
		fail_for(table);
}

/* A slot may lack the row itself, for example if a bitmap scan only counts. */
static bool
may_be_later(TupleTableSlot *slot)
{
	HeapTuple	row = TTS_IS_BUFFERTUPLE(slot) ? ((BufferHeapTupleTableSlot *) slot)->base.tuple : NULL;

	return row == NULL || shard_is_later_commit(HeapTupleHeaderGetRawXmin(row->t_data));
}

static bool
leads_to_later_row(IndexOnlyScanState *scan, TupleTableSlot *slot)
{
	ItemPointerData place = scan->ioss_ScanDesc->xs_heaptid;
	IndexFetchTableData *fetch = table_index_fetch_begin(scan->ss.ss_currentRelation);
	bool		is_later = !table_index_fetch_tuple(fetch, &place, scan->ss.ps.state->es_snapshot, slot, &(bool) {false}, NULL) ||
		may_be_later(slot);

	ExecClearTuple(slot);
	table_index_fetch_end(fetch);
	return is_later;
}

static TupleTableSlot *
next_earlier_row(PlanState *node)
{
	ScanState  *scan = (ScanState *) node;
	NodeWrapper *wrapper = shard_wrapper_of(node, next_earlier_row);
	TupleTableSlot *row = wrapper->inner(node);

	if (TupIsNull(row))
		return row;
	if (IsA(scan, IndexOnlyScanState) ? leads_to_later_row((IndexOnlyScanState *) scan, wrapper->argument) : may_be_later(scan->ss_ScanTupleSlot))
		fail_for(RelationGetRelid(scan->ss_currentRelation));
	return row;
}

/* Does the scan look for one value of a unique index?  If it finds a row, it has missed none. */
static bool
seeks_one_row(ScanState *scan)
{
	IndexScanState *own = (IndexScanState *) scan;
	Bitmapset  *columns = NULL;

	if (!IsA(scan, IndexScanState) || !own->iss_RelationDesc->rd_index->indisunique || !own->iss_RelationDesc->rd_index->indimmediate)
		return false;
	for (int i = 0; i < own->iss_NumScanKeys; i++)
	{
		ScanKey		key = &own->iss_ScanKeys[i];

		if (key->sk_strategy == BTEqualStrategyNumber && (key->sk_flags & (SK_ROW_HEADER | SK_SEARCHARRAY | SK_SEARCHNULL)) == 0)
			columns = bms_add_member(columns, key->sk_attno);
	}
	return bms_num_members(columns) == IndexRelationGetNumberOfKeyAttributes(own->iss_RelationDesc);
}

/* The scan's slot has a row from when it is found until the scan ends or begins again. */
static TupleTableSlot *
next_sought_row(PlanState *node)
{
	ScanState  *scan = (ScanState *) node;
	bool		has_found = !TupIsNull(scan->ss_ScanTupleSlot);
	TupleTableSlot *row = shard_wrapper_of(node, next_sought_row)->inner(node);

	if (TupIsNull(row) ? !has_found : may_be_later(scan->ss_ScanTupleSlot))
		fail_for(RelationGetRelid(scan->ss_currentRelation));
	return row;
}

static Bitmapset *
columns_of_index(Relation index)
{
	Bitmapset  *columns = NULL;

	for (int i = 0; i < index->rd_index->indnatts; i++)
	{
		if (index->rd_index->indkey.values[i] != 0)
			columns = bms_add_member(columns, index->rd_index->indkey.values[i] - FirstLowInvalidHeapAttributeNumber);
	}
	pull_varattnos((Node *) list_make2(RelationGetIndexExpressions(index), RelationGetIndexPredicate(index)), 1, &columns);
	return columns;
}

/* Could a later commit have taken a row out of this scan, or have moved it to the part that nobody reads? */
static bool
may_miss_rows(ScanState *scan)
{
	Scan	   *plan = (Scan *) scan->ps.plan;
	Oid			table = RelationGetRelid(scan->ss_currentRelation);
	Bitmapset  *columns = NULL;

	if (IsA(scan, IndexScanState))
		columns = columns_of_index(((IndexScanState *) scan)->iss_RelationDesc);
	else if (IsA(scan, IndexOnlyScanState))
		columns = columns_of_index(((IndexOnlyScanState *) scan)->ioss_RelationDesc);
	else if (IsA(scan, BitmapHeapScanState))
		pull_varattnos((Node *) ((BitmapHeapScan *) plan)->bitmapqualorig, plan->scanrelid, &columns);
	else if (!IsA(scan, SeqScanState))
		return true;
	pull_varattnos((Node *) plan->plan.qual, plan->scanrelid, &columns);
	for (int column = -1; (column = bms_next_member(columns, column)) >= 0;)
	{
		/* Any update changes the whole row and its system columns. */
		if (column + FirstLowInvalidHeapAttributeNumber <= 0 || has_later(table, column))
			return true;
	}
	return has_later(table, ANY_REMOVAL);
}

static bool
watch_node(PlanState *node, void *context)
{
	if (IsA(node, ModifyTableState) && ((ModifyTable *) node->plan)->onConflictAction != ONCONFLICT_NONE)
	{
		/* ON CONFLICT finds its rows without a scan. */
		foreach_oid(table, find_all_inheritors(RelationGetRelid(((ModifyTableState *) node)->rootResultRelInfo->ri_RelationDesc), NoLock, NULL))
			check_no_later_commits(table);
	}
	else if (scans_table(node) && is_changed(RelationGetRelid(((ScanState *) node)->ss_currentRelation)))
	{
		bool		may_miss = may_miss_rows((ScanState *) node);

		/* Parallel workers wouldn't look at their rows. */
		if (node->state->es_plannedstmt->parallelModeNeeded || (may_miss && !seeks_one_row((ScanState *) node)))
			fail_for(RelationGetRelid(((ScanState *) node)->ss_currentRelation));
		shard_wrap_node(node, may_miss ? next_sought_row : next_earlier_row, IsA(node, IndexOnlyScanState) ?
						table_slot_create(((ScanState *) node)->ss_currentRelation, &node->state->es_tupleTable) : NULL);
	}
	return planstate_tree_walker(node, watch_node, context);
}

/* The query has started.  Makes it fail instead of showing a commit that came after the transaction's first query. */
void
shard_exclude_later_commits(QueryDesc *query, int eflags)
{
	MemoryContext old;

	if (likely(first_query_at == 0) || (eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0)
		return;
	old = MemoryContextSwitchTo(query->estate->es_query_cxt);
	(void) watch_node(query->planstate, NULL);
	MemoryContextSwitchTo(old);
}
