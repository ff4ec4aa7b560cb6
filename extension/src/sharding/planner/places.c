/*-------------------------------------------------------------------------
 *
 * places.c
 *	  Which parts of a query each shard can answer by itself.
 *
 * A part of a query has a Share.  A sharded table's is SHARE_PART, and a
 * reference table's is SHARE_ALL.  The rules for the other parts follow from
 * what a Key is: all rows that have one value there are on one shard.  That
 * holds for a table's key, and for its id columns (catalog/id_columns.c).  Two
 * Keys can be compared only if they have the same Id.
 *
 *	- Parts that are joined by equal keys give a part.
 *	- What every shard has in full may be joined to a part.  It may not be
 *	  preserved by an outer join: its lone rows would come once from each shard.
 *	- A subquery whose key equals that of an outer row is pinned: all of its
 *	  rows are where that row is, so it may do anything with them.
 *	- Groups and windows must have a key whose nulls are on one shard.  Those of a
 *	  table's key are, unless an outer join has made them.
 *
 * Whatever no rule covers is SHARE_UNKNOWN, and left to the rest.  That is
 * slower, and never wrong.  The queries are analysed and rewritten, and have no
 * Vars of joins.  Nothing is changed here.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/relation.h"
#include "access/stratnum.h"
#include "access/sysattr.h"
#include "access/transam.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/clauses.h"
#include "optimizer/optimizer.h"
#include "parser/parse_relation.h"
#include "parser/parsetree.h"
#include "rewrite/rewriteHandler.h"
#include "rewrite/rewriteManip.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/planner/planner.h"
#include "sharding/state/state.h"

static const Place unknown = {SHARE_UNKNOWN};
static const Id of_shard_key = {InvalidOid};

static Place place_of_member(Level *level, Node *member);
static Place place_of_query(Level *outer, Query *query);

static Key *
make_key(int relation, AttrNumber column, bool nullable, Id id)
{
	Key		   *key = palloc_object(Key);

	*key = (Key) {relation, column, nullable, id};
	return key;
}

/* NULL: that level is outside of what is judged. */
static Level *
level_above(Level *level, int steps)
{
	for (; level != NULL && steps > 0; steps--)
		level = level->outer;
	return level;
}

/* Equal values have equal hashes. */
bool
shard_is_key_equality(Oid operator, Oid collation)
{
	switch (get_opcode(operator))
	{
		case F_INT2EQ:
		case F_INT24EQ:
		case F_INT28EQ:
		case F_INT42EQ:
		case F_INT4EQ:
		case F_INT48EQ:
		case F_INT82EQ:
		case F_INT84EQ:
		case F_INT8EQ:
		case F_UUID_EQ:
		case F_DATE_EQ:
		case F_TIMESTAMP_EQ:
		case F_TIMESTAMPTZ_EQ:
			return true;
		case F_TEXTEQ:
			return OidIsValid(collation) && get_collation_isdeterministic(collation);
		default:
			return false;
	}
}

static Key *
find_key(List *keys, int relation, AttrNumber column, Id id)
{
	foreach_ptr(Key, key, keys)
	{
		if (key->relation == relation && key->column == column && shard_same_id(key->id, id))
			return key;
	}
	return NULL;
}

/* Those of these keys of its own level that the expression is, one for each Id */
static List *
keys_in(Level *level, List *keys, Node *expression)
{
	Var		   *var = (Var *) shard_without_casts(expression);
	RangeTblEntry *entry;
	List	   *found = NIL;

	if (!IsA(var, Var) || var->varlevelsup != 0)
		return NIL;
	entry = rt_fetch(var->varno, level->query->rtable);
	if (is_group_entry(entry))
		found = keys_in(level, keys, list_nth(group_expressions(entry), var->varattno - 1));
	foreach_ptr(Key, key, keys)
	{
		if (key->relation == var->varno && key->column == var->varattno && find_key(found, key->relation, key->column, key->id) == NULL)
			found = lappend(found, make_key(key->relation, key->column, key->nullable, key->id));
	}
	foreach_ptr(Key, key, found)
		key->nullable |= var->varnullingrels != NULL;
	return found;
}

static Key *
key_with_id(List *keys, Id id)
{
	foreach_ptr(Key, key, keys)
	{
		if (shard_same_id(key->id, id))
			return key;
	}
	return NULL;
}

