/*-------------------------------------------------------------------------
 *
 * conditions.c
 *	  Find the values to which conditions confine one table.
 *
 * A condition pins a table if it compares the table's key or one of its ids
 * (catalog/id_columns.c) with a value that is known when the query starts, or with the
 * same kind of column of a pinned table.  Each alternative of an OR must do so, or have
 * no columns.  Such an alternative is a "premise": the pins hold only while it is false.
 *
 * A table that can't be pinned may still be "limited", which is enough for a function that
 * declared code calls.  That is so if a condition gives its key, or a column of a unique
 * index or of a link, and if a foreign key joins it to a limited table.  promises.c then
 * checks its scans.
 *
 * Whatever this file doesn't understand confines nothing, which only costs a call.
 *
 * Runs in backends of a shard.  Locks: AccessShareLock on the tables of the query, which
 * it holds already.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/sysattr.h"
#include "access/table.h"
#include "catalog/pg_index.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/locality/locality.h"
#include "sharding/planner/planner.h"
#include "sharding/state/state.h"

/* promises.c can check a look-up by an identifying column only if each alternative of an OR is one. */
typedef enum LookUps
{
	LOOK_UPS_ALLOWED,
	LOOK_UPS_NONE,
	LOOK_UPS_ONLY,
} LookUps;

/* One use of a sharded table, and how we try to confine it */
typedef struct Use
{
	Scope	   *scope;
	int			relation;
	Method		method;
	bool		is_alternative; /* the condition is below an OR, so one server may never compute its values */
	bool		follows_links;	/* the conditions are policies, so they refer to no outer query */
	LookUps		look_ups;
} Use;

/* "column = value", or "column = ANY (value)" */
typedef struct Comparison
{
	AttrNumber	column;
	Node	   *value;
	PinForm		form;
	Oid			type;
} Comparison;

/* Where a value comes from, after we have followed it through subqueries */
typedef struct Origin
{
	Scope	   *scope;
	Node	   *value;
	RangeTblEntry *entry;		/* if the value is a column that leads no further */
	bool		is_combined;	/* it is a column of the scope's set operation */
	Reach		reach;			/* of the column's table */
} Origin;

typedef enum Confinement
{
	CONFINED_NOT,
	CONFINED_BY_PREMISES,		/* no row passes while they are false */
	CONFINED,
} Confinement;

static Confinement confinement_by(Use use, Node *test, List **values);

void
shard_add_pin(List **values, Pin pin)
{
	*values = lappend(*values, list_make2(copyObject(pin.value), list_make5_oid(pin.form, pin.type, pin.id.table, pin.id.column, pin.new_row_of)));
}

Pin
shard_read_pin(List *pin)
{
	List	   *numbers = lsecond(pin);

	return (Pin) {linitial(pin), linitial_oid(numbers), lsecond_oid(numbers), {lthird_oid(numbers), lfourth_oid(numbers)}, llast_oid(numbers)};
}

/*
 * Columns
 */

/* Is this column the key of a sharded table, or an id?  For the key, "id" is all zero. */
bool
shard_places_rows(Oid table, AttrNumber column, Id *id)
{
	Rows		rows = shard_rows_of(table);

	*id = (Id) {0};
	if (rows.kind != ROWS_SHARDED || column <= 0)
		return false;
	if (column == rows.key)
		return true;
	foreach_ptr(IdColumn, each, shard_id_columns(table))
	{
		if (each->column == column)
			*id = each->id;
	}
	return OidIsValid(id->table);
}

/* The table's foreign keys whose parents are on the shard of their children */
static List *
links_of(Oid relation)
{
	Relation	table = table_open(relation, AccessShareLock);
	List	   *links = NIL;

	foreach_node(ForeignKeyCacheInfo, key, copyObject(RelationGetFKeyList(table)))
	{
		if (shard_rows_of(key->confrelid).kind == ROWS_SHARDED && !shard_is_far(key->conoid))
			links = lappend(links, key);
	}
	table_close(table, AccessShareLock);
	return links;
}

