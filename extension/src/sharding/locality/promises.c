/*-------------------------------------------------------------------------
 *
 * promises.c
 *	  Refuse declared code that asks for another key.
 *
 * A declared function or trigger reads only this shard's rows.  Its owner has
 * promised that it needs no others.  If one of its scans compares the key with a
 * value that isn't its own key, the promise is broken: on another shard the scan
 * would find nothing.  So we step in between such a scan and its caller.  Where we
 * don't know the own key, as in a statement trigger, any key of this shard passes.
 *
 * The values are computed after the scan's first call: one that never runs asks
 * for nothing.  If they come from an outer row, then also whenever the scan ends.
 * That row's own key names none: it is here, and a hash join wouldn't show it.
 *
 * The promise doesn't cover an undeclared function that such code calls: see
 * helpers.c.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "executor/executor.h"
#include "lib/ilist.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/clauses.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "utils/array.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/guards/guards.h"
#include "sharding/planner/planner.h"

/* What a condition says about the keys of its rows */
typedef enum Keys
{
	KEYS_ANY,
	KEYS_OWN,
	KEYS_OTHER,					/* it names at least one other */
} Keys;

/* A condition, without the parts that name no key.  AND and OR have parts, a comparison has a value. */
typedef struct Condition
{
	List	   *parts;
	bool		is_or;
	ExprState  *value;
	bool		is_array;
	Oid			type;
} Condition;

/* In the memory of its query */
typedef struct Watch
{
	dlist_node	link;
	PlanState  *scan;
	ExecProcNodeMtd next_row;
	Condition  *condition;
	int64		own_hash;
	bool		has_begun;
	MemoryContextCallback at_end;
} Watch;

/* The one that was used last comes first. */
static dlist_head watches = DLIST_STATIC_INIT(watches);

/* Of the key that the innermost declared function or trigger runs for */
static int64 own_hash = ANY_KEY_HERE;

Datum
shard_call_for_key(FunctionCallInfo fcinfo, int64 hash)
{
	int64		outer = own_hash;
	volatile Datum result = (Datum) 0;

	own_hash = hash;
	PG_TRY();
	{
		result = FunctionCallInvoke(fcinfo);
	}
	PG_FINALLY();
	{
		own_hash = outer;
	}
	PG_END_TRY();
	return result;
}

/* The number of the table's column that this expression of a scan is, or 0 */
AttrNumber
shard_scanned_column(ScanState *scan, Node *expression)
{
	Var		   *var = (Var *) shard_without_casts(expression);

	if (IsA(var, Var) && var->varno == INDEX_VAR)
		var = (Var *) get_tle_by_resno(castNode(IndexOnlyScan, scan->ps.plan)->indextlist, var->varattno)->expr;
	return IsA(var, Var) ? Max(var->varattno, 0) : 0;
}

static bool
is_key(ScanState *scan, Node *expression)
{
	AttrNumber	column = shard_scanned_column(scan, expression);

	return column != 0 && column == shard_rows_of(RelationGetRelid(scan->ss_currentRelation)).key;
}

/* "joined": the parameters that hold the key of an outer row */
static bool
is_joined(Node *value, Bitmapset *joined)
{
	Param	   *param = (Param *) shard_without_casts(value);

	return IsA(param, Param) && param->paramkind == PARAM_EXEC && bms_is_member(param->paramid, joined);
}

static Condition *
read_comparison(ScanState *scan, Oid operator, Oid collation, List *sides, bool is_array, Bitmapset *joined)
{
	for (int side = 0; list_length(sides) == 2 && side < (is_array ? 1 : 2); side++)
	{
		Node	   *value = list_nth(sides, 1 - side);
		Condition  *condition;
		Oid			types[2];

		if (!is_key(scan, list_nth(sides, side)) || !shard_is_key_equality(operator, collation) || is_joined(value, joined) ||
			contain_var_clause(value) || contain_subplans(value) || contain_volatile_functions(value))
			continue;
		op_input_types(operator, &types[0], &types[1]);
		condition = palloc0_object(Condition);
		condition->value = ExecInitExprWithParams((Expr *) value, scan->ps.state->es_param_list_info);
		condition->is_array = is_array;
		condition->type = types[1 - side];
		return condition;
	}
	return NULL;
}