/* Whether the expression is one of these keys of its own level, and its hash tells the shard */
Key *
shard_key_in(Level *level, List *keys, Node *expression)
{
	return key_with_id(keys_in(level, keys, expression), of_shard_key);
}

static List *
outer_keys_in(Level *level, Node *expression)
{
	Var		   *var = (Var *) shard_without_casts(expression);
	Var			own;

	if (!IsA(var, Var) || var->varlevelsup == 0 || (level = level_above(level, var->varlevelsup)) == NULL)
		return NIL;
	own = *var;
	own.varlevelsup = 0;
	return keys_in(level, level->keys, (Node *) &own);
}

static OpExpr *
as_key_equality(Node *condition)
{
	OpExpr	   *comparison = (OpExpr *) condition;

	return IsA(condition, OpExpr) && shard_is_key_equality(comparison->opno, comparison->inputcollid) ? comparison : NULL;
}

/* The condition holds only where the table's key has this value. */
bool
shard_is_only_key(Node *condition, int relation, AttrNumber key, Node *value)
{
	foreach_ptr(Node, conjunct, shard_conjuncts(condition))
	{
		OpExpr	   *equality = as_key_equality(conjunct);

		for (int side = 0; equality != NULL && side < 2; side++)
		{
			Var		   *var = (Var *) shard_without_casts(list_nth(equality->args, side));

			if (IsA(var, Var) && var->varlevelsup == 0 && var->varno == relation && var->varattno == key &&
				equal(shard_without_casts(list_nth(equality->args, 1 - side)), shard_without_casts(value)))
				return !contain_volatile_functions(value);
		}
	}
	return false;
}

/* This column of the index equals one value in each row that passes the conditions.  "expression": what it holds, or NULL. */
static bool
is_given(Relation index, int at, Node *expression, int relation, List *conditions)
{
	foreach_ptr(Node, condition, conditions)
	{
		OpExpr	   *equality = as_key_equality(condition);

		for (int side = 0; equality != NULL && side < 2; side++)
		{
			Var		   *var = (Var *) shard_without_casts(list_nth(equality->args, side));
			Node	   *value = shard_without_casts(list_nth(equality->args, 1 - side));
			bool		is_column = expression != NULL ? equal(var, shard_without_casts(expression)) :
				IsA(var, Var) && var->varlevelsup == 0 && var->varno == relation && var->varattno == index->rd_index->indkey.values[at];

			if (is_column && !contain_var_clause(value) && !contain_volatile_functions(value) &&
				op_in_opfamily(equality->opno, index->rd_opfamily[at]))
				return true;
		}
	}
	return false;
}

/* The conditions give all columns of the index, and imply its predicate. */
static bool
is_one_entry(Relation index, int relation, List *conditions)
{
	List	   *expressions = RelationGetIndexExpressions(index);
	List	   *predicate = RelationGetIndexPredicate(index);
	int			next = 0;

	ChangeVarNodes((Node *) list_make2(expressions, predicate), 1, relation, 0);
	for (int at = 0; at < index->rd_index->indnkeyatts; at++)
	{
		if (!is_given(index, at, index->rd_index->indkey.values[at] == 0 ? list_nth(expressions, next++) : NULL, relation, conditions))
			return false;
	}
	return predicate_implied_by(predicate, conditions, false);
}

/* As an index's expressions are simplified.  Those with subqueries are left out. */
static List *
simple_conditions(Query *query)
{
	List	   *conditions = NIL;

	foreach_ptr(Node, condition, shard_conjuncts(query->jointree->quals))
	{
		if (!checkExprHasSubLink(condition))
			conditions = list_concat(conditions, make_ands_implicit((Expr *) eval_const_expressions(NULL, copyObject(condition))));
	}
	return conditions;
}

/* WHERE names one row of a sharded table, by all columns of a unique index.  An index that only some shards have may make them disagree. */
bool
shard_names_one_row(Query *query, int relation)
{
	RangeTblEntry *entry = rt_fetch(relation, query->rtable);
	List	   *conditions;
	Relation	table;
	bool		found = false;

	if (entry->rtekind != RTE_RELATION || shard_rows_of(entry->relid).kind != ROWS_SHARDED || shard_has_heirs(entry->relid))
		return false;
	/* Simplifying turns "id = NULL" into a constant. */
	conditions = simple_conditions(query);
	foreach_ptr(Node, condition, conditions)
		found |= IsA(condition, Const) && (((Const *) condition)->constisnull || !DatumGetBool(((Const *) condition)->constvalue));
	table = relation_open(entry->relid, NoLock);
	foreach_oid(id, RelationGetIndexList(table))
	{
		Relation	index = index_open(id, AccessShareLock);

		found |= index->rd_index->indisunique && index->rd_index->indimmediate && index->rd_index->indisvalid &&
			is_one_entry(index, relation, conditions);
		index_close(index, AccessShareLock);
	}
	relation_close(table, NoLock);
	return found;
}

