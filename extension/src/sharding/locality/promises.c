/*-------------------------------------------------------------------------
 *
 * promises.c
 *	  Check declared code that runs here without a proof.
 *
 * A declared function or trigger may read only this shard's rows, because its owner has
 * promised that it needs no others.  decision.c sends its query elsewhere if the pins
 * contradict that.  But some values are known only while the query runs, and in some
 * places no other shard can be asked.  Refusing all such queries would break correct
 * programs, so they run here, and their scans are checked:
 *
 *	- A scan must not compare the key with a value of another shard.  The values are
 *	  computed after its first call, so one that never runs asks for nothing.  If they
 *	  come from an outer row, then also whenever the scan ends.
 *	- Nobody has promised anything for a helper, which is an undeclared function that such
 *	  code calls.  If its scan looks up an id, that may belong to another key.  So the scan
 *	  must find a row, and only rows of the caller's key.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/clauses.h"
#include "optimizer/optimizer.h"
#include "utils/array.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/locality/locality.h"
#include "sharding/planner/planner.h"
#include "sharding/state/state.h"

/* What a filter says about the keys of its rows */
typedef enum Keys
{
	KEYS_ANY,
	KEYS_HERE,
	KEYS_OTHER,					/* it names at least one of another shard */
} Keys;

/* A scan's conditions on some columns.  AND and OR have parts, of which those on other columns are NULL.  A comparison has a value. */
typedef struct Filter
{
	List	   *parts;
	bool		is_or;
	ExprState  *value;
	bool		is_array;
	Oid			type;
	bool		is_complete;	/* only rows with the given values pass */
} Filter;

/* In the memory of its query */
typedef struct Watch
{
	ScanState  *scan;
	Filter	   *keys;
	Filter	   *ids;			/* NULL unless it is a helper's look-up */
	int64		own_hash;
	AttrNumber	key;			/* in the scan's slot, if that has it */
	bool		must_find;
	bool		has_begun;
} Watch;

pg_noreturn static void
refuse_helper(Oid table, const char *detail)
{
	shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
				 errmsg("an undeclared function would see only one shard's rows of \"%s\"", get_rel_name(table)),
				 errdetail_internal("%s", detail),
				 errhint("Pass the key to the function, and compare the table's key with it. Or call the function in a statement of its own."));
}

/* Raises a refusal of decision.c. */
void
shard_refuse_promise(Reason reason, Oid table)
{
	if (reason == REASON_NAMES_NO_KEY)
		refuse_helper(table, "Declared code has called it, and its statement names no key or id of that table.");
	shard_refuse(ERRCODE_QUORATE_ONLY_A_PART,
				 errmsg("a declared function or trigger asks \"%s\" for rows of another key than its own", get_rel_name(table)),
				 errdetail("It sees only one shard, and those rows may be on another."),
				 errhint("Use the other key in a statement of its own. A function that only reads can ask all shards after quorate.unshard_function()."));
}

/*
 * The conditions of a scan
 */

/* "joined": the parameters of nested loops, if those don't count as values. */
static Filter *
read_comparison(ScanState *scan, Node *node, Bitmapset *columns, Bitmapset *joined)
{
	OpExpr	   *one = (OpExpr *) node;
	ScalarArrayOpExpr *any = (ScalarArrayOpExpr *) node;
	bool		is_array = IsA(node, ScalarArrayOpExpr);

	if (is_array ? !any->useOr || !shard_is_key_equality(any->opno, any->inputcollid) : !shard_is_key_equality(one->opno, one->inputcollid))
		return NULL;
	for (int side = 0; side < (is_array ? 1 : 2); side++)
	{
		Node	   *value = list_nth(is_array ? any->args : one->args, 1 - side);
		Param	   *param = (Param *) shard_without_casts(value);
		Filter	   *filter;
		Oid			types[2];

		if (!bms_is_member(shard_scanned_column(scan, list_nth(is_array ? any->args : one->args, side)), columns) ||
			(IsA(param, Param) && param->paramkind == PARAM_EXEC && bms_is_member(param->paramid, joined)) ||
			contain_var_clause(value) || contain_subplans(value) || contain_volatile_functions(value))
			continue;
		op_input_types(is_array ? any->opno : one->opno, &types[0], &types[1]);
		filter = palloc_object(Filter);
		*filter = (Filter) {.value = ExecInitExprWithParams((Expr *) value, scan->ps.state->es_param_list_info),
		.is_array = is_array,.type = types[1 - side],.is_complete = true};
		return filter;
	}
	return NULL;
}

static bool
is_false_premise(ScanState *scan, Node *test)
{
	bool		is_null;

	return shard_is_harmless_value(test) &&
		(!DatumGetBool(ExecEvalExprSwitchContext(ExecInitExprWithParams((Expr *) test, scan->ps.state->es_param_list_info),
												 scan->ps.ps_ExprContext, &is_null)) || is_null);
}

