/*-------------------------------------------------------------------------
 *
 * scans.c
 *	  Find out whether a statement meets rows of the parts that it awaits.
 *
 * awaited.c says why.  Nothing here runs unless a part is prepared on this shard
 * when the snapshot is taken.  PostgreSQL decides whether a row is visible under its
 * buffer's lock, where nobody can wait.  So we look at the rows' headers before it does:
 *
 *	index scans		The hooks of patch 0099 look at each row that the scan finds.
 *	other scans		Before the plan runs, we look through the table for rows of
 *					those parts that pass the scan's simple conditions.
 *
 * Runs in a gateway's backends on a shard's leader.  Locks: a share lock on one
 * buffer at a time, which is released before any wait.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/amapi.h"
#include "access/heapam.h"
#include "access/relscan.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_am.h"
#include "catalog/pg_proc.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "parser/parsetree.h"
#include "storage/bufmgr.h"
#include "storage/lock.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"
#include "sharding/transaction/stamps.h"
#include "sharding/transaction/transaction.h"

/* Up to this size, looking through a table costs less than asking who has locked it. */
#define TINY_PAGES		8

/* Above this size, waiting for an ordinary commit costs less than looking through the table. */
#define SMALL_PAGES		128
#define ORDINARY_MS		250

/* A long scan checks so often whether it can stop looking. */
#define ROWS_PER_CHECK	256

/* Only a transaction that awaits a part pays for the hooks. */
ENDS_WITH_TRANSACTION(amgettuple_hook);
ENDS_WITH_TRANSACTION(amgetbitmap_hook);

/* Definitions have their own guards, and no other shard has a part in temporary tables or in ours. */
static bool
has_users_rows(Relation table)
{
	return table->rd_tableam == GetHeapamTableAmRoutine() && shard_rows_of(RelationGetRelid(table)).kind != ROWS_LOCAL;
}

/* The awaited part that has inserted or deleted this version of a row.  Its buffer is locked. */
static Part *
writer_of(HeapTupleHeader header, Awaited *awaited, Snapshot snapshot)
{
	Part	   *part = part_of(awaited, snapshot, HeapTupleHeaderGetXmin(header));

	if (part == NULL && (header->t_infomask & HEAP_XMAX_INVALID) == 0 && !HEAP_XMAX_IS_LOCKED_ONLY(header->t_infomask))
		part = part_of(awaited, snapshot, HeapTupleHeaderGetUpdateXid(header));
	return part;
}

/* ------------------------------------------------------------------------
 * Index scans
 * ------------------------------------------------------------------------
 */

/* Of the versions that one entry of an index leads to */
static Part *
writer_at(Relation table, ItemPointerData place, Awaited *awaited, Snapshot snapshot)
{
	Buffer		buffer = ReadBuffer(table, ItemPointerGetBlockNumber(&place));
	Part	   *part = NULL;
	HeapTupleData row;

	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	for (bool is_first = true;
		 part == NULL && heap_hot_search_buffer(&place, table, buffer, SnapshotAny, &row, NULL, is_first);
		 is_first = false)
		part = writer_of(row.t_data, awaited, snapshot);
	UnlockReleaseBuffer(buffer);
	return part;
}

static bool
get_watched_tuple(IndexScanDesc scan, ScanDirection direction)
{
	static uint32 count = 0;
	Snapshot	snapshot = scan->xs_snapshot;
	Awaited    *awaited;
	Part	   *part;

	if (!scan->indexRelation->rd_indam->amgettuple(scan, direction))
		return false;
	if (awaited_by(snapshot) == NULL || !has_users_rows(scan->heapRelation))
		return true;
	awaited = ++count % ROWS_PER_CHECK == 0 ? add_committed_parts(snapshot) : awaited_by(snapshot);
	if (awaited != NULL && (part = writer_at(scan->heapRelation, scan->xs_heaptid, awaited, snapshot)) != NULL)
		await_part(snapshot, part, RelationGetRelid(scan->heapRelation));
	return true;
}