/* Rows that these clauses call equal are on one shard. */
bool
shard_groups_by_key(Level *level, List *keys, List *clauses, List *targets)
{
	foreach_node(SortGroupClause, clause, clauses)
	{
		Node	   *expression = get_sortgroupclause_expr(clause, targets);

		foreach_ptr(Key, key, keys_in(level, keys, expression))
		{
			if (!key->nullable && shard_is_key_equality(clause->eqop, exprCollation(expression)))
				return true;
		}
	}
	return false;
}

/*
 * Expressions
 */

/* Each call gives a value of its own, on whichever shard it runs. */
static bool
is_random(Oid function)
{
	char	   *name = get_func_name(function);

	return function == F_CLOCK_TIMESTAMP || function == F_GEN_RANDOM_UUID ||
		strncmp(name, "random", 6) == 0 || strncmp(name, "uuidv", 5) == 0;
}

/* A value travels without its compression, so these must run where it is stored. */
bool
shard_describes_storage(Oid function)
{
	return function == F_PG_COLUMN_SIZE || function == F_PG_COLUMN_COMPRESSION || function == F_PG_COLUMN_TOAST_CHUNK_ID;
}

/* A stable function of a user may read a table that only home has. */
static bool
needs_the_rest(Oid function, void *context)
{
	Level	   *level = context;
	char		volatility = func_volatile(function);
	char	   *name;

	if (volatility == PROVOLATILE_IMMUTABLE || level->is_policy || shard_describes_storage(function) ||
		(level->allows_own_id && shard_is_id_function(function)))
		return false;
	if (function >= FirstNormalObjectId)
		return !level->is_locking || volatility == PROVOLATILE_VOLATILE;
	if (volatility == PROVOLATILE_VOLATILE)
	{
		level->varies = true;
		return !level->allows_random || !is_random(function);
	}
	name = get_func_name(function);
	return shard_function_varies(function) || strncmp(name, "pg_", 3) == 0 || strncmp(name, "has_", 4) == 0 ||
		strstr(name, "_to_xml") != NULL || strstr(name, "_description") != NULL;
}

bool
shard_can_call(Level *level, Oid function)
{
	return !needs_the_rest(function, level);
}

static bool
is_out_of_reach(Level *level, Var *var)
{
	Level	   *own = level_above(level, var->varlevelsup);

	return own == NULL || !(bms_is_member(var->varno, own->relations) ||
							is_group_entry(rt_fetch(var->varno, own->query->rtable)));
}

static bool
find_obstacle(Node *node, Level *level)
{
	if (node == NULL)
		return false;
	if (!level->allows_own_id && shard_tests_own_version(node))
	{
		bool		found;

		level->allows_own_id = true;
		found = find_obstacle(node, level);
		level->allows_own_id = false;
		return found;
	}
	switch (nodeTag(node))
	{
		case T_Var:
			return is_out_of_reach(level, (Var *) node) || (((Var *) node)->varattno == TableOidAttributeNumber && !level->is_policy);
		case T_Query:
			return place_of_query(level, (Query *) node).share != SHARE_ALL;
		case T_Const:
		case T_Param:
		case T_FuncExpr:
		case T_RelabelType:
		case T_CoerceViaIO:
			if (shard_is_object_id(exprType(node)))
				return true;
			break;
		case T_Aggref:
			if (((Aggref *) node)->agglevelsup > 0)
				return true;
			level->varies |= !shard_ignores_order((Aggref *) node);
			break;
		case T_GroupingFunc:
			if (((GroupingFunc *) node)->agglevelsup > 0)
				return true;
			break;
		case T_SubLink:
			if (((SubLink *) node)->subLinkType == ARRAY_SUBLINK)
			{
				Place		place = place_of_query(level, (Query *) ((SubLink *) node)->subselect);

				/* Each copy of a reference table has its own order. */
				return place.share != SHARE_ALL || (!place.pinned && shard_reads_rows(node, &(RowsKind) {ROWS_REFERENCE}));
			}
			break;
		case T_CurrentOfExpr:
		case T_MergeSupportFunc:
		case T_NextValueExpr:
			return true;
		default:
			break;
	}
	return check_functions_in_node(node, needs_the_rest, level) ||
		expression_tree_walker(node, find_obstacle, level);
}

