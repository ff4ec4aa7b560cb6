/*-------------------------------------------------------------------------
 *
 * versions.c
 *	  Refuse the uses of xmin and of snapshots that mix the counters of shards.
 *
 * The xmin of a row is an id of the shard that has the row.  That is enough for
 * a version, which is only tested for equality.  But it says nothing about the
 * order of rows on different shards, nor about a snapshot, which is home's.  A
 * program that polls all shards for "xmin >= $1" would miss rows, so it gets an
 * error.  The rows of one shard have an order, and a statement that uses it gets
 * that shard's own snapshot.  Any other bound is checked when the statement runs
 * (numbers/bounds.c).  A statement over several shards may order the rows of each key,
 * and may have a bound that all values of xmin are above or below.
 * The age of an xmin is counted by its shard, too.  Over several shards it only
 * tells whether the present transaction has written the row.
 *
 * Runs in client backends of a shard, before the planner.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/sysattr.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "replication/slot.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/planner/planner.h"
#include "sharding/session/session.h"

typedef struct Check
{
	List	   *queries;		/* that of the node, and then those around it */
	bool		has_several_shards;
	bool	   *uses_order;
} Check;

/* Which values count as xmin */
typedef enum Reach
{
	WITHOUT_ARITHMETIC,			/* except that of id_operand() */
	WITH_ARITHMETIC,
	WITH_AGES,					/* and with arithmetic */
} Reach;

typedef struct Search
{
	List	   *queries;		/* as above */
	Reach		reach;
} Search;

static bool has_version(Node *node, Search *search);

static bool
gives_version(Query *query, AttrNumber column, List *outer, Reach reach)
{
	TargetEntry *target = get_tle_by_resno(query->commandType == CMD_SELECT ? query->targetList : query->returningList, column);

	/* The arms of a set operation are all of its range table. */
	foreach_node(RangeTblEntry, arm, query->setOperations != NULL ? query->rtable : NIL)
	{
		if (arm->rtekind == RTE_SUBQUERY && gives_version(arm->subquery, column, lcons(query, list_copy(outer)), reach))
			return true;
	}
	return target != NULL && has_version((Node *) target->expr, &(Search) {lcons(query, list_copy(outer)), reach});
}

static bool
column_is_version(Var *var, List *queries, Reach reach)
{
	RangeTblEntry *entry;

	if (var->varlevelsup >= list_length(queries))
		return false;
	queries = list_copy_tail(queries, var->varlevelsup);
	entry = rt_fetch(var->varno, linitial_node(Query, queries)->rtable);
	if (entry->rtekind == RTE_RELATION)
		return var->varattno == MinTransactionIdAttributeNumber && shard_may_have_rows_away(entry->relid);
	if (var->varattno <= 0)
		return false;
	if (entry->rtekind == RTE_SUBQUERY)
		return gives_version(entry->subquery, var->varattno, queries, reach);
	if (is_group_entry(entry))
		return has_version(list_nth(group_expressions(entry), var->varattno - 1), &(Search) {queries, reach});
	if (entry->rtekind != RTE_CTE || entry->self_reference || entry->ctelevelsup >= list_length(queries))
		return false;
	queries = list_copy_tail(queries, entry->ctelevelsup);
	foreach_node(CommonTableExpr, each, linitial_node(Query, queries)->cteList)
	{
		if (strcmp(each->ctename, entry->ctename) == 0)
			return gives_version((Query *) each->ctequery, var->varattno, queries, reach);
	}
	return false;
}

static bool
is_extreme(Node *node)
{
	char	   *name = IsA(node, Aggref) ? get_func_name(((Aggref *) node)->aggfnoid) :
		IsA(node, WindowFunc) ? get_func_name(((WindowFunc *) node)->winfnoid) : "";

	return strcmp(name, "min") == 0 || strcmp(name, "max") == 0;
}

static bool
is_age(Node *node)
{
	return IsA(node, FuncExpr) && ((FuncExpr *) node)->funcid == F_AGE_XID;
}