/* The columns of the table's unique indexes and links.  Applications look rows up by them, also if they are only a part. */
Bitmapset *
shard_identifying_columns(Oid relation)
{
	Relation	table = table_open(relation, AccessShareLock);
	Bitmapset  *columns = NULL;

	foreach_oid(index, RelationGetIndexList(table))
	{
		HeapTuple	row = SearchSysCacheCopy1(INDEXRELID, ObjectIdGetDatum(index));
		Form_pg_index form = row != NULL ? (Form_pg_index) GETSTRUCT(row) : NULL;

		for (int i = 0; form != NULL && form->indisunique && i < form->indnkeyatts; i++)
			columns = bms_add_member(columns, Max(form->indkey.values[i], 0));
	}
	table_close(table, AccessShareLock);
	foreach_node(ForeignKeyCacheInfo, key, links_of(relation))
	{
		for (int i = 0; i < key->nkeys; i++)
			columns = bms_add_member(columns, key->conkey[i]);
	}
	return bms_del_member(columns, 0);
}

/* Does a link lead from the one column to the other?  Both tables are sharded. */
bool
shard_refers_to(Id child, Id parent)
{
	foreach_node(ForeignKeyCacheInfo, key, links_of(child.table))
	{
		for (int i = 0; key->confrelid == parent.table && i < key->nkeys; i++)
		{
			if (key->conkey[i] == child.column && key->confkey[i] == parent.column)
				return true;
		}
	}
	return false;
}

static Oid
table_of(Use use)
{
	return rt_fetch(use.relation, use.scope->query->rtable)->relid;
}

/* Returns the number of the use's column that this expression is, or 0.  It stands "depth" levels below the use. */
static AttrNumber
column_of(Use use, Node *node, int depth)
{
	Var		   *var = (Var *) shard_without_casts(node);

	return IsA(var, Var) && var->varlevelsup == depth && var->varno == use.relation ? var->varattno : 0;
}

static Scope *
scope_above(Scope *scope, int levels)
{
	for (; scope != NULL && levels > 0; levels--)
		scope = scope->outer;
	return scope;
}

/* Goes on with a column of a query inside "outer".  Returns false if that leads no further. */
static bool
enter(Origin *origin, Scope *outer, Query *query, AttrNumber column, Reach reach)
{
	TargetEntry *target = get_tle_by_resno(query->commandType == CMD_SELECT ? query->targetList : query->returningList, column);

	if (target == NULL)
		return false;
	origin->scope = palloc_object(Scope);
	*origin->scope = (Scope) {query, outer, outer->found,.is_assumed = true};
	origin->value = (Node *) target->expr;
	origin->entry = NULL;
	origin->is_combined = query->setOperations != NULL;
	origin->reach = Max(origin->reach, outer->is_trial ? REACH_ANY : reach);
	return !origin->is_combined;
}

/* A subquery that sees the tables beside it may be pinned only by those, so it can't pin them in turn. */
static bool
follow(Origin *origin)
{
	Var		   *var = (Var *) (origin->value = shard_without_casts(origin->value));
	Scope	   *scope = IsA(var, Var) && var->varattno > 0 ? scope_above(origin->scope, var->varlevelsup) : NULL;
	RangeTblEntry *entry;

	if (IsA(var, SubLink) && ((SubLink *) var)->subLinkType == EXPR_SUBLINK)
		return enter(origin, origin->scope, (Query *) ((SubLink *) var)->subselect, 1, REACH_ANY);
	if (scope == NULL)
		return false;
	origin->scope = scope;
	entry = rt_fetch(var->varno, scope->query->rtable);
	if (is_group_entry(entry))
	{
		origin->value = list_nth(group_expressions(entry), var->varattno - 1);
		return true;
	}
	if (entry->rtekind == RTE_SUBQUERY)
		return enter(origin, scope, entry->subquery, var->varattno, entry->lateral ? REACH_ANY : REACH_PINNED);
	origin->entry = entry;
	if (entry->rtekind == RTE_RELATION && !scope->is_assumed && !bms_is_member(var->varno, scope->pinned))
		origin->reach = REACH_ANY;
	scope = entry->rtekind == RTE_CTE ? scope_above(scope, entry->ctelevelsup) : NULL;
	foreach_node(CommonTableExpr, cte, scope != NULL ? scope->query->cteList : NIL)
	{
		if (strcmp(cte->ctename, entry->ctename) == 0)
			return enter(origin, scope, (Query *) cte->ctequery, var->varattno, REACH_LIMITED);
	}
	return false;
}

