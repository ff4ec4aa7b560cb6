/*-------------------------------------------------------------------------
 *
 * partial.c
 *	  Partial aggregation: the shards compute partial results, and the rest combines them.
 *
 * The piece groups by all that the query groups by.  The rest groups again, also
 * by grouping sets, and adds up what the shards have found.  An aggregate with
 * DISTINCT stays in the rest, and the piece groups by its arguments, too.
 *
 * If one aggregate has no rule here, the piece delivers rows.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/transam.h"
#include "catalog/pg_aggregate.h"
#include "catalog/pg_type.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "optimizer/tlist.h"
#include "parser/parse_clause.h"
#include "rewrite/rewriteManip.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"

typedef struct Partial
{
	Level	   *level;
	Place		place;
	Piece	   *piece;
	int			relation;		/* of its staged rows */
	List	   *groupings;		/* all clauses that the piece would group by */
	bool		groups_by_values;	/* of the aggregates with DISTINCT */
} Partial;

/* The function that adds what this one averages, or InvalidOid */
static Oid
sum_for_average(Oid function)
{
	switch (function)
	{
		case F_AVG_INT2:
			return F_SUM_INT2;
		case F_AVG_INT4:
			return F_SUM_INT4;
		case F_AVG_INT8:
			return F_SUM_INT8;
		case F_AVG_NUMERIC:
			return F_SUM_NUMERIC;
		case F_AVG_FLOAT4:
		case F_AVG_FLOAT8:
			return F_SUM_FLOAT8;
		case F_AVG_INTERVAL:
			return F_SUM_INTERVAL;
		default:
			return InvalidOid;
	}
}

static bool
counts(Oid function)
{
	return function == F_COUNT_ || function == F_COUNT_ANY;
}

static bool
adds(Oid function)
{
	return counts(function) || function == F_SUM_INT2 || function == F_SUM_INT4 || function == F_SUM_INT8 ||
		function == F_SUM_NUMERIC || function == F_SUM_INTERVAL;
}

/* Like min() or bool_and(): it takes its own results as values. */
static bool
takes_own_results(Oid function)
{
	HeapTuple	row = SearchSysCache1(AGGFNOID, ObjectIdGetDatum(function));
	Form_pg_aggregate aggregate;
	bool		takes;

	if (row == NULL)
		elog(ERROR, "cache lookup failed for aggregate %u", function);
	aggregate = (Form_pg_aggregate) GETSTRUCT(row);
	takes = function < FirstNormalObjectId && aggregate->aggcombinefn == aggregate->aggtransfn &&
		!OidIsValid(aggregate->aggfinalfn);
	ReleaseSysCache(row);
	return takes;
}

static bool
has_rule(Aggref *aggregate)
{
	Oid			function = aggregate->aggfnoid;

	return aggregate->aggkind == AGGKIND_NORMAL && aggregate->aggorder == NIL &&
		shard_can_travel(aggregate->aggtype) &&
		(adds(function) || OidIsValid(sum_for_average(function)) || takes_own_results(function));
}

/* Its result is the same for any order of the rows.  Floats are rounded on the way. */
bool
shard_ignores_order(Aggref *aggregate)
{
	return has_rule(aggregate) && aggregate->aggfnoid != F_ANY_VALUE &&
		aggregate->aggtype != FLOAT4OID && aggregate->aggtype != FLOAT8OID;
}

static bool
needs_values(Partial *partial, Aggref *aggregate)
{
	return aggregate->aggdistinct != NIL && partial->groups_by_values;
}

/* Different shards may have the same values, unless those are keys. */
static bool
find_shared_values(Node *node, Partial *partial)
{
	Aggref	   *aggregate = (Aggref *) node;

	if (node == NULL || IsA(node, Query))
		return false;
	if (!IsA(node, Aggref) || aggregate->agglevelsup > 0)
		return expression_tree_walker(node, find_shared_values, partial);
	return aggregate->aggdistinct != NIL &&
		!(has_rule(aggregate) &&
		  shard_groups_by_key(partial->level, partial->place.keys, aggregate->aggdistinct, aggregate->args));
}

static bool
can_group_by(Partial *partial, SortGroupClause *clause, Node *expression)
{
	partial->groupings = lappend(partial->groupings, clause);
	return shard_can_travel(exprType(expression)) && !expression_returns_set(expression) &&
		shard_can_compute(partial->level, expression);
}