static bool
get_integer(Node *node, int64 *number)
{
	Const	   *value = (Const *) strip_implicit_coercions(node);

	if (!IsA(value, Const) || value->constisnull || (value->consttype != INT4OID && value->consttype != INT8OID))
		return false;
	*number = value->consttype == INT4OID ? DatumGetInt32(value->constvalue) : DatumGetInt64(value->constvalue);
	return true;
}

/*
 * If the node is arithmetic that leaves an id an id, this gives its operand, and otherwise NULL.  Such
 * arithmetic cuts off the epoch, or adds or subtracts a constant that is too small to be an id itself.
 */
static Node *
id_operand(Node *node)
{
	OpExpr	   *operation = (OpExpr *) node;
	int64		number;
	char	   *name;

	if (!IsA(node, OpExpr) || list_length(operation->args) != 2 || !get_integer(lsecond(operation->args), &number))
		return NULL;
	name = get_opname(operation->opno);
	if ((strcmp(name, "%") == 0 && number == (int64) PG_UINT32_MAX + 1) || (strcmp(name, "&") == 0 && number == PG_UINT32_MAX) ||
		((strcmp(name, "+") == 0 || strcmp(name, "-") == 0) && number >= 0 && number < LOWEST_GIVEN_ID))
		return linitial(operation->args);
	return NULL;
}

static bool
has_version(Node *node, Search *search)
{
	check_stack_depth();
	if (node == NULL)
		return false;
	if (IsA(node, Var))
		return column_is_version((Var *) node, search->queries, search->reach);
	if (IsA(node, SubLink))
		return ((SubLink *) node)->subLinkType == EXPR_SUBLINK &&
			gives_version((Query *) ((SubLink *) node)->subselect, 1, search->queries, search->reach);
	if (id_operand(node) != NULL)
		return has_version(id_operand(node), search);
	if ((IsA(node, OpExpr) && (exprType(node) == BOOLOID || search->reach == WITHOUT_ARITHMETIC)) ||
		(IsA(node, Aggref) && !is_extreme(node)) ||
		(is_age(node) && search->reach != WITH_AGES) || (IsA(node, FuncExpr) && ((FuncExpr *) node)->funcid == F_PG_XACT_COMMIT_TIMESTAMP))
		return false;
	return expression_tree_walker(node, has_version, search);
}

/* The value is xmin of a row that may be away from home, after any casts and arithmetic.  Its age is none. */
static bool
is_version(Node *node, List *queries)
{
	return has_version(node, &(Search) {queries, WITH_ARITHMETIC});
}

static bool
is_version_or_age(Node *node, List *queries)
{
	return has_version(node, &(Search) {queries, WITH_AGES});
}

/* What such a value is compared with is an id.  After arithmetic, it may also be a distance. */
static bool
is_plain_version(Node *node, List *queries)
{
	return has_version(node, &(Search) {queries, WITHOUT_ARITHMETIC});
}

/* As in "age(xmin) <= 0" */
static bool
compares_with_zero(Node *node)
{
	foreach_ptr(Node, operand, IsA(node, OpExpr) ? ((OpExpr *) node)->args : NIL)
	{
		Const	   *value = (Const *) operand;

		if (IsA(operand, Const) && !value->constisnull && value->consttype == INT4OID && DatumGetInt32(value->constvalue) == 0)
			return true;
	}
	return false;
}

static bool
is_inequality(Oid operator)
{
	char	   *name = get_opname(operator);

	return name != NULL && (strcmp(name, "<") == 0 || strcmp(name, "<=") == 0 || strcmp(name, ">") == 0 || strcmp(name, ">=") == 0);
}