/* A bitmap can't be read twice, so we fill it ourselves.  Only for B-trees. */
static int64
get_watched_bitmap(IndexScanDesc scan, TIDBitmap *bitmap)
{
	Relation	given = scan->heapRelation;
	int64		count = 0;

	if (awaited_by(scan->xs_snapshot) == NULL || scan->indexRelation->rd_rel->relam != BTREE_AM_OID)
		return scan->indexRelation->rd_indam->amgetbitmap(scan, bitmap);
	scan->heapRelation = table_open(scan->indexRelation->rd_index->indrelid, NoLock);
	for (; get_watched_tuple(scan, ForwardScanDirection); count++)
	{
		CHECK_FOR_INTERRUPTS();
		tbm_add_tuples(bitmap, &scan->xs_heaptid, 1, scan->xs_recheck);
	}
	table_close(scan->heapRelation, NoLock);
	scan->heapRelation = given;
	return count;
}

static void
watch_indexes(void)
{
	amgettuple_hook = get_watched_tuple;
	amgetbitmap_hook = get_watched_bitmap;
}

/* Does a part of this plan's bitmap come from an index that isn't a B-tree? */
static bool
has_other_bitmap(PlanState *plan, void *unused)
{
	if (IsA(plan, BitmapIndexScanState))
		return ((BitmapIndexScanState *) plan)->biss_RelationDesc->rd_rel->relam != BTREE_AM_OID;
	return planstate_tree_walker(plan, has_other_bitmap, NULL);
}

/* ------------------------------------------------------------------------
 * Other scans
 * ------------------------------------------------------------------------
 */

static bool
may_fail_or_vary(Oid function, void *context)
{
	return !get_func_leakproof(function) || func_volatile(function) != PROVOLATILE_IMMUTABLE;
}

/* A simple condition can be evaluated for any row at any time, and has no effect. */
static bool
is_not_simple(Node *node, void *context)
{
	if (node == NULL)
		return false;
	switch (nodeTag(node))
	{
		case T_Var:
			return ((Var *) node)->varattno <= 0 || IS_SPECIAL_VARNO(((Var *) node)->varno);
		case T_Param:
			return ((Param *) node)->paramkind != PARAM_EXTERN;
		case T_Const:
		case T_List:
		case T_RelabelType:
		case T_BoolExpr:
		case T_NullTest:
		case T_BooleanTest:
		case T_OpExpr:
		case T_FuncExpr:
		case T_ScalarArrayOpExpr:
			return check_functions_in_node(node, may_fail_or_vary, NULL) || expression_tree_walker(node, is_not_simple, NULL);
		default:
			return true;
	}
}

/* NULL: every row may pass. */
static ExprState *
simple_conditions_of(Plan *plan, ParamListInfo params)
{
	List	   *all = plan->qual;
	List	   *simple = NIL;

	if (IsA(plan, IndexScan))
		all = list_concat_copy(all, ((IndexScan *) plan)->indexqualorig);
	else if (IsA(plan, BitmapHeapScan))
		all = list_concat_copy(all, ((BitmapHeapScan *) plan)->bitmapqualorig);
	foreach_ptr(Node, condition, all)
	{
		if (!is_not_simple(condition, NULL))
			simple = lappend(simple, condition);
	}
	return simple == NIL ? NULL : ExecInitExprWithParams(make_ands_explicit(simple), params);
}

/* "plan" is NULL if the whole table is read.  Values in the TOAST table may be gone if the writer was rolled back. */
static bool
may_pass(HeapTuple row, Relation table, PlanState *plan, ExprState **conditions)
{
	ExprContext *context;
	bool		is_null;
	bool		passes;

	if (plan == NULL || HeapTupleHasExternal(row))
		return true;
	if (*conditions == NULL && (*conditions = simple_conditions_of(plan->plan, plan->state->es_param_list_info)) == NULL)
		return true;
	context = CreateStandaloneExprContext();
	context->ecxt_param_list_info = plan->state->es_param_list_info;
	context->ecxt_scantuple = MakeSingleTupleTableSlot(RelationGetDescr(table), &TTSOpsHeapTuple);
	ExecStoreHeapTuple(row, context->ecxt_scantuple, false);
	passes = DatumGetBool(ExecEvalExprSwitchContext(*conditions, context, &is_null)) && !is_null;
	ExecDropSingleTupleTableSlot(context->ecxt_scantuple);
	FreeExprContext(context, true);
	return passes;
}

