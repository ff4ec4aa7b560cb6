/*-------------------------------------------------------------------------
 *
 * system_columns.c
 *	  Which uses of system columns work over several shards.
 *
 * Each shard has its own values in these columns, so most uses are refused.
 *
 * A tableoid travels as the name of its table, and becomes the gatherer's id of
 * that.  So only the rest may compute with it (places.c).
 *
 * Rows of different shards may have one ctid, but then they have different keys.
 * So a write that picks its rows by "ctid IN (SELECT ctid ...)" also compares
 * their keys.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/relation.h"
#include "access/sysattr.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_operator.h"
#include "catalog/pg_type.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/clauses.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/typcache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/planner/planner.h"

typedef struct Search
{
	List	   *queries;		/* around the node, the innermost first */
	List	   *allowed;		/* of Var */
} Search;

/*
 * Tools copy a table in ranges of ctid, up to the number of its pages.  That number
 * is the sum over all shards, so each row is in exactly one of their ranges.
 */
static bool
bounds_ctid(Node *node, Query *query)
{
	OpExpr	   *bound = (OpExpr *) node;
	Oid			function = IsA(node, OpExpr) ? get_opcode(bound->opno) : InvalidOid;

	for (int side = 0; side < 2 && (function == F_TIDLT || function == F_TIDLE || function == F_TIDGT || function == F_TIDGE); side++)
	{
		Var		   *var = list_nth(bound->args, side);
		Node	   *value = list_nth(bound->args, 1 - side);

		if (IsA(var, Var) && var->varattno == SelfItemPointerAttributeNumber && var->varlevelsup == 0 &&
			shard_rows_of(rt_fetch(var->varno, query->rtable)->relid).kind == ROWS_SHARDED &&
			!contain_var_clause(value) && !contain_subplans(value) && list_length(query->rtable) == 1)
			return true;
	}
	return false;
}

/*
 * Writes in batches
 */

static bool
is_ctid(Node *node)
{
	return IsA(node, Var) && ((Var *) node)->varattno == SelfItemPointerAttributeNumber && ((Var *) node)->varlevelsup == 0;
}

/* The subquery of "ctid IN (SELECT ...)" or of "ctid = ANY (ARRAY(SELECT ...))", or NULL */
static SubLink *
subquery_for_ctid(Node *condition, Var **ctid)
{
	SubLink    *link = (SubLink *) condition;
	ScalarArrayOpExpr *any = (ScalarArrayOpExpr *) condition;

	if (IsA(condition, SubLink) && link->subLinkType == ANY_SUBLINK && IsA(link->testexpr, OpExpr) &&
		((OpExpr *) link->testexpr)->opno == TIDEqualOperator)
		*ctid = linitial(((OpExpr *) link->testexpr)->args);
	else if (IsA(condition, ScalarArrayOpExpr) && any->useOr && any->opno == TIDEqualOperator &&
			 IsA(lsecond(any->args), SubLink) && lsecond_node(SubLink, any->args)->subLinkType == ARRAY_SUBLINK)
	{
		*ctid = linitial(any->args);
		link = lsecond(any->args);
	}
	else
		return NULL;
	return is_ctid((Node *) *ctid) ? link : NULL;
}

/* The column whose value tells a row's shard, or NULL.  A row without a parent may be on any shard. */
static Var *
placing_column(Oid relation, int number)
{
	Rows		rows = shard_rows_of(relation);
	Relation	table = relation_open(relation, NoLock);
	Form_pg_attribute column = TupleDescAttr(RelationGetDescr(table), Max(rows.key, rows.follows) - 1);
	Var		   *var = makeVar(number, column->attnum, column->atttypid, column->atttypmod, column->attcollation, 0);
	bool		tells = rows.follows == InvalidAttrNumber || is_valid_not_null(RelationGetDescr(table), column->attnum - 1);

	relation_close(table, NoLock);
	return tells ? var : NULL;
}

static Expr *
equals_result(Var *var, int result)
{
	Param	   *param = makeNode(Param);
	Expr	   *equality = make_opclause(lookup_type_cache(var->vartype, TYPECACHE_EQ_OPR)->eq_opr, BOOLOID, false,
										 (Expr *) var, (Expr *) param, InvalidOid, var->varcollid);

	*param = (Param) {{T_Param}, PARAM_SUBLINK, result, var->vartype, var->vartypmod, var->varcollid, -1};
	set_opfuncid((OpExpr *) equality);
	return equality;
}

