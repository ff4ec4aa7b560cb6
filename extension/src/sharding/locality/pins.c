/*-------------------------------------------------------------------------
 *
 * pins.c
 *	  Find the pins of a whole query, when it is planned.
 *
 * Each level of the query pins its tables one after the other, by the cheapest method
 * that conditions.c has for any of them.  A new row is pinned by the value of its key,
 * or of the column by which it follows its parent.  If all pins lead to this shard, the
 * ordinary plan gives one server's result.
 *
 * The conditions pin only the old version of a written row.  So if the query finds other
 * rows by the new one, the key that it assigns is one more pin.  A gateway can't run every
 * such upsert, MERGE or INSERT.  Those may run here, and then fail if a row does leave.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/transam.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "utils/lsyscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/locality/locality.h"
#include "sharding/planner/planner.h"

static bool pin_queries(Node *node, Scope *outer);

/*
 * The rows that a query reads
 */

static void
add_conditions(Scope *scope, Node *test, Bitmapset *removes)
{
	foreach_ptr(Node, each, shard_conjuncts(test))
	{
		Condition  *condition = palloc_object(Condition);

		*condition = (Condition) {each, removes};
		scope->conditions = lappend(scope->conditions, condition);
	}
}

/* Returns the tables of this part of FROM.  An outer join keeps the rows of one side, whatever its condition says. */
static Bitmapset *
collect_joins(Scope *scope, Node *node)
{
	JoinExpr   *join = (JoinExpr *) node;
	Bitmapset  *all = NULL;
	Bitmapset  *left;
	Bitmapset  *right;

	check_stack_depth();
	if (IsA(node, RangeTblRef))
		return bms_make_singleton(((RangeTblRef *) node)->rtindex);
	if (IsA(node, FromExpr))
	{
		foreach_ptr(Node, member, ((FromExpr *) node)->fromlist)
			all = bms_union(all, collect_joins(scope, member));
		add_conditions(scope, ((FromExpr *) node)->quals, all);
		return all;
	}
	left = collect_joins(scope, join->larg);
	right = collect_joins(scope, join->rarg);
	all = bms_union(left, right);
	add_conditions(scope, join->quals,
				   join->jointype == JOIN_INNER ? all : join->jointype == JOIN_LEFT ? right : join->jointype == JOIN_RIGHT ? left : NULL);
	return all;
}

static void
collect_conditions(Scope *scope)
{
	Query	   *query = scope->query;
	Bitmapset  *source = query->jointree != NULL ? collect_joins(scope, (Node *) query->jointree) : NULL;
	Bitmapset  *merged = query->commandType == CMD_MERGE ? bms_add_member(bms_copy(source), query->mergeTargetRelation) : NULL;

	scope->read = bms_union(source, merged);
	/* MERGE also acts on the rows that have no partner. */
	foreach_node(MergeAction, action, query->mergeActionList)
	{
		if (action->matchKind == MERGE_WHEN_NOT_MATCHED_BY_SOURCE)
			merged = bms_del_member(merged, query->mergeTargetRelation);
		else if (action->matchKind == MERGE_WHEN_NOT_MATCHED_BY_TARGET)
			merged = bms_del_members(merged, source);
	}
	add_conditions(scope, query->mergeJoinCondition, merged);
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		foreach_ptr(Node, policy, entry->securityQuals)
			add_conditions(scope, policy, bms_make_singleton(foreach_current_index(entry) + 1));
	}
}

static bool
is_sharded(RangeTblEntry *entry)
{
	return entry->rtekind == RTE_RELATION && shard_rows_of(entry->relid).kind == ROWS_SHARDED;
}

static List *
tests_of(Scope *scope, int relation)
{
	List	   *tests = NIL;

	foreach_ptr(Condition, condition, scope->conditions)
	{
		if (bms_is_member(relation, condition->removes))
			tests = lappend(tests, condition->test);
	}
	return tests;
}

/* Returns the number of one more table that this method confines, or 0. */
static int
next_confined(Scope *scope, Method method)
{
	foreach_node(RangeTblEntry, entry, scope->query->rtable)
	{
		int			relation = foreach_current_index(entry) + 1;

		if (is_sharded(entry) && !bms_is_member(relation, scope->pinned) &&
			shard_confines(scope, relation, tests_of(scope, relation), method, &scope->found->values))
			return relation;
	}
	return 0;
}