/* Copies of the rows that awaited parts have written */
static List *
awaited_rows_in(Buffer buffer, Awaited *awaited, Snapshot snapshot, List **writers)
{
	Page		page = BufferGetPage(buffer);
	List	   *rows = NIL;

	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	for (OffsetNumber i = FirstOffsetNumber; !PageIsAllVisible(page) && i <= PageGetMaxOffsetNumber(page); i++)
	{
		ItemId		item = PageGetItemId(page, i);
		HeapTupleData row = {.t_len = ItemIdGetLength(item)};
		Part	   *part;

		if (!ItemIdIsNormal(item))
			continue;
		row.t_data = (HeapTupleHeader) PageGetItem(page, item);
		if ((part = writer_of(row.t_data, awaited, snapshot)) == NULL)
			continue;
		rows = lappend(rows, heap_copytuple(&row));
		*writers = lappend(*writers, part);
	}
	UnlockReleaseBuffer(buffer);
	return rows;
}

/* False: no awaited part that is still prepared has written the table.  "wait_ms": see wait_until_age(). */
static bool
has_prepared_writer(Relation table, Awaited *awaited, int wait_ms)
{
	VirtualTransactionId *holders;
	LOCKTAG		tag;
	int			count;
	bool		found = false;

	SET_LOCKTAG_RELATION(tag, MyDatabaseId, RelationGetRelid(table));
	holders = GetLockConflicts(&tag, ShareLock, &count);
	for (Part *part = awaited->parts; part < awaited->parts + awaited->count; part++)
	{
		for (int i = 0; part->state == PART_PREPARED && i < count; i++)
		{
			if (VirtualTransactionIdIsValid(part->locker) && !VirtualTransactionIdEquals(part->locker, holders[i]))
				continue;
			wait_until_age(part, wait_ms);
			found = true;
			break;
		}
	}
	pfree(holders);
	return found;
}

static void
look_through(Relation table, Snapshot snapshot, PlanState *plan)
{
	BlockNumber pages = RelationGetNumberOfBlocks(table);
	BufferAccessStrategy strategy;
	ExprState  *conditions = NULL;
	Awaited    *awaited = awaited_by(snapshot);

	if (pages > TINY_PAGES)
	{
		bool		is_written = has_prepared_writer(table, awaited, pages > SMALL_PAGES ? ORDINARY_MS : 0);

		/* A part may have given up its locks because it has committed. */
		awaited = add_committed_parts(snapshot);
		if (awaited == NULL || !is_written || (pages > SMALL_PAGES && !has_prepared_writer(table, awaited, 0)))
		{
			/* No lock tells any longer which tables an excluded part has written. */
			if (!lacks_committed_part(add_committed_parts(snapshot)))
				return;
		}
	}
	strategy = pages > SMALL_PAGES ? GetAccessStrategy(BAS_BULKREAD) : NULL;
	for (BlockNumber block = 0; awaited != NULL && block < pages; block++)
	{
		List	   *writers = NIL;
		List	   *rows = awaited_rows_in(ReadBufferExtended(table, MAIN_FORKNUM, block, RBM_NORMAL, strategy), awaited, snapshot, &writers);

		CHECK_FOR_INTERRUPTS();
		foreach_ptr(HeapTupleData, row, rows)
		{
			if (may_pass(row, table, plan, &conditions))
				await_part(snapshot, list_nth(writers, foreach_current_index(row)), RelationGetRelid(table));
		}
		list_free_deep(rows);
		list_free(writers);
		awaited = block % SMALL_PAGES == SMALL_PAGES - 1 ? add_committed_parts(snapshot) : awaited_by(snapshot);
	}
	if (strategy != NULL)
		FreeAccessStrategy(strategy);
}

