/*-------------------------------------------------------------------------
 *
 * queries.c
 *	  Questions about the queries, plans and functions that PostgreSQL hands us, and new nodes for them.
 *
 * The answers depend only on the tree and on the catalogs.
 *
 * Runs in backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_namespace.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "common/string.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "parser/parsetree.h"
#include "utils/acl.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/typcache.h"

#include "sharding/catalog/catalog.h"

PG_FUNCTION_INFO_V1(quorate_sql_varies);

/*
 * Only foreign keys run queries through SPI without firing triggers.  The rules
 * for definitions ensure that each shard can check its own rows.
 */
bool
shard_is_for_foreign_key(QueryDesc *query, int eflags)
{
	return (eflags & EXEC_FLAG_SKIP_TRIGGERS) != 0 && query->dest->mydest == DestSPI;
}

/* Two sessions that lock different copies of a row wouldn't wait for each other. */
bool
shard_locks_copies(PlannedStmt *plan)
{
	foreach_node(PlanRowMark, mark, plan->rowMarks)
	{
		if (mark->strength >= LCS_FORNOKEYUPDATE &&
			shard_rows_of(rt_fetch(mark->rti, plan->rtable)->relid).kind == ROWS_REFERENCE)
			return true;
	}
	return false;
}

bool
shard_plan_uses(PlannedStmt *plan, Oid relation)
{
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if (table->relid == relation)
			return true;
	}
	return false;
}

/* FOR UPDATE doesn't count as a write, because it sets no column. */
bool
shard_is_written(RTEPermissionInfo *table)
{
	return (table->requiredPerms & (ACL_INSERT | ACL_DELETE)) != 0 || !bms_is_empty(table->updatedCols);
}

/* Returns the permission entry of EXCLUDED in an INSERT with ON CONFLICT DO UPDATE, or NULL. */
RTEPermissionInfo *
shard_excluded_of(PlannedStmt *plan)
{
	Index		number = castNode(ModifyTable, plan->planTree)->exclRelRTI;
	Index		rights = number != 0 ? rt_fetch(number, plan->rtable)->perminfoindex : 0;

	return rights != 0 ? list_nth(plan->permInfos, rights - 1) : NULL;
}

bool
shard_takes_advisory_lock(Oid function)
{
	switch (function)
	{
		case F_PG_ADVISORY_LOCK_INT8:
		case F_PG_ADVISORY_LOCK_INT4_INT4:
		case F_PG_ADVISORY_LOCK_SHARED_INT8:
		case F_PG_ADVISORY_LOCK_SHARED_INT4_INT4:
		case F_PG_ADVISORY_XACT_LOCK_INT8:
		case F_PG_ADVISORY_XACT_LOCK_INT4_INT4:
		case F_PG_ADVISORY_XACT_LOCK_SHARED_INT8:
		case F_PG_ADVISORY_XACT_LOCK_SHARED_INT4_INT4:
		case F_PG_TRY_ADVISORY_LOCK_INT8:
		case F_PG_TRY_ADVISORY_LOCK_INT4_INT4:
		case F_PG_TRY_ADVISORY_LOCK_SHARED_INT8:
		case F_PG_TRY_ADVISORY_LOCK_SHARED_INT4_INT4:
		case F_PG_TRY_ADVISORY_XACT_LOCK_INT8:
		case F_PG_TRY_ADVISORY_XACT_LOCK_INT4_INT4:
		case F_PG_TRY_ADVISORY_XACT_LOCK_SHARED_INT8:
		case F_PG_TRY_ADVISORY_XACT_LOCK_SHARED_INT4_INT4:
			return true;
		default:
			return false;
	}
}

/*
 * Can the function give different results on two shards?  Apart from volatile
 * functions, that is true of some stable ones that describe the server or the
 * backend.
 */
static bool
varies(char volatility, Oid schema, const char *name)
{
	static const char *const beginnings[] = {
		"txid_", "pg_current_", "inet_", "pg_stat_", "pg_backend_pid", "pg_my_temp_schema",
		"statement_timestamp", "mxid_age", "to_reg"
	};

	if (volatility != PROVOLATILE_STABLE || schema != PG_CATALOG_NAMESPACE)
		return volatility == PROVOLATILE_VOLATILE;
	for (int i = 0; i < lengthof(beginnings); i++)
	{
		if (strncmp(name, beginnings[i], strlen(beginnings[i])) == 0)
			return true;
	}
	return strncmp(name, "pg_", 3) == 0 && pg_str_endswith(name, "_time");
}

bool
shard_function_varies(Oid function)
{
	char		volatility = func_volatile(function);

	return volatility != PROVOLATILE_IMMUTABLE &&
		varies(volatility, get_func_namespace(function), get_func_name(function));
}

/* It takes columns of pg_proc, because the map's snapshot may show a function that is gone. */
Datum
quorate_sql_varies(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(varies(PG_GETARG_CHAR(0), PG_GETARG_OID(1), NameStr(*PG_GETARG_NAME(2))));
}