static Origin
origin_of(Scope *scope, Node *value)
{
	Origin		origin = {scope, value};

	while (follow(&origin))
		CHECK_FOR_INTERRUPTS();
	return origin;
}

/* The column of a sharded table or of its transition table that this is.  Otherwise all zero. */
static Id
sharded_column(Origin origin)
{
	if (origin.entry == NULL || (origin.entry->rtekind != RTE_RELATION && origin.entry->rtekind != RTE_NAMEDTUPLESTORE) ||
		shard_rows_of(origin.entry->relid).kind != ROWS_SHARDED)
		return (Id) {0};
	return (Id) {origin.entry->relid, ((Var *) origin.value)->varattno};
}

/* The types of a column and of a value that shard_key_is_here() and the index of an id accept */
static Oid
key_type_of(Oid type)
{
	type = getBaseType(type);
	return type == VARCHAROID ? TEXTOID : type;
}

/* A pin rests on this column's rows being here.  That may change for rows that the statement writes, or has written. */
static void
rely_on(Origin origin, List **values)
{
	Var		   *var = (Var *) origin.value;
	Scope	   *scope = origin.scope;
	Id			id;

	if (var->varno == scope->query->resultRelation && scope->is_assumed)
		scope->found->joined_writes = list_append_unique_ptr(scope->found->joined_writes, scope->query);
	else if (var->varno == scope->query->resultRelation)
		scope->joined_columns = bms_add_member(scope->joined_columns, var->varattno);
	if (origin.entry->rtekind == RTE_NAMEDTUPLESTORE && shard_places_rows(origin.entry->relid, var->varattno, &id))
		shard_add_pin(values, (Pin) {(Node *) list_make2(makeString(origin.entry->enrname), makeInteger(var->varattno)),
					  FORM_VALUE, key_type_of(var->vartype), id});
}

/* Is this value the key, or this id, of rows on this shard? */
bool
shard_is_pinned_column(Scope *scope, Node *value, Id id, List **values)
{
	Origin		origin = origin_of(scope, value);
	Id			column = sharded_column(origin);
	Id			other;

	if (origin.reach != REACH_PINNED || !shard_places_rows(column.table, column.column, &other) || !shard_same_id(id, other))
		return false;
	scope->found->pins.uses_links |= OidIsValid(id.table);
	rely_on(origin, values);
	return true;
}

/* Does the same key or a link join this column to one of a limited table? */
static bool
is_linked(Id own, Origin origin, List **values)
{
	Id			column = sharded_column(origin);
	Id			ids[2];

	if (origin.reach == REACH_ANY || !OidIsValid(column.table))
		return false;
	if (!(shard_places_rows(own.table, own.column, &ids[0]) && shard_places_rows(column.table, column.column, &ids[1]) &&
		  shard_same_id(ids[0], ids[1])) && !shard_refers_to(own, column) && !shard_refers_to(column, own))
		return false;
	rely_on(origin, values);
	return true;
}

/* The same for any value.  The arm of a recursive query may pass on what the other arm gives. */
static bool
has_limited_partner(Id own, Origin origin, List **values)
{
	if (!origin.is_combined || origin.reach == REACH_ANY || !IsA(origin.value, Var))
		return is_linked(own, origin, values);
	foreach_node(RangeTblEntry, arm, origin.scope->query->rtable)
	{
		Origin		part = {0};

		if (arm->rtekind != RTE_SUBQUERY || !enter(&part, origin.scope, arm->subquery, ((Var *) origin.value)->varattno, REACH_PINNED))
			return false;
		part = origin_of(part.scope, part.value);
		if (!(part.is_combined && part.scope->query == origin.scope->query && equal(part.value, origin.value)) && !is_linked(own, part, values))
			return false;
	}
	return true;
}

/*
 * Values
 */

/* Replaces "(SELECT value)" by the value. */
static Node *
without_selects(Node *node, void *context)
{
	Query	   *query = node != NULL && IsA(node, SubLink) ? (Query *) ((SubLink *) node)->subselect : NULL;

	if (query == NULL)
		return expression_tree_mutator(node, without_selects, context);
	if (((SubLink *) node)->subLinkType == EXPR_SUBLINK && query->rtable == NIL && query->jointree->quals == NULL && query->havingQual == NULL &&
		!query->hasAggs && !query->hasWindowFuncs && !query->hasTargetSRFs && query->limitCount == NULL && query->limitOffset == NULL)
		return without_selects((Node *) linitial_node(TargetEntry, query->targetList)->expr, context);
	return node;
}