static bool
find_obstacle(Node *node, Partial *partial)
{
	Aggref	   *aggregate = (Aggref *) node;

	if (node == NULL)
		return false;
	if (IsA(node, Query))
		return contain_aggs_of_level(node, 1);
	if (!IsA(node, Aggref) || aggregate->agglevelsup > 0)
		return expression_tree_walker(node, find_obstacle, partial);
	if (!needs_values(partial, aggregate))
		return !has_rule(aggregate) || !shard_can_compute(partial->level, node);
	foreach_node(SortGroupClause, clause, aggregate->aggdistinct)
	{
		if (!can_group_by(partial, clause, get_sortgroupclause_expr(clause, aggregate->args)))
			return true;
	}
	return aggregate->aggfilter != NULL || list_length(aggregate->aggdistinct) != list_length(aggregate->args);
}

static Expr *
grouped_column(Partial *partial, SortGroupClause *clause, Expr *expression)
{
	Query	   *query = partial->piece->query;
	Var		   *column = shard_piece_column(partial->piece, partial->relation, expression);
	TargetEntry *target = list_nth(query->targetList, column->varattno - 1);

	clause = copyObject(clause);
	clause->tleSortGroupRef = assignSortGroupRef(target, query->targetList);
	query->groupClause = list_append_unique(query->groupClause, clause);
	return (Expr *) column;
}

static Expr *
call(Oid function, List *arguments)
{
	return (Expr *) makeFuncExpr(function, get_func_rettype(function), arguments,
								 InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);
}

/* Another function of the same arguments */
static Aggref *
with_function(Aggref *aggregate, Oid function)
{
	aggregate = copyObject(aggregate);
	aggregate->aggfnoid = function;
	aggregate->aggtype = get_func_rettype(function);
	return aggregate;
}

/* The piece computes the aggregate.  Gives the same function of what the shards have found. */
static Aggref *
of_results(Partial *partial, Aggref *aggregate)
{
	Var		   *column = shard_piece_column(partial->piece, partial->relation, (Expr *) aggregate);

	partial->piece->query->hasAggs = true;
	aggregate = copyObject(aggregate);
	aggregate->args = list_make1(makeTargetEntry((Expr *) column, 1, NULL, false));
	aggregate->aggargtypes = list_make1_oid(column->vartype);
	aggregate->aggdistinct = NIL;
	aggregate->aggfilter = NULL;
	aggregate->aggstar = false;
	return aggregate;
}

/* Of counts or sums.  Integers are added as numeric. */
static Expr *
total_of(Partial *partial, Aggref *aggregate)
{
	Aggref	   *results = of_results(partial, aggregate);

	if (aggregate->aggtype == INT8OID)
		return (Expr *) with_function(results, F_SUM_INT8);
	return (Expr *) (aggregate->aggtype == NUMERICOID ? with_function(results, F_SUM_NUMERIC) : results);
}

/* As PostgreSQL's own final functions do it.  Without rows the sum is null. */
static Expr *
average_of(Partial *partial, Aggref *average)
{
	Aggref	   *sum = with_function(average, sum_for_average(average->aggfnoid));
	Expr	   *count = total_of(partial, with_function(average, F_COUNT_ANY));

	if (average->aggfnoid == F_AVG_FLOAT4)
	{
		TargetEntry *argument = linitial(sum->args);

		argument->expr = call(F_FLOAT8_FLOAT4, list_make1(argument->expr));
		sum->aggargtypes = list_make1_oid(FLOAT8OID);
	}
	if (average->aggtype == NUMERICOID)
		return call(F_NUMERIC_DIV, list_make2(total_of(partial, sum), count));
	return call(average->aggtype == INTERVALOID ? F_INTERVAL_DIV : F_FLOAT8DIV,
				list_make2(total_of(partial, sum), call(F_FLOAT8_NUMERIC, list_make1(count))));
}

static Expr *
end_of(Partial *partial, Aggref *aggregate)
{
	CoalesceExpr *or_zero;
	Expr	   *total;

	if (OidIsValid(sum_for_average(aggregate->aggfnoid)))
		return average_of(partial, aggregate);
	if (!adds(aggregate->aggfnoid))
		return (Expr *) of_results(partial, aggregate);
	total = total_of(partial, aggregate);
	if (aggregate->aggtype == INT8OID)
		total = call(F_INT8_NUMERIC, list_make1(total));
	if (!counts(aggregate->aggfnoid))
		return total;
	or_zero = makeNode(CoalesceExpr);
	or_zero->coalescetype = INT8OID;
	or_zero->args = list_make2(total, shard_make_bigint(0));
	or_zero->location = -1;
	return (Expr *) or_zero;
}