/* The arguments that the node compares with ids of another shard, or NIL */
static List *
ordered_by(Node *node, bool has_several_shards)
{
	Oid			function = IsA(node, FuncExpr) ? ((FuncExpr *) node)->funcid : InvalidOid;

	if (IsA(node, OpExpr) && is_inequality(((OpExpr *) node)->opno))
		return ((OpExpr *) node)->args;
	if (IsA(node, RowCompareExpr))
		return list_concat_copy(((RowCompareExpr *) node)->largs, ((RowCompareExpr *) node)->rargs);
	if (function == F_PG_VISIBLE_IN_SNAPSHOT || function == F_TXID_VISIBLE_IN_SNAPSHOT ||
		function == F_PG_XACT_STATUS || function == F_TXID_STATUS ||
		(has_several_shards && (function == F_PG_XACT_COMMIT_TIMESTAMP || function == F_PG_XACT_COMMIT_TIMESTAMP_ORIGIN)))
		return ((FuncExpr *) node)->args;
	if (!has_several_shards || !is_extreme(node))
		return NIL;
	return IsA(node, Aggref) ? ((Aggref *) node)->args : ((WindowFunc *) node)->args;
}

static void
refuse_order(void)
{
	shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
				 errmsg("xmin of a sharded table does not tell which of two transactions came first"),
				 errdetail("Each shard counts its own transactions."),
				 errhint("Compare xmin only for equality, and its age only with 0. To find new rows, read a change feed, or add a column with DEFAULT pg_current_xact_id()."));
}

static bool
is_snapshot_call(Node *node)
{
	while (IsA(node, CoerceViaIO))
		node = (Node *) ((CoerceViaIO *) node)->arg;
	return IsA(node, FuncExpr) &&
		(((FuncExpr *) node)->funcid == F_PG_CURRENT_SNAPSHOT || ((FuncExpr *) node)->funcid == F_TXID_CURRENT_SNAPSHOT);
}

/*
 * The order within one key
 */

/* The column of a table of this query that the value is, after casts, age() and grouping, or NULL */
static Var *
table_column(Node *node, Query *query)
{
	Var		   *var = (Var *) node;
	RangeTblEntry *entry;

	if (IsA(node, CoerceViaIO))
		return table_column((Node *) ((CoerceViaIO *) node)->arg, query);
	if (IsA(node, RelabelType))
		return table_column((Node *) ((RelabelType *) node)->arg, query);
	if (is_age(node) || (IsA(node, FuncExpr) && ((FuncExpr *) node)->funcformat == COERCE_IMPLICIT_CAST))
		return table_column(linitial(((FuncExpr *) node)->args), query);
	if (!IsA(node, Var) || var->varlevelsup != 0)
		return NULL;
	entry = rt_fetch(var->varno, query->rtable);
	if (is_group_entry(entry))
		return table_column(list_nth(group_expressions(entry), var->varattno - 1), query);
	return entry->rtekind == RTE_RELATION ? var : NULL;
}

static Var *
sharded_column(Node *node, Query *query)
{
	Var		   *var = table_column(node, query);

	return var != NULL && shard_rows_of(rt_fetch(var->varno, query->rtable)->relid).kind == ROWS_SHARDED ? var : NULL;
}

/* Whether the value is the key of the table that has this column */
static bool
is_key_beside(Node *node, Var *column, Query *query)
{
	Var		   *var = sharded_column(node, query);

	return var != NULL && column != NULL && var->varno == column->varno && var->varattno > 0 &&
		var->varattno == shard_rows_of(rt_fetch(var->varno, query->rtable)->relid).key;
}

/* Whether one of these clauses of GROUP BY or PARTITION BY is the key that belongs to this xmin */
static bool
has_key_of(List *clauses, Node *version, Query *query)
{
	foreach_node(SortGroupClause, clause, clauses)
	{
		if (is_key_beside(get_sortgroupclause_expr(clause, query->targetList), sharded_column(version, query), query))
			return true;
	}
	return false;
}

/* Refuses an ORDER BY that compares the rows of different keys by xmin.  "groups": the clauses within which it sorts. */
static void
check_sorting(List *clauses, List *targets, List *groups, List *queries)
{
	Query	   *query = linitial_node(Query, queries);
	List	   *earlier = get_sortgrouplist_exprs(groups, query->targetList);

	foreach_ptr(Node, value, get_sortgrouplist_exprs(clauses, targets))
	{
		bool		is_allowed = !is_version_or_age(value, queries);

		foreach_ptr(Node, each, is_allowed ? NIL : earlier)
			is_allowed |= is_key_beside(each, sharded_column(value, query), query);
		if (!is_allowed)
			refuse_order();
		earlier = lappend(earlier, value);
	}
}