static bool
depends_on_rows(Node *node, void *context)
{
	if (node == NULL)
		return false;
	return IsA(node, Var) || IsA(node, SubLink) || IsA(node, Aggref) || IsA(node, WindowFunc) || IsA(node, GroupingFunc) ||
		IsA(node, MergeSupportFunc) || IsA(node, CurrentOfExpr) || (IsA(node, Param) && ((Param *) node)->paramkind != PARAM_EXTERN) ||
		expression_tree_walker(node, depends_on_rows, context);
}

/*
 * A function is volatile unless its author says otherwise, so we look into the simple
 * ones as the planner does.  call_stack.c would keep it from inlining those of policies.
 */
static bool
is_volatile(Node *value)
{
	Node	   *volatile inlined = NULL;

	if (!contain_volatile_functions(value))
		return false;
	with_override(needs_fmgr_hook, NULL, inlined = eval_const_expressions(NULL, copyObject(value)));
	return contain_volatile_functions(inlined);
}

static bool
is_known_at_start(Node *value)
{
	return !depends_on_rows(value, NULL) && !expression_returns_set(value) && !is_volatile(value);
}

static bool
may_raise(Oid function, void *context)
{
	return !get_func_leakproof(function) || func_volatile(function) != PROVOLATILE_IMMUTABLE;
}

/* We compute a value before the query runs.  If one server might never compute it, that must not raise an error. */
static bool
may_fail(Node *node, void *context)
{
	if (node == NULL)
		return false;
	switch (nodeTag(node))
	{
		case T_CoerceViaIO:
			if (exprType(node) != TEXTOID)
				return true;
			break;
		case T_FuncExpr:
		case T_OpExpr:
			if (check_functions_in_node(node, may_raise, NULL))
				return true;
			break;
		case T_Const:
		case T_Param:
		case T_RelabelType:
		case T_ArrayExpr:
		case T_BoolExpr:
		case T_BooleanTest:
		case T_NullTest:
		case T_List:
			break;
		default:
			return true;
	}
	return expression_tree_walker(node, may_fail, context);
}

/* Can this be computed before the query runs, whether or not one server would ever compute it? */
bool
shard_is_harmless_value(Node *value)
{
	return !may_fail(value, NULL) && is_known_at_start(value);
}

static bool
is_key_type(Oid type)
{
	return shard_is_integer(type) || type == TEXTOID || type == UUIDOID || type == DATEOID ||
		type == TIMESTAMPOID || type == TIMESTAMPTZOID;
}

/* Adds a pin for each value that this origin can give.  Returns false, and adds none, unless all are known at the start. */
static bool
pin_origin(Origin origin, Pin pin, List **values)
{
	RangeTblEntry *entry = origin.entry;
	bool		is_new = OidIsValid(pin.new_row_of);
	List	   *given = list_make1(origin.value);
	List	   *own = NIL;

	if (entry != NULL && entry->rtekind == RTE_FUNCTION && ((Var *) origin.value)->varattno == 1)
		given = list_make1(linitial_node(RangeTblFunction, entry->functions)->funcexpr);
	else if (entry != NULL && entry->rtekind == RTE_VALUES)
	{
		given = NIL;
		foreach_ptr(List, row, entry->values_lists)
			given = lappend(given, list_nth(row, ((Var *) origin.value)->varattno - 1));
	}
	foreach_ptr(Node, value, given)
	{
		bool		is_unnested = !is_new && IsA(value, FuncExpr) && ((FuncExpr *) value)->funcid == F_UNNEST_ANYARRAY;

		pin.value = is_unnested ? linitial(((FuncExpr *) value)->args) : value;
		pin.form = is_unnested ? FORM_ARRAY : FORM_VALUE;
		pin.type = key_type_of(exprType(value));
		if (!is_key_type(pin.type) || (!is_new && may_fail(pin.value, NULL)) || !is_known_at_start(pin.value))
			return false;
		shard_add_pin(&own, pin);
	}
	*values = list_concat(*values, own);
	return true;
}