/* The shard that has a row of this level gets the value that one server would. */
bool
shard_can_compute(Level *level, Node *expression)
{
	return !find_obstacle(expression, level);
}

/* The same for a condition, where null and false are alike.  So "key IN (SELECT key ...)" needs only one shard. */
bool
shard_can_filter(Level *level, Node *condition)
{
	SubLink    *link = (SubLink *) condition;
	OpExpr	   *test;
	Param	   *column;
	Place		place;

	if (!IsA(link, SubLink) || link->subLinkType != ANY_SUBLINK || (test = as_key_equality(link->testexpr)) == NULL)
		return shard_can_compute(level, condition);
	if (!shard_can_compute(level, link->testexpr))
		return false;
	place = place_of_query(level, (Query *) link->subselect);
	column = (Param *) shard_without_casts(lsecond(test->args));
	if (place.share != SHARE_PART)
		return place.share == SHARE_ALL;
	foreach_ptr(Key, key, keys_in(level, level->keys, linitial(test->args)))
	{
		if (IsA(column, Param) && column->paramkind == PARAM_SUBLINK && find_key(place.keys, 0, column->paramid, key->id) != NULL)
			return true;
	}
	return false;
}

static bool
can_filter_all(Level *level, List *conditions)
{
	foreach_ptr(Node, condition, conditions)
	{
		if (!shard_can_filter(level, condition))
			return false;
	}
	return true;
}

/*
 * Joins
 */

List *
shard_conjuncts(Node *condition)
{
	List	   *all = NIL;

	check_stack_depth();
	if (!is_andclause(condition))
		return condition == NULL ? NIL : list_make1(condition);
	foreach_ptr(Node, each, ((BoolExpr *) condition)->args)
		all = list_concat(all, shard_conjuncts(each));
	return all;
}

/* Inner joins become one list of members: tables, subqueries and outer joins. */
void
shard_flatten_joins(Node *node, List **members, List **conditions)
{
	check_stack_depth();
	if (IsA(node, FromExpr))
	{
		foreach_ptr(Node, each, ((FromExpr *) node)->fromlist)
			shard_flatten_joins(each, members, conditions);
		*conditions = list_concat(*conditions, shard_conjuncts(((FromExpr *) node)->quals));
	}
	else if (IsA(node, JoinExpr) && ((JoinExpr *) node)->jointype == JOIN_INNER)
	{
		shard_flatten_joins(((JoinExpr *) node)->larg, members, conditions);
		shard_flatten_joins(((JoinExpr *) node)->rarg, members, conditions);
		*conditions = list_concat(*conditions, shard_conjuncts(((JoinExpr *) node)->quals));
	}
	else
		*members = lappend(*members, node);
}

/* Of "column = constant" or the reverse: where the constant is.  Else -1. */
static int
side_of_constant(Node *condition)
{
	OpExpr	   *equality = (OpExpr *) condition;

	for (int side = 0; IsA(equality, OpExpr) && list_length(equality->args) == 2 && side < 2; side++)
	{
		Node	   *value = strip_implicit_coercions(list_nth(equality->args, side));

		if (IsA(value, Const) || (IsA(value, Param) && ((Param *) value)->paramkind == PARAM_EXTERN))
			return side;
	}
	return -1;
}

/* From "a = b" and the fact "a = 5" follows "b = 5".  The planner would find that, but only in the rest. */
static Expr *
implied_by(OpExpr *equality, OpExpr *fact, int side)
{
	int			constant = side_of_constant((Node *) fact);
	Oid			types[2];
	Oid			fact_types[2];

	if (constant < 0 || equality->inputcollid != fact->inputcollid ||
		!equal(list_nth(equality->args, side), list_nth(fact->args, 1 - constant)))
		return NULL;
	op_input_types(equality->opno, &types[0], &types[1]);
	op_input_types(fact->opno, &fact_types[0], &fact_types[1]);
	foreach_oid(family, get_mergejoin_opfamilies(equality->opno))
	{
		Oid			operator = get_opfamily_member(family, types[1 - side], fact_types[constant], BTEqualStrategyNumber);

		if (family < FirstNormalObjectId && OidIsValid(operator) && !IsPolymorphicType(types[0]) &&
			get_op_opfamily_strategy(fact->opno, family) == BTEqualStrategyNumber)
			return make_opclause(operator, BOOLOID, false, list_nth(equality->args, 1 - side),
								 list_nth(fact->args, constant), InvalidOid, equality->inputcollid);
	}
	return NULL;
}