/* Gives the condition that takes its place.  Partitions and children share their values of ctid even on one server. */
static Node *
compare_keys_too(Node *condition, Query *write, Search *search)
{
	RangeTblEntry *table = rt_fetch(write->resultRelation, write->rtable);
	Var		   *ctid = NULL;
	SubLink    *link = subquery_for_ctid(condition, &ctid);
	Query	   *source = link != NULL ? (Query *) link->subselect : NULL;
	Var		   *picked = link != NULL ? (Var *) linitial_node(TargetEntry, source->targetList)->expr : NULL;
	Var		   *key = link != NULL ? placing_column(table->relid, write->resultRelation) : NULL;
	Expr	   *differs;

	if (key == NULL || ctid->varno != write->resultRelation || !is_ctid((Node *) picked) || picked->varnullingrels != NULL ||
		rt_fetch(picked->varno, source->rtable)->relid != table->relid || find_inheritance_children(table->relid, NoLock) != NIL ||
		source->groupClause != NIL || source->groupingSets != NIL || source->distinctClause != NIL ||
		source->hasWindowFuncs)
		return condition;
	source->targetList = list_insert_nth(source->targetList, 1,
										 makeTargetEntry((Expr *) placing_column(table->relid, picked->varno), 2, "key", false));
	foreach_node(TargetEntry, target, source->targetList)
		target->resno = foreach_current_index(target) + 1;
	differs = equals_result(key, 2);
	NodeSetTag(differs, T_DistinctExpr);
	link->subLinkType = ANY_SUBLINK;
	link->testexpr = make_and_qual((Node *) equals_result(ctid, 1), (Node *) make_notclause(differs));
	search->allowed = lappend(lappend(search->allowed, ctid), picked);
	return (Node *) link;
}

static void
prepare_batch(Query *write, Search *search)
{
	int			before = list_length(search->allowed);
	List	   *conditions = NIL;

	foreach_ptr(Node, condition, shard_conjuncts(write->jointree->quals))
		conditions = lappend(conditions, compare_keys_too(condition, write, search));
	if (list_length(search->allowed) > before)
		write->jointree->quals = (Node *) make_ands_explicit(conditions);
}

/*
 * The whole statement
 */

/* Otherwise the query may run on each shard, and not only on the gatherer. */
static bool
only_read(List *queries)
{
	foreach_node(Query, query, queries)
	{
		if (query->commandType != CMD_SELECT || query->hasModifyingCTE || query->rowMarks != NIL)
			return false;
	}
	return true;
}

static bool
is_allowed(Var *var, Search *search)
{
	Query	   *query = list_nth(search->queries, var->varlevelsup);
	RangeTblEntry *entry = rt_fetch(var->varno, query->rtable);

	/* Applications keep xmin to notice changes of a row.  An upsert tells by the xmax of its own row whether it has inserted that. */
	return var->varattno == MinTransactionIdAttributeNumber ||
		(var->varattno == MaxTransactionIdAttributeNumber && var->varno == query->resultRelation) ||
		(var->varattno == TableOidAttributeNumber && only_read(search->queries)) ||
		list_member_ptr(search->allowed, var) || entry->rtekind != RTE_RELATION || shard_rows_of(entry->relid).kind == ROWS_LOCAL;
}

static bool
finds_refused(Node *node, Search *search)
{
	Query	   *query = (Query *) node;
	bool		found;

	if (node == NULL || (list_length(search->queries) == 1 && bounds_ctid(node, linitial(search->queries))))
		return false;
	if (IsA(node, Var))
		return ((Var *) node)->varattno < 0 && !is_allowed((Var *) node, search);
	if (!IsA(node, Query))
		return expression_tree_walker(node, finds_refused, search);
	if ((query->commandType == CMD_UPDATE || query->commandType == CMD_DELETE) && shard_written_rows(query).kind == ROWS_SHARDED)
		prepare_batch(query, search);
	/* "RETURNING tableoid::regclass" is the same name on all shards. */
	foreach_node(TargetEntry, target, query->returningList)
	{
		if (IsA(target->expr, RelabelType) && exprType((Node *) target->expr) == REGCLASSOID)
			search->allowed = lappend(search->allowed, ((RelabelType *) target->expr)->arg);
	}
	search->queries = lcons(query, search->queries);
	found = query_tree_walker(query, finds_refused, search, 0);
	search->queries = list_delete_first(search->queries);
	return found;
}

void
shard_prepare_system_columns(Query *statement)
{
	if (finds_refused((Node *) statement, &(Search) {NIL, NIL}))
		shard_cannot_split("a system column", "Each shard has its own values there. Name one key, or use the primary key.");
}