/* The value places a row that the scope's query writes. */
bool
shard_pin_new_value(Scope *scope, Node *value, Id id, List **values)
{
	Pin			pin = {.id = id,.new_row_of = rt_fetch(scope->query->resultRelation, scope->query->rtable)->relid};
	Origin		origin = {scope, value};

	if (pin_origin(origin, pin, values))
		return true;
	origin = origin_of(scope, value);
	return origin.reach == REACH_PINNED && pin_origin(origin, pin, values);
}

/* The pin's value is an expression of the condition itself. */
static bool
pin_expression(Use use, Pin pin, List **values)
{
	bool		is_direct = !use.is_alternative && !depends_on_rows(pin.value, NULL);

	if (use.method >= BY_ALTERNATIVES)
		pin.value = without_selects(pin.value, NULL);
	if ((use.scope->found != NULL && (!is_direct || pin.form == FORM_PREMISE) && may_fail(pin.value, NULL)) || !is_known_at_start(pin.value))
		return false;
	shard_add_pin(values, pin);
	return true;
}

/*
 * Comparisons
 */

/* Returns false unless this side of the test is a column of the use.  Equal values have equal hashes. */
static bool
read_comparison(Use use, Node *test, int side, Comparison *comparison)
{
	OpExpr	   *one = (OpExpr *) test;
	ScalarArrayOpExpr *any = (ScalarArrayOpExpr *) test;
	bool		is_array = IsA(any, ScalarArrayOpExpr) && any->useOr && side == 0;
	Node	   *column;
	Oid			types[2];

	if (is_array ? !shard_is_key_equality(any->opno, any->inputcollid) : !IsA(one, OpExpr) || !shard_is_key_equality(one->opno, one->inputcollid))
		return false;
	op_input_types(is_array ? any->opno : one->opno, &types[0], &types[1]);
	column = shard_without_casts(list_nth(is_array ? any->args : one->args, side));
	*comparison = (Comparison) {0, list_nth(is_array ? any->args : one->args, 1 - side), is_array ? FORM_ARRAY : FORM_VALUE, types[1 - side]};
	if (!is_array && IsA(column, CoerceViaIO) && key_type_of(exprType(column)) == TEXTOID)
	{
		Oid			type;

		column = shard_without_casts((Node *) ((CoerceViaIO *) column)->arg);
		type = getBaseType(exprType(column));
		if (type != UUIDOID && !shard_is_integer(type))
			return false;
		comparison->form = type == UUIDOID ? FORM_UUID_TEXT : FORM_INTEGER_TEXT;
		comparison->type = type == UUIDOID ? UUIDOID : INT8OID;
	}
	comparison->column = column_of(use, column, 0);
	return comparison->column != 0;
}

/* From "key = t.id" and "t.id = $1" follows "key = $1", whichever kind of table t is. */
static bool
pin_implied(Use use, Var *var, Id id, List **values)
{
	foreach_ptr(Condition, fact, IsA(var, Var) && var->varlevelsup == 0 && var->varattno > 0 ? use.scope->conditions : NIL)
	{
		for (int side = 0; side < 2 && bms_is_member(var->varno, fact->removes); side++)
		{
			Comparison	given;

			if (read_comparison((Use) {use.scope, var->varno}, fact->test, side, &given) && given.column == var->varattno &&
				given.form == FORM_VALUE && pin_expression(use, (Pin) {given.value, FORM_VALUE, given.type, id}, values))
				return true;
		}
	}
	return false;
}

static bool
pins_by_comparison(Use use, Comparison comparison, List **values)
{
	Pin			pin = {comparison.value, comparison.form, comparison.type};
	bool		is_text = pin.form == FORM_INTEGER_TEXT || pin.form == FORM_UUID_TEXT;
	QueryPins  *found = use.scope->found;
	Method		method;

	if (!shard_places_rows(table_of(use), comparison.column, &pin.id) || (is_text && OidIsValid(pin.id.table)))
		return false;
	if (found == NULL)
		return !OidIsValid(pin.id.table) && pin.form != FORM_ARRAY && pin_expression(use, pin, values);
	method = is_text ? BY_ALTERNATIVES : OidIsValid(pin.id.table) ? BY_ID : pin.form == FORM_ARRAY ? BY_LIST_OF_KEYS : BY_KEY;
	if (use.method > BY_KEY && OidIsValid(pin.id.table) && !shard_same_id(pin.id, (Id) {table_of(use), comparison.column}))
		found->pins.uses_links = true;
	if (use.method >= method && pin_expression(use, pin, values))
	{
		found->pins.has_hidden_values |= is_text;
		return true;
	}
	if (pin.form != FORM_VALUE)
		return false;
	if (use.method >= BY_PINNED_TABLE && shard_is_pinned_column(use.scope, pin.value, pin.id, values))
		return true;
	if (use.method < BY_ALTERNATIVES || !(pin_origin(origin_of(use.scope, pin.value), pin, values) ||
										  pin_implied(use, (Var *) shard_without_casts(pin.value), pin.id, values)))
		return false;
	found->pins.has_hidden_values = true;
	return true;
}