List *
shard_implied_conditions(List *equalities, List *facts)
{
	List	   *implied = NIL;

	foreach_ptr(Node, fact, facts)
	{
		foreach_ptr(OpExpr, equality, side_of_constant(fact) < 0 ? NIL : equalities)
		{
			bool		joins = IsA(equality, OpExpr) && list_length(equality->args) == 2 &&
				side_of_constant((Node *) equality) < 0 && !contain_subplans((Node *) equality);

			CHECK_FOR_INTERRUPTS();
			for (int side = 0; joins && side < 2; side++)
			{
				Expr	   *condition = implied_by(equality, (OpExpr *) fact, side);

				if (condition != NULL)
					implied = lappend(implied, condition);
			}
		}
	}
	return implied;
}

/* The column equals a key.  So it is one, and so are all keys of the part that it is a key of. */
static void
add_key(Var *var, Id id, List **keys, List **parts)
{
	*keys = lappend(*keys, make_key(var->varno, var->varattno, false, id));
	foreach_ptr(Place, part, *parts)
	{
		if (find_key(part->keys, var->varno, var->varattno, id) != NULL)
		{
			*keys = list_concat(*keys, part->keys);
			*parts = foreach_delete_current(*parts, part);
		}
	}
}

/* Follows equalities from these keys, or from those of outer rows.  True: all parts were reached. */
static bool
reaches_parts(Level *level, List **keys, List *parts, List *conditions, bool from_outside)
{
	int			before;

	parts = list_copy(parts);
	do
	{
		CHECK_FOR_INTERRUPTS();
		before = list_length(*keys);
		foreach_ptr(Node, condition, conditions)
		{
			OpExpr	   *equality = as_key_equality(condition);

			for (int side = 0; equality != NULL && side < 2; side++)
			{
				Node	   *from = list_nth(equality->args, side);
				Var		   *to = (Var *) shard_without_casts(list_nth(equality->args, 1 - side));

				if (!IsA(to, Var) || to->varlevelsup != 0 || !bms_is_member(to->varno, level->relations))
					continue;
				foreach_ptr(Key, key, list_concat(keys_in(level, *keys, from), from_outside ? outer_keys_in(level, from) : NIL))
				{
					if (find_key(*keys, to->varno, to->varattno, key->id) == NULL)
						add_key(to, key->id, keys, &parts);
				}
			}
		}
	} while (list_length(*keys) > before);
	return parts == NIL;
}

/*
 * An inner join.  It takes only equalities from the conditions: the caller must
 * see to it that the shards apply those.  The level gets the members' keys.
 */
Place
shard_place_of_join(Level *level, List *members, List *conditions)
{
	Place		result = {SHARE_ALL};
	List	   *parts = NIL;

	foreach_ptr(Node, member, members)
	{
		Place	   *place = palloc_object(Place);

		*place = place_of_member(level, member);
		if (place->share == SHARE_UNKNOWN)
			return unknown;
		if (place->share == SHARE_PART)
			parts = lappend(parts, place);
		result.pinned |= place->pinned;
	}
	if (reaches_parts(level, &result.keys, parts, conditions, true))
		result.pinned |= parts != NIL;
	else
	{
		/* An outer row's key says nothing about where the rows of a part are. */
		result = (Place) {SHARE_PART, list_copy(((Place *) linitial(parts))->keys)};
		if (!reaches_parts(level, &result.keys, list_delete_first(parts), conditions, false))
			return unknown;
	}
	level->keys = list_concat(level->keys, result.keys);
	return result;
}

static Place
place_of_tree(Level *level, Node *tree)
{
	List	   *members = NIL;
	List	   *conditions = NIL;
	Place		place;

	shard_flatten_joins(tree, &members, &conditions);
	place = shard_place_of_join(level, members, conditions);
	return place.share != SHARE_UNKNOWN && can_filter_all(level, conditions) ? place : unknown;
}