/* Fills in the scope's conditions and its pinned tables, without its subqueries.  Returns those of them that are only limited. */
Bitmapset *
shard_pin_tables(Scope *scope)
{
	Bitmapset  *limited = NULL;
	Method		method = BY_KEY;

	collect_conditions(scope);
	while (method <= BY_PROMISE)
	{
		int			relation = next_confined(scope, method);

		CHECK_FOR_INTERRUPTS();
		if (relation != 0)
			scope->pinned = bms_add_member(scope->pinned, relation);
		if (relation != 0 && method == BY_PROMISE)
			limited = bms_add_member(limited, relation);
		method = relation != 0 ? BY_KEY : method + 1;
	}
	return limited;
}

static void
note_read(Scope *scope, int relation, Reach reach)
{
	QueryPins  *found = scope->found;
	Oid			table = rt_fetch(relation, scope->query->rtable)->relid;

	found->pins.reads = Max(found->pins.reads, reach);
	if (reach == REACH_ANY)
		found->tables = lcons_oid(table, list_delete_oid(found->tables, table));
	foreach_ptr(Node, test, reach != REACH_PINNED ? tests_of(scope, relation) : NIL)
		shard_note_named_keys(scope, relation, test);
}

/*
 * The rows that a query writes
 */

/* Returns the column that places the written rows, or 0. */
static AttrNumber
placing_column(Query *query, Id *id)
{
	Oid			table = rt_fetch(query->resultRelation, query->rtable)->relid;
	Rows		rows = shard_rows_of(table);
	AttrNumber	column = rows.key != InvalidAttrNumber ? rows.key : rows.follows;

	return shard_places_rows(table, column, id) ? column : 0;
}

/* The rewriter has put the defaults into the target list.  A column that is still missing is null. */
static bool
pin_new_rows(Scope *scope, List **values)
{
	Query	   *query = scope->query;
	Rows		rows = shard_rows_of(rt_fetch(query->resultRelation, query->rtable)->relid);
	TargetEntry *target = get_tle_by_resno(query->targetList, rows.key != InvalidAttrNumber ? rows.key : rows.follows);
	List	   *of_transition = NIL;
	Id			id = {0};

	if (target == NULL)
		return shard_pin_new_value(scope, (Node *) makeNullConst(INT4OID, -1, InvalidOid), id, values);
	if (placing_column(query, &id) == 0)
		return false;
	if (shard_pin_new_value(scope, (Node *) target->expr, id, values))
		return true;
	if (!shard_is_pinned_column(scope, (Node *) target->expr, id, &of_transition))
		return false;
	foreach_node(List, each, of_transition)
	{
		Pin			pin = shard_read_pin(each);

		/* The copy of a row that has moved needs no call, because the table's guard ships it, too. */
		if (!OidIsValid(id.table) && query->returningList == NIL && query->onConflict == NULL)
			pin.form = FORM_COPIED;
		shard_add_pin(values, pin);
	}
	return true;
}

/* Returns false if these assignments give a row a place that no pin shows. */
static bool
pin_assignments(Scope *scope, List *targets)
{
	Id			id;
	TargetEntry *target = get_tle_by_resno(targets, placing_column(scope->query, &id));

	return target == NULL || shard_pin_new_value(scope, (Node *) target->expr, id, &scope->found->values) ||
		shard_is_pinned_column(scope, (Node *) target->expr, id, &scope->found->values);
}

/* Something finds other rows by these columns of the written rows.  NULL means by any. */
static void
pin_written_rows(Scope *scope, Bitmapset *columns)
{
	Query	   *query = scope->query;
	QueryPins  *found = scope->found;
	List	   *on_conflict = query->onConflict != NULL ? query->onConflict->onConflictSet : NIL;
	Id			id;
	AttrNumber	column = placing_column(query, &id);

	found->joins_written_rows = true;
	if (query->commandType == CMD_UPDATE && !pin_assignments(scope, query->targetList))
		shard_add_pin(&found->values, (Pin) {.id = id,.new_row_of = rt_fetch(query->resultRelation, query->rtable)->relid});
	if (query->commandType == CMD_INSERT && !pin_new_rows(scope, &found->values))
		found->needs_rows_to_stay = true;
	foreach_node(TargetEntry, target, get_tle_by_resno(on_conflict, column) != NULL ? on_conflict : NIL)
		found->needs_rows_to_stay |= columns == NULL || bms_is_member(target->resno, columns);
	foreach_node(MergeAction, action, query->mergeActionList)
		found->needs_rows_to_stay |= action->commandType == CMD_INSERT || !pin_assignments(scope, action->targetList);
}