/* NULL: it names no key.  A list means AND. */
static Condition *
read_condition(ScanState *scan, Node *node, Bitmapset *joined)
{
	OpExpr	   *one = (OpExpr *) node;
	ScalarArrayOpExpr *any = (ScalarArrayOpExpr *) node;
	Condition  *condition;
	bool		names_key = false;

	check_stack_depth();
	if (node == NULL)
		return NULL;
	if (IsA(node, OpExpr))
		return read_comparison(scan, one->opno, one->inputcollid, one->args, false, joined);
	if (IsA(node, ScalarArrayOpExpr) && any->useOr)
		return read_comparison(scan, any->opno, any->inputcollid, any->args, true, joined);
	if (!IsA(node, List) && !is_andclause(node) && !is_orclause(node))
		return NULL;
	condition = palloc0_object(Condition);
	condition->is_or = is_orclause(node);
	foreach_ptr(Node, part, IsA(node, List) ? (List *) node : ((BoolExpr *) node)->args)
	{
		condition->parts = lappend(condition->parts, read_condition(scan, part, joined));
		names_key |= llast(condition->parts) != NULL;
	}
	return names_key ? condition : NULL;
}

static bool
is_own_key(Watch *watch, Datum key, Oid type)
{
	return watch->own_hash == ANY_KEY_HERE ? shard_key_is_here(key, type) : shard_hash_of_key(key, type) == watch->own_hash;
}

static bool
is_own_value(Condition *comparison, Watch *watch)
{
	bool		is_null;
	Datum		value = ExecEvalExpr(comparison->value, watch->scan->ps_ExprContext, &is_null);
	ArrayIterator values;

	if (is_null || !comparison->is_array)
		return is_null || is_own_key(watch, value, comparison->type);
	values = array_create_iterator(DatumGetArrayTypeP(value), 0, NULL);
	while (array_iterate(values, &value, &is_null))
	{
		if (!is_null && !is_own_key(watch, value, comparison->type))
			return false;
	}
	return true;
}

static Keys
keys_of(Condition *condition, Watch *watch)
{
	Keys		decisive;
	Keys		neutral;
	Keys		result;

	if (condition == NULL)
		return KEYS_ANY;
	if (condition->value != NULL)
		return is_own_value(condition, watch) ? KEYS_OWN : KEYS_OTHER;
	decisive = condition->is_or ? KEYS_OTHER : KEYS_OWN;
	result = neutral = condition->is_or ? KEYS_OWN : KEYS_ANY;
	foreach_ptr(Condition, part, condition->parts)
	{
		Keys		keys = keys_of(part, watch);

		if (keys == decisive)
			return keys;
		if (keys != neutral)
			result = keys;
	}
	return result;
}

static void
check_keys(Watch *watch)
{
	MemoryContext old = MemoryContextSwitchTo(watch->scan->ps_ExprContext->ecxt_per_tuple_memory);
	Keys		keys = keys_of(watch->condition, watch);

	MemoryContextSwitchTo(old);
	if (keys == KEYS_OTHER)
		ereport(ERROR,
				(errcode(ERRCODE_QUORATE_ONLY_A_PART),
				 errmsg("a declared function or trigger asks \"%s\" for rows of another key than its own",
						RelationGetRelationName(((ScanState *) watch->scan)->ss_currentRelation)),
				 errdetail("It sees only one shard, and those rows may be on another."),
				 errhint("Use the other key in a statement of its own. A function that only reads can ask all shards after quorate.unshard_function()."),
				 shard_note_refusal()));
}