/* Whether this part of FROM and WHERE pairs only rows with equal keys of the two columns' tables */
static bool
joins_by_key(Node *node, Var *one, Var *other, Query *query)
{
	OpExpr	   *test = (OpExpr *) node;

	if (node == NULL)
		return false;
	if (IsA(node, OpExpr))
		return list_length(test->args) == 2 && shard_is_key_equality(test->opno, test->inputcollid) &&
			((is_key_beside(linitial(test->args), one, query) && is_key_beside(lsecond(test->args), other, query)) ||
			 (is_key_beside(linitial(test->args), other, query) && is_key_beside(lsecond(test->args), one, query)));
	foreach_ptr(Node, part, IsA(node, FromExpr) ? lcons(((FromExpr *) node)->quals, list_copy(((FromExpr *) node)->fromlist)) :
				IsA(node, JoinExpr) ? list_make3(((JoinExpr *) node)->quals, ((JoinExpr *) node)->larg, ((JoinExpr *) node)->rarg) :
				is_andclause(node) ? ((BoolExpr *) node)->args : NIL)
	{
		if (joins_by_key(part, one, other, query))
			return true;
	}
	return false;
}

/* The node takes the min() or max() of each key, or compares xmin with a column of a row that has the same key. */
static bool
orders_within_key(Node *node, Query *query)
{
	Aggref	   *extreme = (Aggref *) node;

	foreach_node(WindowClause, window, IsA(node, WindowFunc) ? query->windowClause : NIL)
	{
		if (window->winref == ((WindowFunc *) node)->winref)
			return has_key_of(window->partitionClause, linitial(((WindowFunc *) node)->args), query);
	}
	if (IsA(node, Aggref))
		return extreme->agglevelsup == 0 && query->groupingSets == NIL &&
			has_key_of(query->groupClause, (Node *) linitial_node(TargetEntry, extreme->args)->expr, query);
	return IsA(node, OpExpr) && list_length(((OpExpr *) node)->args) == 2 &&
		joins_by_key((Node *) query->jointree, sharded_column(linitial(((OpExpr *) node)->args), query),
					 sharded_column(lsecond(((OpExpr *) node)->args), query), query);
}

/* The constant is at or below the lowest id of a transaction, or at or above the highest one. */
static bool
is_limit(Node *node)
{
	Const	   *value = (Const *) strip_implicit_coercions(node);
	int64		number;

	if (!IsA(value, Const) || value->constisnull ||
		(value->consttype != INT4OID && value->consttype != INT8OID && value->consttype != XID8OID))
		return false;
	number = value->consttype == INT4OID ? DatumGetInt32(value->constvalue) : DatumGetInt64(value->constvalue);
	return number <= FirstNormalTransactionId || number >= MaxTransactionId;
}

/* As in "xmin::text::bigint >= 0", which means the same on all shards */
static bool
compares_with_limit(Node *node, Query *query)
{
	List	   *sides = IsA(node, OpExpr) ? ((OpExpr *) node)->args : NIL;
	Node	   *version;

	if (list_length(sides) != 2 || (!is_limit(linitial(sides)) && !is_limit(lsecond(sides))))
		return false;
	version = is_limit(linitial(sides)) ? lsecond(sides) : linitial(sides);
	return sharded_column(version, query) != NULL && is_plain_version(version, list_make1(query));
}

/*
 * Calls for numbers/bounds.c
 */

/* Beside xmin, such a call gives this shard's own number.  One for an id has its substitute by now. */
static bool
has_own_number(Node *node, void *context)
{
	if (node == NULL)
		return false;
	return is_snapshot_call(node) || (IsA(node, FuncExpr) && get_func_namespace(((FuncExpr *) node)->funcid) == this_shard.schema) ||
		expression_tree_walker(node, has_own_number, context);
}