static bool
compares_keys(Level *level, List *conditions, List *left, List *right)
{
	foreach_ptr(Node, condition, conditions)
	{
		OpExpr	   *equality = as_key_equality(condition);

		for (int side = 0; equality != NULL && side < 2; side++)
		{
			foreach_ptr(Key, key, keys_in(level, left, list_nth(equality->args, side)))
			{
				if (key_with_id(keys_in(level, right, list_nth(equality->args, 1 - side)), key->id) != NULL)
					return true;
			}
		}
	}
	return false;
}

static Place
place_of_outer_join(Level *level, JoinExpr *join)
{
	List	   *conditions = shard_conjuncts(join->quals);
	Place		left = place_of_tree(level, join->larg);
	Place		right = left.share == SHARE_UNKNOWN ? unknown : place_of_tree(level, join->rarg);

	if (right.share == SHARE_UNKNOWN || !can_filter_all(level, conditions))
		return unknown;
	if (left.share == SHARE_ALL && right.share == SHARE_ALL)
		return (Place) {SHARE_ALL, NIL, left.pinned || right.pinned};
	if (left.share == SHARE_PART && right.share == SHARE_PART)
		return compares_keys(level, conditions, left.keys, right.keys) ?
			(Place) {SHARE_PART, list_concat_copy(left.keys, right.keys)} : unknown;
	if (left.share == SHARE_PART)
		return join->jointype == JOIN_LEFT ? left : unknown;
	return join->jointype == JOIN_RIGHT ? right : unknown;
}

/* It is computed once, so random values would differ between the shards. */
static bool
is_same_on_all(Level *level, Node *expression)
{
	Level		own = *level;

	own.varies = false;
	return shard_can_compute(&own, expression) && !own.varies;
}

/* A query's table is locked, and an unchecked NOT NULL counts as none. */
static bool
is_never_null(Oid relation, AttrNumber column)
{
	Relation	table = relation_open(relation, NoLock);
	bool		result = is_valid_not_null(RelationGetDescr(table), column - 1);

	relation_close(table, NoLock);
	return result;
}

/* The xmin of a reference table is that of home's copy, so only the rest can read it. */
static bool
reads_xmin(Query *query, RangeTblEntry *entry)
{
	return entry->perminfoindex != 0 &&
		bms_is_member(MinTransactionIdAttributeNumber - FirstLowInvalidHeapAttributeNumber,
					  getRTEPermissionInfo(query->rteperminfos, entry)->selectedCols);
}

/* While a policy is judged, it doesn't matter where this transaction has its rows for the moment. */
static enum
{
	IDS_AS_IN_TRANSACTION, IDS_ALWAYS, IDS_NEVER
}			use_of_ids = IDS_AS_IN_TRANSACTION;

/* See orphans/loose_links.c. */
static bool
may_use_ids(void)
{
	const char *value = GetConfigOption(WITHOUT_IDS_NAME, true, false);

	if (use_of_ids != IDS_AS_IN_TRANSACTION)
		return use_of_ids == IDS_ALWAYS;
	return value == NULL || strcmp(value, "on") != 0;
}

/* The table is sharded. */
static List *
keys_of_table(RangeTblEntry *entry, int relation)
{
	Rows		rows = shard_rows_of(entry->relid);
	List	   *keys;

	keys = rows.key == InvalidAttrNumber ? NIL : list_make1(make_key(relation, rows.key, false, of_shard_key));
	foreach_ptr(IdColumn, each, may_use_ids() ? shard_id_columns(entry->relid) : NIL)
		keys = lappend(keys, make_key(relation, each->column, !is_never_null(entry->relid, each->column), each->id));
	return keys;
}

/*
 * Whether a policy of this table needs only those rows of sharded tables that are on
 * the shard of its own row.  The guards watch what its functions read.
 */
bool
shard_is_local_policy(Query *query, int relation, Node *condition)
{
	RangeTblEntry *entry = rt_fetch(relation, query->rtable);
	Level		level = {.query = query, .relations = bms_make_singleton(relation), .is_policy = true};

	check_stack_depth();
	if (is_andclause(condition) || is_orclause(condition))
	{
		foreach_ptr(Node, part, ((BoolExpr *) condition)->args)
		{
			if (!shard_is_local_policy(query, relation, part))
				return false;
		}
		return true;
	}
	if (shard_rows_of(entry->relid).kind == ROWS_SHARDED)
		level.keys = keys_of_table(entry, relation);
	return !shard_reads_rows(condition, &(RowsKind) {ROWS_SHARDED}) || shard_can_filter(&level, condition);
}

