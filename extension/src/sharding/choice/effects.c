/*-------------------------------------------------------------------------
 *
 * effects.c
 *	  Find out what a called statement does besides returning rows.
 *
 * A few statements reach their shards in another order than that of their rows.
 * The gateway then admits only calls whose order can't change the result: those
 * that only read, or those that only add to counters.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/sysattr.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_trigger.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/choice/choice.h"

/* PostgreSQL's own volatile functions, such as random(), leave nothing that matters here, except for locks and notifications. */
static bool
may_have_effect(Oid function, void *context)
{
	return func_volatile(function) == PROVOLATILE_VOLATILE &&
		(get_func_namespace(function) != PG_CATALOG_NAMESPACE || strstr(get_func_name(function), "advisory") != NULL ||
		 strcmp(get_func_name(function), "pg_notify") == 0);
}

static bool
has_parameter(Node *node, void *context)
{
	return node != NULL && (IsA(node, Param) || expression_tree_walker(node, has_parameter, context));
}

/* Is it "column = column + amount", or a value that is the same for all calls, such as now()? */
static bool
adds_or_repeats(TargetEntry *assignment)
{
	OpExpr	   *sum = (OpExpr *) strip_implicit_coercions((Node *) assignment->expr);
	Var		   *column;

	if (!contain_var_clause((Node *) sum))
		return !has_parameter((Node *) sum, NULL) && contain_mutable_functions((Node *) sum) && !contain_volatile_functions((Node *) sum);
	if (!IsA(sum, OpExpr) || list_length(sum->args) != 2 || sum->opno >= FirstNormalObjectId ||
		(strcmp(get_opname(sum->opno), "+") != 0 && strcmp(get_opname(sum->opno), "-") != 0))
		return false;
	column = (Var *) strip_implicit_coercions(linitial(sum->args));
	return IsA(column, Var) && column->varattno == assignment->resno && !contain_var_clause(lsecond(sum->args));
}

static bool
is_table_without_triggers(Oid relation)
{
	Relation	table = RelationIdGetRelation(relation);
	bool		is_plain = table != NULL && table->rd_rel->relkind == RELKIND_RELATION;

	for (int i = 0; is_plain && table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
		is_plain = table->trigdesc->triggers[i].tgisinternal || !TRIGGER_FOR_UPDATE(table->trigdesc->triggers[i].tgtype);
	if (table != NULL)
		RelationClose(table);
	return is_plain;
}

static bool
only_adds(Query *query)
{
	Bitmapset  *tested = NULL;

	if (query->commandType != CMD_UPDATE || query->returningList != NIL || query->hasSubLinks || query->cteList != NIL ||
		list_length(query->jointree->fromlist) != 1 || !is_table_without_triggers(rt_fetch(query->resultRelation, query->rtable)->relid))
		return false;
	pull_varattnos(query->jointree->quals, query->resultRelation, &tested);
	foreach_node(TargetEntry, assignment, query->targetList)
	{
		if (!adds_or_repeats(assignment) || bms_is_member(assignment->resno - FirstLowInvalidHeapAttributeNumber, tested))
			return false;
	}
	return true;
}

Effect
shard_effect_of(Query *query)
{
	if (query->hasModifyingCTE || shard_calls_function(query, may_have_effect, NULL))
		return EFFECT_WRITES;
	return query->commandType == CMD_SELECT ? EFFECT_READS : only_adds(query) ? EFFECT_ADDS : EFFECT_WRITES;
}