/* The value has a snapshot or xmin in it.  A program that fetches those has no need for a number of home. */
static bool
gives_next_bound(Node *node, List *queries)
{
	if (node == NULL || IsA(node, Query) || (IsA(node, OpExpr) && exprType(node) == BOOLOID))
		return false;
	if (IsA(node, TargetEntry) && (((TargetEntry *) node)->resjunk || exprType((Node *) ((TargetEntry *) node)->expr) == BOOLOID))
		return false;
	if (IsA(node, Aggref) || IsA(node, WindowFunc))
		return is_extreme(node) && is_version(node, queries);
	if (IsA(node, Var))
		return is_version(node, queries);
	return is_snapshot_call(node) || expression_tree_walker(node, gives_next_bound, queries);
}

/*
 * The table in which numbers/bounds.c may search for a bound of this xmin, or InvalidOid.  For a sharded table, "key" becomes
 * the row's key.  A query that groups by xmin may be unable to read that.  For a single table, "key" becomes xmin,
 * because a column among its arguments keeps the planner from running the check for an estimate.
 */
static Oid
table_to_search(Node *version, List *queries, Var **key)
{
	Query	   *query = linitial_node(Query, queries);
	Var		   *var;
	Oid			relation;

	while (id_operand(version) != NULL)
		version = id_operand(version);
	var = copyObject(table_column(version, query));
	if (var == NULL || is_version_or_age((Node *) get_sortgrouplist_exprs(query->groupClause, query->targetList), queries))
		return InvalidOid;
	relation = rt_fetch(var->varno, query->rtable)->relid;
	if (shard_rows_of(relation).kind == ROWS_SHARDED)
	{
		var->varattno = var->varattnosyn = shard_rows_of(relation).key;
		get_atttypetypmodcoll(relation, var->varattno, &var->vartype, &var->vartypmod, &var->varcollid);
	}
	*key = var;
	return relation;
}

static bool
is_integer_constant(Node *node)
{
	return IsA(node, Const) && !((Const *) node)->constisnull && ((Const *) node)->consttype == INT4OID;
}

/* In "$1 - 100", the number that the program has fetched is the first operand. */
static ListCell *
without_offset(ListCell *cell)
{
	OpExpr	   *sum = lfirst(cell);

	if (!IsA(sum, OpExpr) || list_length(sum->args) != 2 || strcmp(get_opname(sum->opno), "-") != 0 ||
		!is_integer_constant(lsecond(sum->args)))
		return cell;
	return without_offset(list_head(sum->args));
}

/* "version": what the bound is compared with, or NULL if that is unknown */
static void
watch_bound(ListCell *cell, Node *version, bool is_lower, List *queries)
{
	Node	   *bound = lfirst(cell);
	Oid			function = shard_own_function("checked_bound", (Oid[]) {ANYELEMENTOID, BOOLOID, BOOLOID, OIDOID, ANYOID}, 5);
	Query	   *whole = llast_node(Query, queries);
	bool		needs_evidence;
	Var		   *key = NULL;
	Oid			relation;

	if (!OidIsValid(function) || is_version(bound, queries) || has_own_number(bound, NULL))
		return;
	needs_evidence = version != NULL && is_plain_version(version, queries) && !gives_next_bound((Node *) whole->targetList, list_make1(whole));
	relation = version != NULL ? table_to_search(version, queries, &key) : InvalidOid;
	cell = without_offset(cell);
	bound = lfirst(cell);
	/* No call that a client writes has this form, so numbers/bounds.c can trust the arguments. */
	lfirst(cell) = makeFuncExpr(function, exprType(bound),
								list_make5(bound, makeBoolConst(is_lower, false), makeBoolConst(needs_evidence, false),
										   shard_make_id(OIDOID, relation),
										   key != NULL ? (Node *) key : makeBoolConst(false, false)),
								exprCollation(bound), exprCollation(bound), COERCE_SQL_SYNTAX);
}