/* Returns NULL if it compares none of the columns.  A list means AND. */
static Filter *
read_filter(ScanState *scan, Node *node, Bitmapset *columns, Bitmapset *joined)
{
	Filter	   *filter;
	bool		compares = false;

	check_stack_depth();
	if (IsA(node, OpExpr) || IsA(node, ScalarArrayOpExpr))
		return read_comparison(scan, node, columns, joined);
	if (!IsA(node, List) && !is_andclause(node) && !is_orclause(node))
		return NULL;
	filter = palloc0_object(Filter);
	filter->is_or = filter->is_complete = is_orclause(node);
	foreach_ptr(Node, each, IsA(node, List) ? (List *) node : ((BoolExpr *) node)->args)
	{
		Filter	   *part = read_filter(scan, each, columns, joined);

		/* Only a generic plan still has the first part of "$1 IS NULL OR key = $1". */
		if (!contain_var_clause(each) && (!filter->is_or || is_false_premise(scan, each)))
			continue;
		filter->parts = lappend(filter->parts, part);
		compares |= part != NULL;
		if ((part != NULL && part->is_complete) != filter->is_or)
			filter->is_complete = !filter->is_or;
	}
	return compares ? filter : NULL;
}

/*
 * Keys
 */

static bool
is_here(Filter *comparison, ExprContext *context)
{
	bool		is_null;
	Datum		value = ExecEvalExpr(comparison->value, context, &is_null);
	ArrayIterator values;

	if (is_null || !comparison->is_array)
		return is_null || shard_key_is_here(value, comparison->type);
	values = array_create_iterator(DatumGetArrayTypeP(value), 0, NULL);
	while (array_iterate(values, &value, &is_null))
	{
		if (!is_null && !shard_key_is_here(value, comparison->type))
			return false;
	}
	return true;
}

static Keys
keys_of(Filter *filter, ExprContext *context)
{
	Keys		decisive;
	Keys		neutral;
	Keys		result;

	if (filter == NULL)
		return KEYS_ANY;
	if (filter->value != NULL)
		return is_here(filter, context) ? KEYS_HERE : KEYS_OTHER;
	decisive = filter->is_or ? KEYS_OTHER : KEYS_HERE;
	result = neutral = filter->is_or ? KEYS_HERE : KEYS_ANY;
	foreach_ptr(Filter, part, filter->parts)
	{
		Keys		keys = keys_of(part, context);

		if (keys == decisive)
			return keys;
		if (keys != neutral)
			result = keys;
	}
	return result;
}

/* Does it let only keys pass that are known to be here before the query runs? */
static bool
has_own_keys(Filter *filter, ExprContext *context)
{
	if (filter == NULL)
		return false;
	if (filter->value != NULL)
		return shard_is_harmless_value((Node *) filter->value->expr) && is_here(filter, context);
	foreach_ptr(Filter, part, filter->parts)
	{
		if (has_own_keys(part, context) != filter->is_or)
			return !filter->is_or;
	}
	return filter->is_or;
}

static bool
is_complete(Filter *filter)
{
	return filter != NULL && filter->is_complete;
}

/* "joined": the parameters of nested loops. */
PlanLimit
shard_limit_of_scan(ScanState *scan, Bitmapset *joined)
{
	Oid			table = RelationGetRelid(scan->ss_currentRelation);
	Node	   *conditions = (Node *) shard_scan_conditions(scan->ps.plan);
	Bitmapset  *key = shard_rows_of(table).key != InvalidAttrNumber ? bms_make_singleton(shard_rows_of(table).key) : NULL;
	Filter	   *keys;

	if (conditions == NULL)
		return LIMIT_NONE;
	keys = read_filter(scan, conditions, key, joined);
	if (is_complete(keys))
		return has_own_keys(keys, scan->ps.ps_ExprContext) ? LIMIT_OWN_KEYS : LIMIT_CHECKED;
	if (is_complete(read_filter(scan, conditions, key, NULL)))
		return LIMIT_OUTER_KEYS;
	return is_complete(read_filter(scan, conditions, shard_identifying_columns(table), joined)) ? LIMIT_CHECKED : LIMIT_NONE;
}

/*
 * Look-ups
 */

/* No shard has a row for a null. */
static bool
seeks_nothing(Filter *filter, ExprContext *context)
{
	bool		is_null;

	if (filter == NULL || !filter->is_complete)
		return false;
	if (filter->value != NULL)
	{
		(void) ExecEvalExpr(filter->value, context, &is_null);
		return is_null;
	}
	foreach_ptr(Filter, part, filter->parts)
	{
		if (seeks_nothing(part, context) != filter->is_or)
			return !filter->is_or;
	}
	return filter->is_or;
}