/* Will every plan have this value when the table's scan begins?  A join may be hashed instead. */
static bool
is_given_to_scan(Scope *scope, Node *value)
{
	int			depth = 0;

	for (Scope *each = scope; each != NULL; each = each->outer, depth++)
	{
		if ((depth == 0 || !scope->is_per_row) && contain_vars_of_level(value, depth))
			return false;
	}
	return !contain_volatile_functions(value);
}

static bool
is_look_up(Use use, Comparison comparison)
{
	return comparison.column > 0 && (comparison.form == FORM_VALUE || comparison.form == FORM_ARRAY) &&
		is_given_to_scan(use.scope, comparison.value) && bms_is_member(comparison.column, shard_identifying_columns(table_of(use)));
}

static bool
limits_by_comparison(Use use, Comparison comparison, List **values)
{
	Id			own = {table_of(use), comparison.column};

	if (own.column < 0 || (comparison.form != FORM_VALUE && comparison.form != FORM_ARRAY))
		return false;
	if (comparison.form == FORM_VALUE && has_limited_partner(own, origin_of(use.scope, comparison.value), values))
		return true;
	if (own.column == shard_rows_of(own.table).key)
		return is_given_to_scan(use.scope, comparison.value);
	return use.look_ups != LOOK_UPS_NONE && is_look_up(use, comparison);
}

/* A cursor's position and a ctid name a row of this shard. */
static bool
names_own_row(Use use, Node *test)
{
	List	   *sides = IsA(test, OpExpr) && ((OpExpr *) test)->opfuncid == F_TIDEQ ? ((OpExpr *) test)->args :
		IsA(test, ScalarArrayOpExpr) && ((ScalarArrayOpExpr *) test)->opfuncid == F_TIDEQ ? ((ScalarArrayOpExpr *) test)->args : NIL;

	foreach_ptr(Node, side, sides)
	{
		if (column_of(use, side, 0) == SelfItemPointerAttributeNumber)
			return true;
	}
	return IsA(test, CurrentOfExpr) && ((CurrentOfExpr *) test)->cvarno == use.relation;
}

/*
 * Subqueries
 */

/* Returns the query of "EXISTS (...)" or "IN (...)" if each of its rows comes from rows of its tables.  Otherwise NULL. */
static Query *
plain_query(Node *node)
{
	SubLink    *link = (SubLink *) node;
	Query	   *query = (Query *) node;

	if (IsA(link, SubLink) && (link->subLinkType == EXISTS_SUBLINK || link->subLinkType == ANY_SUBLINK))
		query = (Query *) link->subselect;
	return IsA(query, Query) && !query->hasAggs && query->havingQual == NULL && query->groupingSets == NIL &&
		query->setOperations == NULL ? query : NULL;
}

/* Of "column IN (SELECT value ...)": returns the number of the use's column, or 0, and gives the value. */
static AttrNumber
read_member_test(Use use, Node *test, SubLink *link, Node **value)
{
	Comparison	comparison;
	Param	   *param;

	if (!read_comparison(use, test, 0, &comparison) || comparison.form != FORM_VALUE)
		return 0;
	param = (Param *) shard_without_casts(comparison.value);
	if (!IsA(param, Param) || param->paramkind != PARAM_SUBLINK)
		return 0;
	*value = (Node *) get_tle_by_resno(((Query *) link->subselect)->targetList, param->paramid)->expr;
	return comparison.column;
}