static void
watch_operands(Oid operator, ListCell *left, ListCell *right, List *queries)
{
	char	   *name = get_opname(operator);
	bool		are_ages = is_age(lfirst(left)) && is_age(lfirst(right));

	if (!is_inequality(operator) && strcmp(name, "-") != 0)
		return;
	if (are_ages)
	{
		left = list_head(((FuncExpr *) lfirst(left))->args);
		right = list_head(((FuncExpr *) lfirst(right))->args);
	}
	if (is_version(lfirst(left), queries))
		watch_bound(right, lfirst(left), name[0] == (are_ages ? '<' : '>'), queries);
	else if (is_version(lfirst(right), queries))
		watch_bound(left, lfirst(right), name[0] == (are_ages ? '>' : '<'), queries);
}

/* Has the values checked that this node compares with xmin. */
static void
watch_bounds(Node *node, List *queries)
{
	OpExpr	   *operation = (OpExpr *) node;
	RowCompareExpr *rows = (RowCompareExpr *) node;
	FuncExpr   *call = (FuncExpr *) node;

	if (IsA(node, OpExpr) && list_length(operation->args) == 2)
		watch_operands(operation->opno, list_head(operation->args), list_last_cell(operation->args), queries);
	for (int i = 0; IsA(node, RowCompareExpr) && i < list_length(rows->opnos); i++)
		watch_operands(list_nth_oid(rows->opnos, i), list_nth_cell(rows->largs, i), list_nth_cell(rows->rargs, i), queries);
	if (!IsA(node, FuncExpr))
		return;
	if ((call->funcid == F_PG_VISIBLE_IN_SNAPSHOT || call->funcid == F_TXID_VISIBLE_IN_SNAPSHOT) && is_version(linitial(call->args), queries))
		watch_bound(list_last_cell(call->args), linitial(call->args), true, queries);
	else if (call->funcid == F_AGE_XID && !contain_var_clause(linitial(call->args)))
		watch_bound(list_head(call->args), NULL, false, queries);
}

typedef struct Giving
{
	Query	   *query;
	Oid			function;
	bool		is_grouped;		/* outside of aggregates, the values must stay those of GROUP BY */
} Giving;

static Node *
with_given_versions(Node *node, Giving *giving)
{
	Var		   *var = (Var *) node;
	Giving		in_aggregate = {giving->query, giving->function};

	if (node == NULL || IsA(node, Query) || ((IsA(node, OpExpr) || IsA(node, BoolExpr)) && exprType(node) == BOOLOID))
		return node;
	if (IsA(node, Var) && var->varattno == MinTransactionIdAttributeNumber && var->varlevelsup == 0 && !giving->is_grouped &&
		shard_may_have_rows_away(rt_fetch(var->varno, giving->query->rtable)->relid))
		return (Node *) makeFuncExpr(giving->function, XIDOID, list_make1(var), InvalidOid, InvalidOid, COERCE_EXPLICIT_CALL);
	return expression_tree_mutator(node, with_given_versions, IsA(node, Aggref) ? &in_aggregate : giving);
}

static bool
watch_given_versions(Node *node, Oid *function)
{
	Query	   *query = (Query *) node;
	Giving		giving;

	if (node == NULL)
		return false;
	if (!IsA(node, Query))
		return expression_tree_walker(node, watch_given_versions, function);
	giving = (Giving) {query, *function, query->groupClause != NIL};
	query->targetList = (List *) with_given_versions((Node *) query->targetList, &giving);
	query->returningList = (List *) with_given_versions((Node *) query->returningList, &giving);
	return query_tree_walker(query, watch_given_versions, function, QTW_IGNORE_JOINALIASES);
}

/* Away from home: has each xmin noted that the query gives. */
void
shard_watch_given_versions(Query *query)
{
	Oid			function = shard_own_function("given_xid", (Oid[]) {XIDOID}, 1);

	if (OidIsValid(function))
		(void) watch_given_versions((Node *) query, &function);
}

/*
 * The check
 */