/* The same for a condition as it is stored.  "with_links": all rows are with their parents, as they must be at a commit. */
bool
shard_is_local_stored_policy(Oid relation, Node *condition, bool with_links)
{
	ParseState *state = make_parsestate(NULL);
	Relation	table = relation_open(relation, AccessShareLock);
	Query	   *query = makeNode(Query);
	volatile bool is_local = false;

	(void) addRangeTableEntryForRelation(state, table, AccessShareLock, NULL, true, true);
	relation_close(table, NoLock);
	query->commandType = CMD_SELECT;
	query->canSetTag = query->hasSubLinks = true;
	query->rtable = state->p_rtable;
	query->rteperminfos = state->p_rteperminfos;
	query->jointree = shard_from_one(1);
	query->jointree->quals = copyObject(condition);
	AcquireRewriteLocks(query, true, false);
	query = linitial_node(Query, QueryRewrite(query));
	with_override(use_of_ids, with_links ? IDS_ALWAYS : IDS_NEVER, is_local = shard_is_local_policy(query, 1, query->jointree->quals));
	return is_local;
}

static Place
place_of_table(Level *level, RangeTblEntry *entry, int relation)
{
	Rows		rows = shard_rows_of(entry->relid);
	TableSampleClause *sample = entry->tablesample;

	if (relation == level->query->resultRelation)
		return unknown;
	if (rows.kind == ROWS_REFERENCE && sample == NULL && !reads_xmin(level->query, entry))
		return (Place) {SHARE_ALL};
	if (rows.kind != ROWS_SHARDED)
		return unknown;
	/* The built-in methods take a share of the rows.  Others may take a number. */
	if (sample != NULL && (sample->tsmhandler >= FirstNormalObjectId || !is_same_on_all(level, (Node *) sample)))
		return unknown;
	return (Place) {SHARE_PART, keys_of_table(entry, relation)};
}

static Place
place_of_entry(Level *level, int relation)
{
	RangeTblEntry *entry = rt_fetch(relation, level->query->rtable);
	Place		place;

	switch (entry->rtekind)
	{
		case RTE_RELATION:
			return place_of_table(level, entry, relation);
		case RTE_SUBQUERY:
			place = place_of_query(level, entry->subquery);
			foreach_ptr(Key, key, place.keys)
				key->relation = relation;
			return place;
		case RTE_NAMEDTUPLESTORE:
			return shard_piece_number(entry) >= 0 && strncmp(entry->enrname, SHARED_NAME, strlen(SHARED_NAME)) == 0 ?
				(Place) {SHARE_ALL} : unknown;
		case RTE_FUNCTION:
		case RTE_TABLEFUNC:
		case RTE_VALUES:
			return is_same_on_all(level, (Node *) list_make3(entry->functions, entry->tablefunc, entry->values_lists)) ?
				(Place) {SHARE_ALL} : unknown;
		default:
			return unknown;
	}
}

static Place
place_of_member(Level *level, Node *member)
{
	Place		place;

	check_stack_depth();
	CHECK_FOR_INTERRUPTS();
	if (IsA(member, JoinExpr))
		return place_of_outer_join(level, (JoinExpr *) member);
	place = place_of_entry(level, castNode(RangeTblRef, member)->rtindex);
	level->relations = bms_add_member(level->relations, ((RangeTblRef *) member)->rtindex);
	level->keys = list_concat(level->keys, place.keys);
	return place;
}

/*
 * Queries
 */