static AttrNumber
key_in_slot(ScanState *scan)
{
	AttrNumber	key = shard_rows_of(RelationGetRelid(scan->ss_currentRelation)).key;

	if (!IsA(scan->ps.plan, IndexOnlyScan) || key == InvalidAttrNumber)
		return key;
	foreach_node(TargetEntry, column, ((IndexOnlyScan *) scan->ps.plan)->indextlist)
	{
		if (!column->resjunk && shard_scanned_column(scan, (Node *) column->expr) == key)
			return column->resno;
	}
	return InvalidAttrNumber;
}

static bool
has_other_key(Watch *watch)
{
	TupleTableSlot *row = watch->scan->ss_ScanTupleSlot;
	bool		is_null;
	Datum		key;

	if (watch->key == InvalidAttrNumber || watch->own_hash == ANY_KEY_HERE)
		return false;
	key = slot_getattr(row, watch->key, &is_null);
	return !is_null && shard_hash_of_key(key, TupleDescAttr(row->tts_tupleDescriptor, watch->key - 1)->atttypid) != watch->own_hash;
}

/*
 * Watching
 */

static TupleTableSlot *
check_row(PlanState *scan)
{
	NodeWrapper *wrapper = shard_wrapper_of(scan, check_row);
	TupleTableSlot *row = wrapper->inner(scan);
	Watch	   *watch = wrapper->argument;
	ExprContext *context = watch->scan->ps.ps_ExprContext;
	Oid			table = RelationGetRelid(watch->scan->ss_currentRelation);
	MemoryContext old = MemoryContextSwitchTo(context->ecxt_per_tuple_memory);

	if ((!watch->has_begun || TupIsNull(row)) && keys_of(watch->keys, context) == KEYS_OTHER)
		shard_refuse_promise(REASON_NAMES_OTHER_KEY, table);
	if (watch->must_find && !watch->has_begun && TupIsNull(row) && !seeks_nothing(watch->ids, context))
		refuse_helper(table, "Declared code has called it. This shard has no row with the id that it looks up, but another shard may have one.");
	if (watch->ids != NULL && !TupIsNull(row) && has_other_key(watch))
		refuse_helper(table, "Declared code has called it, and it has found a row of another key than its caller's.");
	MemoryContextSwitchTo(old);
	watch->has_begun = true;
	if (watch->ids == NULL && bms_is_empty(scan->plan->extParam))
		ExecSetExecProcNode(scan, wrapper->inner);
	return row;
}

static void
watch_scan(ScanState *scan, Node *conditions, Bitmapset *joined)
{
	Oid			table = RelationGetRelid(scan->ss_currentRelation);
	AttrNumber	key = shard_rows_of(table).key;
	Watch		watch = {scan,.own_hash = shard_hash_of_own_key()};

	if (key != InvalidAttrNumber)
		watch.keys = read_filter(scan, conditions, bms_make_singleton(key), NULL);
	/* An id that a nested loop passes is that of a row on this shard. */
	if (shard_is_in_helper() && !is_complete(watch.keys))
		watch.ids = read_filter(scan, conditions, shard_identifying_columns(table), joined);
	if (is_complete(watch.ids))
	{
		watch.key = key_in_slot(scan);
		watch.must_find = bms_is_empty(scan->ps.plan->extParam);
	}
	else
		watch.ids = NULL;
	if (watch.keys != NULL || watch.ids != NULL)
		shard_wrap_node(&scan->ps, check_row, memcpy(palloc_object(Watch), &watch, sizeof(watch)));
}

static bool
watch_scans(PlanState *node, Bitmapset **joined)
{
	List	   *conditions = shard_scan_conditions(node->plan);

	if (conditions != NIL && shard_rows_of(RelationGetRelid(((ScanState *) node)->ss_currentRelation)).kind == ROWS_SHARDED)
		watch_scan((ScanState *) node, (Node *) conditions, *joined);
	foreach_node(NestLoopParam, param, IsA(node->plan, NestLoop) ? ((NestLoop *) node->plan)->nestParams : NIL)
		*joined = bms_add_member(*joined, param->paramno);
	return planstate_tree_walker(node, watch_scans, joined);
}

/* After ExecutorStart() */
void
shard_watch_keys(QueryDesc *query, int eflags)
{
	MemoryContext old;
	Bitmapset  *joined = NULL;

	if ((eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0 || shard_is_proven_local(query) || !shard_reads_by_promise(query, eflags))
		return;
	old = MemoryContextSwitchTo(query->estate->es_query_cxt);
	(void) watch_scans(query->planstate, &joined);
	MemoryContextSwitchTo(old);
}