static Watch *
watch_of(PlanState *scan)
{
	dlist_iter	each;

	dlist_foreach(each, &watches)
	{
		Watch	   *watch = dlist_container(Watch, link, each.cur);

		if (watch->scan == scan)
		{
			dlist_move_head(&watches, each.cur);
			return watch;
		}
	}
	elog(ERROR, "a scan has lost its watch");
}

static TupleTableSlot *
next_watched_row(PlanState *scan)
{
	Watch	   *watch = watch_of(scan);
	TupleTableSlot *row = watch->next_row(scan);

	if (!watch->has_begun || TupIsNull(row))
		check_keys(watch);
	watch->has_begun = true;
	if (bms_is_empty(scan->plan->extParam))
		ExecSetExecProcNode(scan, watch->next_row);
	return row;
}

static void
end_watch(void *watch)
{
	dlist_delete(&((Watch *) watch)->link);
}

/* NIL also for a plan that is no scan of a table */
List *
shard_scan_conditions(Plan *plan)
{
	switch (nodeTag(plan))
	{
		case T_SeqScan:
		case T_SampleScan:
			return plan->qual;
		case T_IndexScan:
			return list_concat_copy(((IndexScan *) plan)->indexqualorig, plan->qual);
		case T_IndexOnlyScan:
			return list_concat_copy(((IndexOnlyScan *) plan)->recheckqual, plan->qual);
		case T_BitmapHeapScan:
			return list_concat_copy(((BitmapHeapScan *) plan)->bitmapqualorig, plan->qual);
		default:
			return NIL;
	}
}

/* In a finished plan only varnosyn still says which table a value is from. */
static bool
is_outer_key(EState *estate, Node *value)
{
	Var		   *var = (Var *) value;
	RangeTblEntry *entry;

	if (!IsA(value, Var) || var->varnosyn == 0 || var->varnosyn > estate->es_range_table_size)
		return false;
	entry = exec_rt_fetch(var->varnosyn, estate);
	return entry->rtekind == RTE_RELATION && shard_rows_of(entry->relid).kind == ROWS_SHARDED &&
		shard_rows_of(entry->relid).key == var->varattnosyn;
}

/* Adds the parameters in which this node passes a row's key to those below it. */
static void
note_joins(PlanState *node, Bitmapset **joined)
{
	foreach_node(NestLoopParam, param, IsA(node->plan, NestLoop) ? ((NestLoop *) node->plan)->nestParams : NIL)
	{
		if (is_outer_key(node->state, (Node *) param->paramval))
			*joined = bms_add_member(*joined, param->paramno);
	}
	foreach_node(SubPlanState, inner, node->subPlan)
	{
		for (int i = 0; i < list_length(inner->subplan->args); i++)
		{
			if (is_outer_key(node->state, list_nth(inner->subplan->args, i)))
				*joined = bms_add_member(*joined, list_nth_int(inner->subplan->parParam, i));
		}
	}
}

static bool
watch_scans(PlanState *node, Bitmapset **joined)
{
	List	   *conditions = shard_scan_conditions(node->plan);
	ScanState  *scan = (ScanState *) node;
	Condition  *condition = NULL;

	/* Several nodes may have the same subplan. */
	if (conditions != NIL && node->ExecProcNodeReal != next_watched_row &&
		shard_rows_of(RelationGetRelid(scan->ss_currentRelation)).kind == ROWS_SHARDED)
		condition = read_condition(scan, (Node *) conditions, *joined);
	if (condition != NULL)
	{
		Watch	   *watch = palloc_object(Watch);

		*watch = (Watch) {.scan = node, .next_row = node->ExecProcNodeReal, .condition = condition,
		.own_hash = own_hash, .at_end = {end_watch, watch}};
		dlist_push_head(&watches, &watch->link);
		MemoryContextRegisterResetCallback(CurrentMemoryContext, &watch->at_end);
		ExecSetExecProcNode(node, next_watched_row);
	}
	note_joins(node, joined);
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
	if (shard_is_in_helper())
		shard_watch_helper(query, own_hash);
	(void) watch_scans(query->planstate, &joined);
	MemoryContextSwitchTo(old);
}