/* A column stays a key only if no arm is cast. */
static Place
place_of_union(Level *level, Node *node)
{
	SetOperationStmt *operation = (SetOperationStmt *) node;
	SetOperationStmt *top = (SetOperationStmt *) level->query->setOperations;
	Place		left;
	Place		right;

	check_stack_depth();
	if (IsA(node, RangeTblRef))
	{
		Query	   *arm = rt_fetch(((RangeTblRef *) node)->rtindex, level->query->rtable)->subquery;

		left = place_of_query(level, arm);
		level->relations = bms_add_member(level->relations, ((RangeTblRef *) node)->rtindex);
		foreach_ptr(Key, key, left.keys)
		{
			if (exprType((Node *) get_tle_by_resno(arm->targetList, key->column)->expr) !=
				list_nth_oid(top->colTypes, key->column - 1))
				left.keys = foreach_delete_current(left.keys, key);
		}
		return left;
	}
	if (operation->op != SETOP_UNION || !operation->all)
		return unknown;
	left = place_of_union(level, operation->larg);
	right = place_of_union(level, operation->rarg);
	if (left.share != right.share)
		return unknown;
	foreach_ptr(Key, key, left.keys)
	{
		Key		   *other = find_key(right.keys, 0, key->column, key->id);

		if (other == NULL || list_nth_oid(operation->colTypes, key->column - 1) != list_nth_oid(top->colTypes, key->column - 1))
			left.keys = foreach_delete_current(left.keys, key);
		else
			key->nullable |= other->nullable;
	}
	left.pinned |= right.pinned;
	return left;
}

/* Which rows it gives may depend on the order in which it meets them. */
bool
shard_picks_rows(Query *query)
{
	return query->limitCount != NULL || query->limitOffset != NULL || query->hasDistinctOn || query->hasWindowFuncs;
}

static bool
can_compute_clauses(Level *level)
{
	Query	   *query = level->query;
	List	   *all = list_make4(query->targetList, query->havingQual, query->limitCount, query->limitOffset);

	foreach_node(WindowClause, window, query->windowClause)
		all = lappend(lappend(all, window->startOffset), window->endOffset);
	foreach_node(RangeTblEntry, entry, query->rtable)
		all = lappend(all, group_expressions(entry));
	return shard_can_compute(level, (Node *) all);
}

static bool
spans_shards(Level *level, List *keys)
{
	Query	   *query = level->query;

	if (query->groupingSets != NIL ||
		((query->hasAggs || query->groupClause != NIL || query->havingQual != NULL) &&
		 !shard_groups_by_key(level, keys, query->groupClause, query->targetList)))
		return true;
	foreach_node(WindowClause, window, query->windowClause)
	{
		if (!shard_groups_by_key(level, keys, window->partitionClause, query->targetList))
			return true;
	}
	return false;
}

/*
 * The level's query without its ORDER BY, LIMIT, DISTINCT and row locks.
 * *is_cut: one of the first three needs the rows of all shards.
 */
Place
shard_place_below_cut(Level *level, bool *is_cut)
{
	Query	   *query = level->query;
	Place		place;
	List	   *keys;

	if (query->commandType != CMD_SELECT || query->cteList != NIL)
		return unknown;
	place = query->setOperations != NULL ? place_of_union(level, query->setOperations) :
		place_of_tree(level, (Node *) query->jointree);
	if (place.share == SHARE_UNKNOWN || !can_compute_clauses(level))
		return unknown;
	if (place.share == SHARE_ALL)
		return (Place) {SHARE_ALL, NIL, place.pinned};
	*is_cut = query->sortClause != NIL || query->limitCount != NULL || query->limitOffset != NULL;
	if (query->setOperations != NULL)
		return place;
	keys = place.keys;
	if (spans_shards(level, keys))
		return unknown;
	*is_cut |= query->distinctClause != NIL &&
		!shard_groups_by_key(level, keys, query->distinctClause, query->targetList);
	place.keys = NIL;
	foreach_node(TargetEntry, target, query->targetList)
	{
		foreach_ptr(Key, key, target->resjunk ? NIL : keys_in(level, keys, (Node *) target->expr))
			place.keys = lappend(place.keys, make_key(0, target->resno, key->nullable, key->id));
	}
	return place;
}

/* A subquery.  Its order counts: an aggregate or the client may rely on it. */
static Place
place_of_query(Level *outer, Query *query)
{
	Level		level = {.query = query, .outer = outer, .is_locking = outer->is_locking, .is_policy = outer->is_policy};
	bool		is_cut = false;
	bool		locks_by_itself = query->rowMarks != NIL && (query->hasForUpdate || !level.is_locking);
	Place		place = locks_by_itself ? unknown : shard_place_below_cut(&level, &is_cut);

	if (place.share == SHARE_ALL && !place.pinned && (level.varies || shard_picks_rows(query)))
		return unknown;
	return is_cut ? unknown : place;
}
