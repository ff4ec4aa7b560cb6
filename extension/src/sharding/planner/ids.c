/*-------------------------------------------------------------------------
 *
 * ids.c
 *	  Refuse oid values that identify objects, because those differ between shards.
 *
 * Such an object has another id on each shard.  A regclass travels as a name,
 * but an oid as a number, which would name another object or none.  The type
 * itself is allowed: the ids of large objects and of types hold everywhere.  So
 * we refuse the statements that turn the one into the other, or compare them.
 *
 * Runs in client backends of a shard, before the planner.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_enum.h"
#include "catalog/pg_largeobject.h"
#include "catalog/pg_largeobject_metadata.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "parser/parsetree.h"
#include "utils/lsyscache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/planner/planner.h"

/* Where a value comes from.  One of VALUES may have several origins. */
#define FROM_COLUMN		1		/* of type oid, in a sharded or reference table */
#define FROM_OBJECT		2		/* an id that only one shard knows */

static bool
is_spread(Oid relation)
{
	RowsKind	kind = shard_rows_of(relation).kind;

	return kind == ROWS_SHARDED || kind == ROWS_REFERENCE;
}

static bool
names_object(Oid type)
{
	return type != OIDOID && shard_is_object_id(type);
}

static int
origin_in_table(Oid relation, AttrNumber column)
{
	if (column == TableOidAttributeNumber)
		return FROM_OBJECT;
	if (relation >= FirstNormalObjectId)
		return is_spread(relation) ? FROM_COLUMN : 0;
	return relation == LargeObjectRelationId || relation == LargeObjectMetadataRelationId || relation == TypeRelationId ||
		relation == EnumRelationId || strstr(get_attname(relation, column, false), "typ") != NULL ? 0 : FROM_OBJECT;
}

/* "queries": that of the value, and then those around it */
static int
origin_of(Node *value, List *queries)
{
	Var		   *var = (Var *) value;
	RangeTblEntry *entry;
	int			origin = 0;

	check_stack_depth();
	if (value == NULL || !shard_is_object_id(exprType(value)))
		return 0;
	if (names_object(exprType(value)))
		return FROM_OBJECT;
	if (IsA(value, RelabelType))
		return origin_of((Node *) ((RelabelType *) value)->arg, queries);
	if (IsA(value, SubLink) && ((SubLink *) value)->subLinkType == EXPR_SUBLINK)
	{
		Query	   *query = (Query *) ((SubLink *) value)->subselect;

		return origin_of((Node *) linitial_node(TargetEntry, query->targetList)->expr, lcons(query, list_copy(queries)));
	}
	if (!IsA(value, Var) || var->varlevelsup >= list_length(queries))
		return 0;
	queries = list_copy_tail(queries, var->varlevelsup);
	entry = rt_fetch(var->varno, linitial_node(Query, queries)->rtable);
	if (entry->rtekind == RTE_RELATION)
		return origin_in_table(entry->relid, var->varattno);
	if (entry->rtekind == RTE_SUBQUERY && var->varattno > 0)
		return origin_of((Node *) get_tle_by_resno(entry->subquery->targetList, var->varattno)->expr, lcons(entry->subquery, queries));
	if (is_group_entry(entry))
		return origin_of(list_nth(group_expressions(entry), var->varattno - 1), queries);
	foreach_ptr(List, row, entry->values_lists)
		origin |= origin_of(list_nth(row, var->varattno - 1), queries);
	return origin;
}

static void
check_mix(int one, int other)
{
	if ((one | other) == (FROM_COLUMN | FROM_OBJECT) && one != 0 && other != 0)
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("a column of type oid in a sharded or reference table cannot name a table, a function or the like"),
					 errdetail("Such an object has another id on each shard."),
					 errhint("Give the column the type regclass or one of its kin, or store the name."));
}

static bool
check_ids(Node *node, List *queries)
{
	List	   *sides;

	if (node == NULL)
		return false;
	if (IsA(node, Query))
	{
		Query	   *query = (Query *) node;
		bool		stores = query->resultRelation > 0 && is_spread(rt_fetch(query->resultRelation, query->rtable)->relid);
		List	   *targets = list_concat_copy(query->targetList, query->onConflict != NULL ? query->onConflict->onConflictSet : NIL);

		queries = lcons(query, list_copy(queries));
		foreach_node(MergeAction, action, query->mergeActionList)
			targets = list_concat(targets, action->targetList);
		foreach_node(TargetEntry, target, stores ? targets : NIL)
		{
			if (!target->resjunk && exprType((Node *) target->expr) == OIDOID)
				check_mix(FROM_COLUMN, origin_of((Node *) target->expr, queries));
		}
		return query_tree_walker(query, check_ids, queries, QTW_IGNORE_JOINALIASES);
	}
	if (IsA(node, RelabelType) && names_object(exprType(node)))
		check_mix(origin_of((Node *) ((RelabelType *) node)->arg, queries), FROM_OBJECT);
	sides = IsA(node, OpExpr) ? ((OpExpr *) node)->args : NIL;
	if (list_length(sides) == 2)
		check_mix(origin_of(linitial(sides), queries), origin_of(lsecond(sides), queries));
	return expression_tree_walker(node, check_ids, queries);
}

void
shard_check_ids(Query *query)
{
	if (!shard_in_own_code && shard_has_only_some_keys())
		(void) check_ids((Node *) query, NIL);
}