static bool
check_node(Node *node, Check *check)
{
	if (node == NULL)
		return false;
	if (IsA(node, Query))
	{
		Query	   *query = (Query *) node;
		Check		inner = {lcons(query, list_copy(check->queries)), check->has_several_shards, check->uses_order};

		if (check->has_several_shards)
			check_sorting(query->sortClause, query->targetList, NIL, inner.queries);
		foreach_node(WindowClause, window, check->has_several_shards ? query->windowClause : NIL)
			check_sorting(window->orderClause, query->targetList, window->partitionClause, inner.queries);
		return query_tree_walker(query, check_node, &inner, QTW_IGNORE_JOINALIASES);
	}
	if (check->has_several_shards && IsA(node, Aggref))
	{
		Query	   *query = linitial_node(Query, check->queries);

		check_sorting(((Aggref *) node)->aggorder, ((Aggref *) node)->args, query->groupingSets == NIL ? query->groupClause : NIL, check->queries);
	}
	if (has_version((Node *) ordered_by(node, check->has_several_shards),
					&(Search) {check->queries, check->has_several_shards && !compares_with_zero(node) ? WITH_AGES : WITH_ARITHMETIC}))
	{
		if (check->has_several_shards && !orders_within_key(node, linitial(check->queries)) &&
			!compares_with_limit(node, linitial(check->queries)))
			refuse_order();
		*check->uses_order = true;
	}
	if (!check->has_several_shards && !this_shard.is_home)
		watch_bounds(node, check->queries);
	return expression_tree_walker(node, check_node, check);
}

/* Returns whether the query compares xmin with other ids, which it may on one shard. */
bool
shard_check_versions(Query *query, bool has_several_shards)
{
	bool		uses_order = false;

	if (shard_has_only_some_keys() && (has_several_shards || shard_can_ask_for_numbers()))
		(void) check_node((Node *) query, &(Check) {NIL, has_several_shards, &uses_order});
	return uses_order;
}

static bool
reads_staged_xid(Node *node, List *queries)
{
	Var		   *var = (Var *) node;

	if (node == NULL)
		return false;
	if (IsA(node, Var) && var->vartype == XIDOID && var->varlevelsup < list_length(queries))
		return shard_piece_number(rt_fetch(var->varno, list_nth_node(Query, queries, var->varlevelsup)->rtable)) >= 0;
	return expression_tree_walker(node, reads_staged_xid, queries);
}

/* In the rest of a statement: the gatherer has another id than the shard that has sent the row. */
bool
shard_tests_staged_version(Node *node, List *queries)
{
	if (node == NULL)
		return false;
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, shard_tests_staged_version, lcons(node, list_copy(queries)), 0);
	return ((shard_tests_own_version(node) || is_age(node)) && reads_staged_xid(node, queries)) ||
		expression_tree_walker(node, shard_tests_staged_version, queries);
}

/*
 * A consumer such as Electric fetches the snapshot of its first copy, and drops
 * the transactions of the feed that seem to be in it.  But those have the ids of
 * their own shards, so it would lose changes.  We know such a consumer by its
 * fetching the feed's position together with the snapshot.  Earlier releases of
 * Electric fetch the snapshot alone, so its slot counts as well.
 */
void
shard_check_whole_snapshot(Query *query, bool gives_position)
{
	bool		found = false;
	Oid			has_feeds;

	foreach_node(TargetEntry, target, query->commandType == CMD_SELECT ? query->targetList : NIL)
		found |= is_snapshot_call((Node *) target->expr);
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		foreach_node(RangeTblFunction, function, entry->functions)
			found |= is_snapshot_call(function->funcexpr);
	}
	if (!found || !shard_speaks_for_database() || !shard_has_only_some_keys() || !has_rolreplication(GetSessionUserId()))
		return;
	if (!gives_position && SearchNamedReplicationSlot("electric_slot_default", true) == NULL)
		return;
	has_feeds = shard_own_function("has_feeds", NULL, 0);
	if (OidIsValid(has_feeds) && DatumGetBool(OidFunctionCall0(has_feeds)))
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("a snapshot does not tell which transactions of a change feed it contains"),
					 errdetail("The transactions of a feed have the ids of their own shards."),
					 errhint("Take the first copy with the snapshot that CREATE_REPLICATION_SLOT exports. For other uses, fetch the snapshot and the position in two statements, or connect as a role without REPLICATION."));
}