/* A row passes only if it has a partner in the subquery.  So a link to a table that is limited there limits it, too. */
static bool
limits_by_subquery(Use use, SubLink *link, List **values)
{
	QueryPins	found = {0};
	Scope		inner = {(Query *) link->subselect, use.scope, &found,.is_trial = true};
	bool		is_limited = false;

	(void) shard_pin_tables(&inner);
	foreach_ptr(Node, test, shard_conjuncts(link->testexpr))
	{
		Node	   *value;
		Id			own = {table_of(use), read_member_test(use, test, link, &value)};

		is_limited |= own.column > 0 && is_linked(own, origin_of(&inner, value), &found.values);
	}
	foreach_ptr(OpExpr, test, shard_conjuncts(inner.query->jointree->quals))
	{
		for (int side = 0; side < 2 && IsA(test, OpExpr) && shard_is_key_equality(test->opno, test->inputcollid); side++)
		{
			Id			own = {table_of(use), column_of(use, list_nth(test->args, side), 1)};

			is_limited |= own.column > 0 && is_linked(own, origin_of(&inner, list_nth(test->args, 1 - side)), &found.values);
		}
	}
	use.scope->found->pins.has_hidden_values |= is_limited && found.pins.has_hidden_values;
	*values = list_concat(*values, is_limited ? found.values : NIL);
	return is_limited;
}

/* All of these tests hold for a row, so one that confines it is enough.  We take that with the fewest pins. */
static bool
confines_by_any(Use use, List *tests, List **values)
{
	List	   *best = NIL;
	bool		is_confined = false;

	foreach_ptr(Node, test, tests)
	{
		List	   *own = NIL;

		if (confinement_by(use, test, &own) != CONFINED || (is_confined && list_length(own) >= list_length(best)))
			continue;
		best = own;
		is_confined = true;
	}
	*values = list_concat(*values, best);
	return is_confined;
}

/* Does each row of this subquery of a policy come from a pinned row? */
static bool
has_pinned_rows(Query *query, List **values)
{
	Scope		scope = {query};
	List	   *members = NIL;
	List	   *tests = NIL;

	if (query != NULL)
		shard_flatten_joins((Node *) query->jointree, &members, &tests);
	foreach_ptr(Node, member, members)
	{
		int			relation = IsA(member, RangeTblRef) ? ((RangeTblRef *) member)->rtindex : 0;
		RangeTblEntry *entry = relation != 0 ? rt_fetch(relation, query->rtable) : NULL;

		if (entry != NULL && entry->rtekind == RTE_SUBQUERY && has_pinned_rows(plain_query((Node *) entry->subquery), values))
			return true;
		if (entry != NULL && entry->rtekind == RTE_RELATION && shard_rows_of(entry->relid).kind == ROWS_SHARDED &&
			(confines_by_any((Use) {&scope, relation, BY_ALTERNATIVES,.follows_links = true}, entry->securityQuals, values) ||
			 confines_by_any((Use) {&scope, relation, BY_ALTERNATIVES}, tests, values)))
			return true;
	}
	return false;
}

/*
 * Conditions
 */

static Confinement
confinement_by_parts(Use use, BoolExpr *test, List **values)
{
	Confinement result = CONFINED_BY_PREMISES;

	if (test->boolop == AND_EXPR && confines_by_any(use, test->args, values))
		return CONFINED;
	if (test->boolop == AND_EXPR && use.look_ups == LOOK_UPS_ONLY)
		return CONFINED_NOT;
	if (test->boolop == OR_EXPR && use.method == BY_PROMISE && use.look_ups == LOOK_UPS_ALLOWED)
	{
		List	   *own = NIL;

		use.look_ups = LOOK_UPS_NONE;
		result = confinement_by_parts(use, test, &own);
		use.look_ups = LOOK_UPS_ONLY;
		if (result == CONFINED_NOT)
			return confinement_by_parts(use, test, values);
		*values = list_concat(*values, own);
		return result;
	}
	use.is_alternative = true;
	foreach_ptr(Node, part, test->args)
	{
		Confinement own = test->boolop == OR_EXPR ? confinement_by(use, part, values) : CONFINED_NOT;

		/* In "... OR (is_admin() AND NOT deleted)" the first half is a premise. */
		if (test->boolop == AND_EXPR && pin_expression(use, (Pin) {part, FORM_PREMISE}, values))
			return CONFINED_BY_PREMISES;
		if (test->boolop == OR_EXPR && own == CONFINED_NOT)
			return CONFINED_NOT;
		result = Max(result, own);
	}
	return test->boolop == OR_EXPR ? result : CONFINED_NOT;
}