/* ------------------------------------------------------------------------
 * Plans
 * ------------------------------------------------------------------------
 */

static bool
is_seen_by_hooks(PlanState *scan)
{
	return IsA(scan, IndexScanState) || IsA(scan, IndexOnlyScanState) ||
		(IsA(scan, BitmapHeapScanState) && !has_other_bitmap(outerPlanState(scan), NULL));
}

/* Does the node read a table, which is then its "ss_currentRelation"? */
bool
scans_table(PlanState *plan)
{
	return IsA(plan, SeqScanState) || IsA(plan, SampleScanState) || IsA(plan, TidScanState) || IsA(plan, TidRangeScanState) ||
		IsA(plan, IndexScanState) || IsA(plan, IndexOnlyScanState) || IsA(plan, BitmapHeapScanState);
}

/* Parallel workers get a copy of the snapshot, so it must be complete before they start. */
static bool
watch_scans(PlanState *plan, Snapshot snapshot)
{
	bool		is_parallel = plan->state->es_plannedstmt->parallelModeNeeded;

	if (awaited_by(snapshot) == NULL)
		return true;
	if (scans_table(plan))
	{
		Relation	table = ((ScanState *) plan)->ss_currentRelation;

		if (has_users_rows(table) && (is_parallel || !is_seen_by_hooks(plan)))
			look_through(table, snapshot, plan);
	}
	return planstate_tree_walker(plan, watch_scans, snapshot);
}

static Patience
patience_of(PlannedStmt *plan)
{
	Patience	patience = plan->commandType != CMD_SELECT || plan->hasModifyingCTE || plan->rowMarks != NIL ?
		PATIENCE_WRITER : PATIENCE_READER;

	foreach_node(PlanRowMark, mark, plan->rowMarks)
	{
		if (mark->waitPolicy != LockWaitBlock)
			patience = mark->waitPolicy == LockWaitSkip ? PATIENCE_SKIP_LOCKED : PATIENCE_NOWAIT;
	}
	return patience;
}

/* The query has started.  Makes its scans wait for the prepared parts that its snapshot must see. */
void
shard_await_parts_in_scans(QueryDesc *query, int eflags)
{
	PlannedStmt *plan = query->plannedstmt;
	Snapshot	snapshot;
	Awaited    *awaited;
	MemoryContext old;

	if (likely(!shard_known))
		return;
	snapshot = query->estate->es_snapshot;
	awaited = begin_reading(snapshot, patience_of(plan));
	if (likely(awaited == NULL) || (eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0)
		return;
	foreach_node(PlanRowMark, mark, plan->rowMarks)
	{
		if (mark->waitPolicy == LockWaitSkip)
			allow_skipping(rt_fetch(mark->rti, plan->rtable)->relid);
	}
	old = MemoryContextSwitchTo(query->estate->es_query_cxt);
	watch_indexes();
	(void) watch_scans(query->planstate, snapshot);
	/* We wouldn't learn what a function reads in a worker. */
	for (int i = 0; plan->parallelModeNeeded && plan->invalItems != NIL && i < awaited->count; i++)
		await_part(snapshot, &awaited->parts[i], InvalidOid);
	MemoryContextSwitchTo(old);
}

/* For code that reads the whole table without a plan.  The table must be locked. */
void
shard_await_rows_of(Snapshot snapshot, Oid relation)
{
	Relation	table;

	if (begin_reading(snapshot, PATIENCE_READER) == NULL)
		return;
	table = table_open(relation, NoLock);
	if (has_users_rows(table))
		look_through(table, snapshot, NULL);
	table_close(table, NoLock);
}

/* For code that scans an index without a plan, on behalf of a write */
void
shard_await_rows_by(Snapshot snapshot, Relation index)
{
	Assert(index->rd_indam->amgettuple != NULL);
	if (begin_reading(snapshot, PATIENCE_WRITER) != NULL)
		watch_indexes();
}