static Node *
replace_aggregates(Node *node, Partial *partial)
{
	Aggref	   *aggregate = (Aggref *) node;

	if (node == NULL || IsA(node, Query))
		return node;
	if (!IsA(node, Aggref) || aggregate->agglevelsup > 0)
		return expression_tree_mutator(node, replace_aggregates, partial);
	if (!needs_values(partial, aggregate))
		return (Node *) end_of(partial, aggregate);
	aggregate = copyObject(aggregate);
	foreach_node(SortGroupClause, clause, aggregate->aggdistinct)
	{
		TargetEntry *argument = get_sortgroupclause_tle(clause, aggregate->args);

		argument->expr = grouped_column(partial, clause, argument->expr);
	}
	return (Node *) aggregate;
}

/* So far, the piece delivers only what it groups by.  As in the planner, a constant matches nothing. */
static Node *
replace_grouped(Node *node, Partial *partial)
{
	if (node == NULL || IsA(node, Query) || IsA(node, Aggref) || IsA(node, Const))
		return node;
	if (tlist_member((Expr *) node, partial->piece->query->targetList) != NULL)
		return (Node *) shard_piece_column(partial->piece, partial->relation, (Expr *) node);
	return expression_tree_mutator(node, replace_grouped, partial);
}

/*
 * Without an entry for the groups, a query repeats their expressions wherever it
 * uses them.  Its subqueries may use only plain columns, which the caller replaces.
 */
static void
use_grouped_columns(Partial *partial, List *columns)
{
	Query	   *query = partial->level->query;

	query->targetList = (List *) replace_grouped((Node *) query->targetList, partial);
	query->havingQual = replace_grouped(query->havingQual, partial);
	foreach_node(SortGroupClause, clause, query->groupClause)
		get_sortgroupclause_tle(clause, query->targetList)->expr = list_nth(columns, foreach_current_index(clause));
}

/* Grouping sets may sort by some columns and hash others.  One GROUP BY can't. */
static bool
can_be_grouped(List *clauses)
{
	bool		sorts = true;
	bool		hashes = true;

	foreach_node(SortGroupClause, clause, clauses)
	{
		sorts &= OidIsValid(clause->sortop);
		hashes &= clause->hashable;
	}
	return sorts || hashes;
}

/*
 * The piece has all of the query's FROM and WHERE.  False: nothing was changed.
 * Columns that depend on a grouped primary key are left to the caller: a piece
 * may deliver them without grouping by them, as the query itself does.
 */
bool
shard_split_aggregates(Level *level, Place place, Piece *piece, int relation)
{
	Query	   *query = level->query;
	Partial		partial = {level, place, piece, relation, NIL};
	Node	   *results = (Node *) list_make2(query->targetList, query->havingQual);
	List	   *grouped = HAS_GROUP_ENTRIES ? NIL : get_sortgrouplist_exprs(query->groupClause, query->targetList);
	ListCell   *clause;
	ListCell   *expression;

	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		if (is_group_entry(entry))
			grouped = group_expressions(entry);
	}
	if (list_length(grouped) != list_length(query->groupClause))
		return false;
	forboth(clause, query->groupClause, expression, grouped)
	{
		if (!can_group_by(&partial, lfirst(clause), lfirst(expression)))
			return false;
	}
	/* If the piece has finer groups than the query, one key may be in several. */
	partial.groups_by_values = query->groupingSets != NIL || find_shared_values(results, &partial);
	if (find_obstacle(results, &partial) || !can_be_grouped(partial.groupings))
		return false;

	forboth(clause, query->groupClause, expression, grouped)
		lfirst(expression) = grouped_column(&partial, lfirst(clause), lfirst(expression));
	if (!HAS_GROUP_ENTRIES)
		use_grouped_columns(&partial, grouped);
	query->targetList = (List *) replace_aggregates((Node *) query->targetList, &partial);
	query->havingQual = replace_aggregates(query->havingQual, &partial);
	return true;
}