/* Adds pins, which count only if the test confines the use. */
static Confinement
confinement_by(Use use, Node *test, List **values)
{
	Comparison	comparison;

	check_stack_depth();
	for (int side = 0; side < 2; side++)
	{
		if (read_comparison(use, test, side, &comparison) && (use.look_ups != LOOK_UPS_ONLY || is_look_up(use, comparison)) &&
			(pins_by_comparison(use, comparison, values) || (use.method == BY_PROMISE && limits_by_comparison(use, comparison, values))))
			return CONFINED;
	}
	if (use.method < BY_ALTERNATIVES)
		return CONFINED_NOT;
	if (is_andclause(test) || is_orclause(test))
		return confinement_by_parts(use, (BoolExpr *) test, values);
	/* A row passes a policy only if it has a pinned partner, and that partner is on the row's own shard. */
	if (use.follows_links && plain_query(test) != NULL)
		return shard_is_local_policy(use.scope->query, use.relation, test) && has_pinned_rows(plain_query(test), values) ? CONFINED : CONFINED_NOT;
	if (use.method == BY_PROMISE && use.look_ups != LOOK_UPS_ONLY &&
		(names_own_row(use, test) || (plain_query(test) != NULL && limits_by_subquery(use, (SubLink *) test, values))))
		return CONFINED;
	return pin_expression(use, (Pin) {test, FORM_PREMISE}, values) ? CONFINED_BY_PREMISES : CONFINED_NOT;
}

/* The sharded table's rows have no effect unless they pass all tests.  If those confine it by this method, their pins are added. */
bool
shard_confines(Scope *scope, int relation, List *tests, Method method, List **values)
{
	return confines_by_any((Use) {scope, relation, method}, tests, values);
}

/* Returns the single keys and premises by which these policies pin the sharded table, or NIL.  The expressions aren't planned. */
List *
shard_policy_pins(Query *query, int relation, List *policies)
{
	List	   *values = NIL;

	(void) confines_by_any((Use) {&(Scope) {query}, relation, BY_ALTERNATIVES,.follows_links = true}, policies, &values);
	return values;
}

/* Might the value be any key?  Another table's key, a reference table's column and what we can't follow don't count. */
static bool
is_computed(Origin origin)
{
	Id			column = sharded_column(origin);

	if (OidIsValid(column.table))
		return column.column != shard_rows_of(column.table).key;
	if (origin.entry != NULL)
		return origin.entry->rtekind == RTE_FUNCTION || origin.entry->rtekind == RTE_TABLEFUNC || origin.entry->rtekind == RTE_VALUES;
	return !origin.is_combined && !IsA(origin.value, Var) && !is_known_at_start(origin.value);
}

/* The table isn't pinned, but the test may still name keys, and declared code must not miss their rows. */
void
shard_note_named_keys(Scope *scope, int relation, Node *test)
{
	Use			use = {scope, relation, BY_ALTERNATIVES,.is_alternative = true};
	AttrNumber	key = shard_rows_of(table_of(use)).key;
	SubLink    *link = (SubLink *) test;
	QueryPins  *found = scope->found;
	Comparison	comparison;
	Node	   *value;

	check_stack_depth();
	foreach_ptr(Node, part, is_andclause(test) || is_orclause(test) ? ((BoolExpr *) test)->args : NIL)
		shard_note_named_keys(scope, relation, part);
	for (int side = 0; side < 2; side++)
	{
		if (read_comparison(use, test, side, &comparison) && comparison.column == key && !pins_by_comparison(use, comparison, &found->values))
			found->pins.computes_keys |= is_computed(origin_of(scope, comparison.value));
	}
	foreach_ptr(Node, member, IsA(link, SubLink) && link->subLinkType == ANY_SUBLINK ? shard_conjuncts(link->testexpr) : NIL)
	{
		Scope		inner = {(Query *) link->subselect, scope, found};

		if (key == InvalidAttrNumber || inner.query->setOperations != NULL || read_member_test(use, member, link, &value) != key)
			continue;
		if (pin_origin(origin_of(&inner, value), (Pin) {0}, &found->values))
			found->pins.has_hidden_values = true;
		else
			found->pins.computes_keys |= is_computed(origin_of(&inner, value));
	}
}