/* These give the same number, or fail. */
static bool
casts_integer(Oid function)
{
	return function == F_INT2_INT4 || function == F_INT2_INT8 || function == F_INT4_INT2 ||
		function == F_INT4_INT8 || function == F_INT8_INT2 || function == F_INT8_INT4;
}

Node *
shard_without_casts(Node *node)
{
	for (;;)
	{
		if (IsA(node, RelabelType))
			node = (Node *) ((RelabelType *) node)->arg;
		else if (IsA(node, CoerceToDomain))
			node = (Node *) ((CoerceToDomain *) node)->arg;
		else if (IsA(node, FuncExpr) && casts_integer(((FuncExpr *) node)->funcid))
			node = linitial(((FuncExpr *) node)->args);
		else
			return node;
	}
}

/* Only the ids of types are the same on all shards. */
bool
shard_is_object_id(Oid type)
{
	return type == OIDOID || type == REGCLASSOID || type == REGPROCOID || type == REGPROCEDUREOID ||
		type == REGOPEROID || type == REGOPERATOROID || type == REGNAMESPACEOID || type == REGROLEOID ||
		type == REGCOLLATIONOID;
}

typedef struct NodeSearch
{
	NodeTest	test;
	void	   *context;
} NodeSearch;

static bool
find_node(Node *node, NodeSearch *search)
{
	if (node == NULL)
		return false;
	if (search->test(node, search->context))
		return true;
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, find_node, search, QTW_EXAMINE_RTES_BEFORE);
	return !IsA(node, RangeTblEntry) && expression_tree_walker(node, find_node, search);
}

/*
 * Use contains_node().  Calls the test for each node of a tree until it returns true, also in subqueries and for the entries of
 * range tables.  A node comes before those below it, so the test may change it in place.
 */
bool
shard_contains_node(Node *tree, NodeTest test, void *context)
{
	return find_node(tree, &(NodeSearch) {test, context});
}

typedef struct FunctionSearch
{
	check_function_callback is_wanted;
	void	   *context;
} FunctionSearch;

static bool
find_function(Node *node, FunctionSearch *search)
{
	return check_functions_in_node(node, search->is_wanted, search->context);
}

/* Does the query or one of its subqueries call such a function?  Those of operators, casts and policies count, too. */
bool
shard_calls_function(Query *query, check_function_callback is_wanted, void *context)
{
	FunctionSearch search = {is_wanted, context};

	return contains_node(query, find_function, &search);
}

Const *
shard_make_bigint(int64 value)
{
	return makeConst(INT8OID, -1, InvalidOid, sizeof(int64), Int64GetDatum(value), false, FLOAT8PASSBYVAL);
}

/* "type" is oid, or regclass or one of its kin. */
Const *
shard_make_id(Oid type, Oid id)
{
	return makeConst(type, -1, InvalidOid, sizeof(Oid), ObjectIdGetDatum(id), false, true);
}

/* Makes "(SELECT value)". */
Node *
shard_make_select(Expr *value)
{
	Query	   *query = makeNode(Query);
	SubLink    *link = makeNode(SubLink);

	query->commandType = CMD_SELECT;
	query->jointree = makeFromExpr(NIL, NULL);
	query->targetList = list_make1(makeTargetEntry(value, 1, pstrdup("value"), false));
	link->subLinkType = EXPR_SUBLINK;
	link->subselect = (Node *) query;
	link->location = -1;
	return (Node *) link;
}

/* Raises the executor's error unless the current user may call this function. */
void
shard_check_right_to_call(Oid function)
{
	if (object_aclcheck(ProcedureRelationId, function, GetUserId(), ACL_EXECUTE) != ACLCHECK_OK)
		aclcheck_error(ACLCHECK_NO_PRIV, OBJECT_FUNCTION, get_func_name(function));
}

/* Is the test true for this type, or for one inside it?  It gets neither domains, nor arrays, nor rows. */
bool
shard_type_contains(Oid type, bool (*test) (Oid type))
{
	TupleDesc	fields;
	bool		has = false;

	check_stack_depth();
	type = getBaseType(type);
	if (type_is_array(type))
		return shard_type_contains(get_element_type(type), test);
	if (get_typtype(type) != TYPTYPE_COMPOSITE)
		return test(type);
	fields = lookup_rowtype_tupdesc_copy(type, -1);
	for (int i = 0; i < fields->natts; i++)
		has |= !TupleDescAttr(fields, i)->attisdropped && shard_type_contains(TupleDescAttr(fields, i)->atttypid, test);
	return has;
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

/* The number of the table's column that this expression of a scan is, or 0 */
AttrNumber
shard_scanned_column(ScanState *scan, Node *expression)
{
	Var		   *var = (Var *) shard_without_casts(expression);

	if (IsA(var, Var) && var->varno == INDEX_VAR)
		var = (Var *) get_tle_by_resno(castNode(IndexOnlyScan, scan->ps.plan)->indextlist, var->varattno)->expr;
	return IsA(var, Var) ? Max(var->varattno, 0) : 0;
}
