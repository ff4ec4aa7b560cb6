/*-------------------------------------------------------------------------
 *
 * query_text.c
 *	  Prepare a function's query for being sent to other shards as text.
 *
 * The other shards parse that text, and must get the same query.  This file
 * rewrites what wouldn't come back the same, and finds what can't be written.
 * calls/functions.c sends the text.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_class.h"
#include "catalog/pg_type.h"
#include "nodes/nodeFuncs.h"
#include "parser/parse_coerce.h"
#include "utils/lsyscache.h"

#include "sharding/gateway/gateway.h"
#include "sharding/planner/planner.h"

typedef struct Preparation
{
	Query	   *whole;
	bool		is_for_call;	/* then it may write, lock, and use temporary tables */
	bool		is_in_write;	/* assignments to fields and elements have a text only there */
	List	   *temporary;
} Preparation;

/* An assignment's check of a length.  Written as a cast, it would cut the value instead. */
static bool
checks_length(Node *node)
{
	FuncExpr   *call = (FuncExpr *) node;

	return IsA(node, FuncExpr) && call->funcformat == COERCE_IMPLICIT_CAST && list_length(call->args) == 3 &&
		IsA(lthird(call->args), Const) && !DatumGetBool(((Const *) lthird(call->args))->constvalue);
}

/* The text of an array's cast says nothing about its elements. */
static bool
has_check_of_length(Node *node, void *context)
{
	return node != NULL && (checks_length(node) || expression_tree_walker(node, has_check_of_length, context));
}

/* PL/pgSQL assigns through a value's text, also where a cast would do something else. */
static bool
is_no_cast(CoerceViaIO *coercion)
{
	Oid			function;

	return find_coercion_pathway(coercion->resulttype, exprType((Node *) coercion->arg), COERCION_EXPLICIT,
								 &function) != COERCION_PATH_COERCEVIAIO;
}

static bool
is_whole_record(Node *node, void *context)
{
	return IsA(node, Var) && ((Var *) node)->varattno == 0 && ((Var *) node)->vartype == RECORDOID;
}

static bool
is_money(Oid type)
{
	return type == MONEYOID;
}

/* Its text depends on "lc_monetary". */
bool
shard_sends_money(Node *node, void *context)
{
	if (node == NULL)
		return false;
	if (IsA(node, Const) || (IsA(node, Param) && ((Param *) node)->paramkind == PARAM_EXTERN))
		return shard_type_contains(exprType(node), is_money);
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, shard_sends_money, context, 0);
	return expression_tree_walker(node, shard_sends_money, context);
}

/* The text makes names unique, see set_relation_column_names() and has_dangerous_join_using() in ruleutils.c. */
static bool
may_rename_columns(RangeTblEntry *entry)
{
	List	   *names = entry->eref->colnames;

	if (entry->rtekind == RTE_JOIN && entry->alias == NULL)
	{
		for (int i = 0; i < entry->joinmergedcols; i++)
		{
			if (!IsA(list_nth(entry->joinaliasvars, i), Var))
				return true;
		}
		return false;
	}
	return entry->rtekind != RTE_RELATION && !is_group_entry(entry) &&
		list_length(list_union(NIL, names)) < list_length(names);
}

/* Views get their names back, so that they keep their owners' rights.  True: no text can say what the query does. */
static bool
prepare(Node *node, Preparation *preparation)
{
	Query	   *query = (Query *) node;

	if (node == NULL)
		return false;
	if (IsA(node, RangeTblEntry))
	{
		RangeTblEntry *entry = (RangeTblEntry *) node;

		entry->securityQuals = NIL;
		if (entry->rtekind == RTE_SUBQUERY && OidIsValid(entry->relid))
		{
			entry->rtekind = RTE_RELATION;
			entry->subquery = NULL;
			entry->inh = true;
		}
		/* to_json() would show the new names. */
		if (may_rename_columns(entry) && contains_node(preparation->whole, is_whole_record, NULL))
			return true;
		if (entry->rtekind == RTE_RELATION && get_rel_persistence(entry->relid) == RELPERSISTENCE_TEMP)
		{
			preparation->temporary = list_append_unique_oid(preparation->temporary, entry->relid);
			return !preparation->is_for_call;
		}
		return entry->rtekind == RTE_NAMEDTUPLESTORE;
	}
	if (IsA(node, Param) && ((Param *) node)->paramkind == PARAM_EXTERN)
		return !shard_can_travel(exprType(node)) || exprCollation(node) != get_typcollation(exprType(node));
	if (IsA(node, CurrentOfExpr))
		return true;
	if (!preparation->is_in_write &&
		(IsA(node, FieldStore) || (IsA(node, SubscriptingRef) && ((SubscriptingRef *) node)->refassgnexpr != NULL)))
		return true;
	/* In a write, the text leaves out the implicit casts of the values, and the other shard adds them again. */
	if ((IsA(node, CoerceViaIO) && is_no_cast((CoerceViaIO *) node)) ||
		(IsA(node, ArrayCoerceExpr) && !preparation->is_in_write && has_check_of_length((Node *) ((ArrayCoerceExpr *) node)->elemexpr, NULL)))
		return true;
	if (checks_length(node) && !preparation->is_in_write)
		((FuncExpr *) node)->funcformat = COERCE_EXPLICIT_CALL;
	if (!IsA(node, Query))
		return expression_tree_walker(node, prepare, preparation);
	if (!preparation->is_for_call && (query->commandType != CMD_SELECT || query->rowMarks != NIL))
		return true;
	return query_tree_walker(query, prepare, preparation, QTW_EXAMINE_RTES_BEFORE);
}

bool
shard_prepare_for_text(Node *node, Query *whole)
{
	return prepare(node, &(Preparation) {whole}) || shard_name_operators(node) == NULL;
}

/* Does the same for the statement of a call, and also lists its temporary tables. */
bool
shard_prepare_for_call(Query *query, List **temporary)
{
	Preparation preparation = {query, true, query->commandType != CMD_SELECT || query->hasModifyingCTE};
	bool		is_impossible = prepare((Node *) query, &preparation);

	*temporary = preparation.temporary;
	return is_impossible || shard_name_operators((Node *) query) == NULL;
}