/* Returns the columns by which RETURNING or a view's CHECK OPTION find other rows.  For policies, see shipping/watch.c. */
static Bitmapset *
joined_columns(Scope *scope)
{
	Query	   *query = scope->query;
	QueryPins	unused = {0};
	Scope		trial = {query, NULL, &unused,.pinned = bms_add_member(bms_copy(scope->pinned), query->resultRelation)};

	(void) pin_queries((Node *) query->returningList, &trial);
	foreach_node(WithCheckOption, check, query->withCheckOptions)
	{
		if (check->kind == WCO_VIEW_CHECK)
			(void) pin_queries(check->qual, &trial);
	}
	return trial.joined_columns;
}

/*
 * Queries
 */

static void
pin_query(Scope *scope)
{
	Query	   *query = scope->query;
	QueryPins  *found = scope->found;
	Bitmapset  *limited = shard_pin_tables(scope);
	int			excluded = query->onConflict != NULL ? query->onConflict->exclRelIndex : 0;
	bool		inserts_unpinned = false;
	Bitmapset  *joined;

	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		int			relation = foreach_current_index(entry) + 1;

		if (!is_sharded(entry))
			continue;
		found->tables = list_append_unique_oid(found->tables, entry->relid);
		if (query->commandType == CMD_INSERT && relation == query->resultRelation)
			inserts_unpinned = !pin_new_rows(scope, &found->values);
		/* No pin shows where the rows belong that MERGE inserts. */
		else if (bms_is_member(relation, scope->read))
			note_read(scope, relation, !bms_is_member(relation, scope->pinned) ? REACH_ANY :
					  bms_is_member(relation, limited) || query->commandType == CMD_MERGE ? REACH_LIMITED : REACH_PINNED);
	}
	found->pins.inserts_unpinned |= inserts_unpinned;
	/* The row that a policy or RETURNING looks at is as pinned as the new rows are. */
	if (query->commandType == CMD_INSERT)
		scope->pinned = bms_add_member(bms_add_member(scope->pinned, query->resultRelation), excluded);
	if (query->hasSubLinks && query->resultRelation > 0 && (joined = joined_columns(scope)) != NULL)
		pin_written_rows(scope, joined);
	(void) query_tree_walker(query, pin_queries, scope, 0);
	if (inserts_unpinned && (scope->joined_columns != NULL || (excluded != 0 && query->hasSubLinks)))
		found->pins.reads = Max(found->pins.reads, REACH_LIMITED);
}

static bool
pin_queries(Node *node, Scope *outer)
{
	SubLink    *link = (SubLink *) node;
	Scope		scope = {(Query *) node, outer->query != NULL ? outer : NULL, outer->found};

	if (node == NULL)
		return false;
	check_stack_depth();
	if (IsA(link, SubLink) && (link->subLinkType == EXPR_SUBLINK || link->subLinkType == ARRAY_SUBLINK || link->subLinkType == MULTIEXPR_SUBLINK))
	{
		scope.query = (Query *) link->subselect;
		scope.is_per_row = true;
	}
	if (!IsA(scope.query, Query))
		return expression_tree_walker(node, pin_queries, outer);
	pin_query(&scope);
	return false;
}

static bool
is_applications(Oid function, void *context)
{
	return function >= FirstNormalObjectId && func_volatile(function) != PROVOLATILE_IMMUTABLE;
}

/* A gateway refuses declared functions and some uses of system columns in a statement over several shards. */
static bool
may_need_one_shard(Node *node, void *context)
{
	return (IsA(node, Var) && ((Var *) node)->varattno < 0) || check_functions_in_node(node, is_applications, context);
}

/* The query has been rewritten, so it has the tables of views and policies.  It isn't changed. */
QueryPins
shard_find_pins(Query *query)
{
	QueryPins	found = {0};

	(void) pin_queries((Node *) query, &(Scope) {.found = &found});
	for (int i = 0; i < list_length(found.joined_writes); i++)
		pin_written_rows(&(Scope) {list_nth(found.joined_writes, i), NULL, &found,.is_assumed = true}, NULL);
	found.pins.has_sharded_tables = found.tables != NIL;
	found.pins.computes_keys = found.pins.computes_keys && !contains_node(query, may_need_one_shard, NULL);
	foreach_node(List, pin, found.values)
	{
		Node	   *value = linitial(pin);

		if (value != NULL && !IsA(value, Param) && !IsA(value, Const) && !IsA(value, List))
			linitial(pin) = expression_planner((Expr *) value);
	}
	return found;
}
