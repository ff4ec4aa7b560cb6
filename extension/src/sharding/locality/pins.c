/*-------------------------------------------------------------------------
 *
 * pins.c
 *	  Find the values that decide whether a query's rows are all on this shard.
 *
 * A sharded table is pinned in a query if only rows of given keys can change the
 * result.  That is so if a condition compares its key or one of its ids
 * (catalog/id_columns.c) with a value that is known when the query starts, or
 * with the same kind of column of a pinned table.  A new row is pinned by the
 * value of its key, or of the column by which it follows its parent.
 *
 * The planner collects those values once.  Each execution then hashes the keys and
 * looks the ids up.  If all are here, the ordinary plan gives one server's result.
 *
 * Being on this shard shows that a row belongs here only as long as no key changes.  So
 * the row of a trigger and those of a transition table count only until the transaction
 * ships rows, and a key that an UPDATE assigns is one more pin if RETURNING joins by it.
 * A gateway can't run such an upsert, so that runs here, and fails if a row does leave.
 *
 * Whatever this file doesn't understand counts as unpinned, which only costs a call.
 *
 * Runs in client backends of a shard.  Locks: AccessShareLock on the table of an id.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_am.h"
#include "catalog/pg_index.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "parser/parsetree.h"
#include "utils/array.h"
#include "utils/datum.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/guards/guards.h"
#include "sharding/guards/null_keys.h"
#include "sharding/planner/planner.h"
#include "sharding/shipping/shipping.h"
#include "sharding/unique/unique.h"

/*
 * A pin is a list of its value, and a list of these numbers.  The table of a key is InvalidOid.  The value is an
 * expression, or NULL if it isn't known at the start, or a list of a transition table's name and a column's number.
 */
enum
{
	PIN_TABLE, PIN_COLUMN, PIN_TYPE, PIN_IS_ARRAY, PIN_NEW_ROW_OF
};

/* The ways in which a condition can pin a table.  The cheapest and narrowest comes first. */
typedef enum Method
{
	BY_KEY,
	BY_PINNED_TABLE,
	BY_LIST_OF_KEYS,
	BY_ID,
} Method;

typedef struct Scope
{
	Query	   *query;
	struct Scope *outer;
	Pins	   *pins;
	Bitmapset  *pinned;
	bool		is_all_pinned;	/* if not, the whole query counts as unpinned anyway */
	bool		uses_target;	/* something has been pinned by a column of the written table that may change */
} Scope;

typedef struct Condition
{
	Node	   *test;
	Bitmapset  *removes;		/* the tables whose rows have no effect unless they pass it */
} Condition;

/* Is this column the key of a sharded table, or an id?  For the key, "id" is all zero. */
static bool
places_rows(Oid table, AttrNumber column, Id *id)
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

static bool
depends_on_rows(Node *node, void *context)
{
	if (node == NULL)
		return false;
	return IsA(node, Var) || IsA(node, SubLink) || IsA(node, Aggref) || IsA(node, WindowFunc) || IsA(node, GroupingFunc) ||
		IsA(node, MergeSupportFunc) || (IsA(node, Param) && ((Param *) node)->paramkind != PARAM_EXTERN) ||
		expression_tree_walker(node, depends_on_rows, context);
}

static bool
is_known_at_start(Node *node)
{
	return !depends_on_rows(node, NULL) && !contain_volatile_functions(node) && !expression_returns_set(node);
}

static void
add_pin(Pins *pins, Node *value, Oid type, Id id, bool is_array, Oid new_row_of)
{
	if (value != NULL && !IsA(value, Param) && !IsA(value, Const) && !IsA(value, List))
		value = (Node *) expression_planner(copyObject((Expr *) value));
	pins->values = lappend(pins->values, list_make2(copyObject(value), list_make5_oid(id.table, id.column, type, is_array, new_row_of)));
}

/* Returns the expression of a subquery's column, or NULL if the entry isn't a plain subquery. */
static Node *
column_of_subquery(RangeTblEntry *entry, AttrNumber column)
{
	TargetEntry *target;

	if (entry->rtekind != RTE_SUBQUERY || entry->lateral || entry->subquery->setOperations != NULL)
		return NULL;
	target = get_tle_by_resno(entry->subquery->targetList, column);
	return target != NULL ? (Node *) target->expr : NULL;
}

/* The types of a column and of a value that shard_key_is_here() and the index of an id accept */
static Oid
key_type_of(Oid type)
{
	type = getBaseType(type);
	return type == VARCHAROID ? TEXTOID : type;
}

/* Is this the key or an id of rows on this shard? */
static bool
is_local_column(Scope *scope, Node *node, Id *id)
{
	Var		   *var = (Var *) shard_without_casts(node);
	RangeTblEntry *entry;
	Node	   *inner;

	check_stack_depth();
	if (!IsA(var, Var) || var->varattno <= 0)
		return false;
	for (int up = 0; scope != NULL && up < var->varlevelsup; up++)
		scope = scope->outer;
	if (scope == NULL)
		return false;
	entry = rt_fetch(var->varno, scope->query->rtable);
	if (is_group_entry(entry))
		return is_local_column(scope, list_nth(group_expressions(entry), var->varattno - 1), id);
	if ((inner = column_of_subquery(entry, var->varattno)) != NULL)
		return is_local_column(&(Scope) {.query = entry->subquery, .outer = scope, .pins = scope->pins, .is_all_pinned = true}, inner, id);
	if (entry->rtekind == RTE_RELATION ? !scope->is_all_pinned && !bms_is_member(var->varno, scope->pinned) :
		entry->rtekind != RTE_NAMEDTUPLESTORE)
		return false;
	if (!places_rows(entry->relid, var->varattno, id))
		return false;
	scope->uses_target |= var->varno == scope->query->resultRelation &&
		(scope->query->onConflict == NULL || get_tle_by_resno(scope->query->onConflict->onConflictSet, var->varattno) != NULL);
	if (entry->rtekind == RTE_NAMEDTUPLESTORE)
		add_pin(scope->pins, (Node *) list_make2(makeString(entry->enrname), makeInteger(var->varattno)), key_type_of(var->vartype),
				*id, false, InvalidOid);
	return true;
}

static void
add_conditions(List **conditions, Node *test, Bitmapset *removes)
{
	foreach_ptr(Node, each, shard_conjuncts(test))
	{
		Condition  *condition = palloc_object(Condition);

		*condition = (Condition) {each, removes};
		*conditions = lappend(*conditions, condition);
	}
}

/* Returns the tables of this part of FROM.  An outer join keeps the rows of one side, whatever its condition says. */
static Bitmapset *
collect_conditions(Node *node, List **conditions)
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
			all = bms_union(all, collect_conditions(member, conditions));
		add_conditions(conditions, ((FromExpr *) node)->quals, all);
		return all;
	}
	left = collect_conditions(join->larg, conditions);
	right = collect_conditions(join->rarg, conditions);
	all = bms_union(left, right);
	add_conditions(conditions, join->quals,
				   join->jointype == JOIN_INNER ? all : join->jointype == JOIN_LEFT ? right : join->jointype == JOIN_RIGHT ? left : NULL);
	return all;
}

/* Returns true if the condition pins one more table by this method. */
static bool
pin_by(Scope *scope, Condition *condition, Method method)
{
	OpExpr	   *one = (OpExpr *) condition->test;
	ScalarArrayOpExpr *any = (ScalarArrayOpExpr *) condition->test;
	bool		is_array = IsA(any, ScalarArrayOpExpr) && any->useOr;
	Oid			operator;
	Oid			types[2];

	if (!is_array && !IsA(one, OpExpr))
		return false;
	operator = is_array ? any->opno : one->opno;
	if (!shard_is_key_equality(operator, is_array ? any->inputcollid : one->inputcollid))
		return false;
	op_input_types(operator, &types[0], &types[1]);
	for (int side = 0; side < (is_array ? 1 : 2); side++)
	{
		Var		   *var = (Var *) shard_without_casts(list_nth(is_array ? any->args : one->args, side));
		Node	   *value = list_nth(is_array ? any->args : one->args, 1 - side);
		RangeTblEntry *entry;
		Id			id;
		Id			other;

		if (!IsA(var, Var) || var->varlevelsup != 0 || !bms_is_member(var->varno, condition->removes) ||
			bms_is_member(var->varno, scope->pinned))
			continue;
		entry = rt_fetch(var->varno, scope->query->rtable);
		if (entry->rtekind != RTE_RELATION || !places_rows(entry->relid, var->varattno, &id))
			continue;
		if (method == BY_PINNED_TABLE)
		{
			if (is_array || !is_local_column(scope, value, &other) || !shard_same_id(id, other))
				continue;
		}
		else if (method == (OidIsValid(id.table) ? BY_ID : is_array ? BY_LIST_OF_KEYS : BY_KEY) && is_known_at_start(value))
			add_pin(scope->pins, value, types[1 - side], id, is_array, InvalidOid);
		else
			continue;
		scope->pinned = bms_add_member(scope->pinned, var->varno);
		return true;
	}
	return false;
}

static bool
pin_next(Scope *scope, List *conditions)
{
	for (Method method = BY_KEY; method <= BY_ID; method++)
	{
		foreach_ptr(Condition, condition, conditions)
		{
			if (pin_by(scope, condition, method))
				return true;
		}
	}
	return false;
}

static bool
is_key_type(Oid type)
{
	return shard_is_integer(type) || type == TEXTOID || type == UUIDOID || type == DATEOID ||
		type == TIMESTAMPOID || type == TIMESTAMPTZOID;
}

static bool
pin_new_value(Scope *scope, Node *value, Id id)
{
	Oid			type = key_type_of(exprType(value));

	if (!is_known_at_start(value) || !is_key_type(type))
		return false;
	add_pin(scope->pins, value, type, id, false, rt_fetch(scope->query->resultRelation, scope->query->rtable)->relid);
	return true;
}

/* The rewriter has put the defaults into the target list.  A column that is still missing is null. */
static bool
pin_new_rows(Scope *scope, Oid table)
{
	Rows		rows = shard_rows_of(table);
	AttrNumber	column = rows.key != InvalidAttrNumber ? rows.key : rows.follows;
	TargetEntry *target = get_tle_by_resno(scope->query->targetList, column);
	RangeTblEntry *source;
	Var		   *var;
	Node	   *inner;
	Id			id;
	Id			other;
	int			count = list_length(scope->pins->values);

	if (target == NULL)
		return pin_new_value(scope, (Node *) makeNullConst(INT4OID, -1, InvalidOid), (Id) {0});
	if (!places_rows(table, column, &id))
		return false;
	if (pin_new_value(scope, (Node *) target->expr, id))
		return true;
	if (is_local_column(scope, (Node *) target->expr, &other) && shard_same_id(id, other))
	{
		/* The copy of a row that has moved needs no call, because the table's guard ships it, too. */
		if (!OidIsValid(id.table) && scope->query->returningList == NIL)
			scope->pins->values = list_truncate(scope->pins->values, count);
		return true;
	}
	var = (Var *) shard_without_casts((Node *) target->expr);
	if (!IsA(var, Var) || var->varlevelsup != 0 || var->varattno <= 0)
		return false;
	source = rt_fetch(var->varno, scope->query->rtable);
	if ((inner = column_of_subquery(source, var->varattno)) != NULL)
		return pin_new_value(scope, inner, id);
	foreach_ptr(List, row, source->values_lists)
	{
		if (!pin_new_value(scope, list_nth(row, var->varattno - 1), id))
			return false;
	}
	return source->rtekind == RTE_VALUES;
}

static bool pin_queries(Node *node, Scope *outer);

/* Do RETURNING or a view's CHECK OPTION find other rows by the written one?  For policies, see shipping/watch.c. */
static bool
joins_written_rows(Scope *scope)
{
	Scope		trial = {scope->query, NULL, &(Pins) {NIL}, scope->pinned};

	(void) pin_queries((Node *) scope->query->returningList, &trial);
	foreach_node(WithCheckOption, check, scope->query->withCheckOptions)
	{
		if (check->kind == WCO_VIEW_CHECK)
			(void) pin_queries(check->qual, &trial);
	}
	return trial.uses_target;
}

/* The conditions have pinned the old version of a written row.  The new one belongs where the value leads that the query assigns. */
static void
pin_assigned_key(Scope *scope)
{
	Query	   *query = scope->query;
	Oid			table = rt_fetch(query->resultRelation, query->rtable)->relid;
	Rows		rows = shard_rows_of(table);
	AttrNumber	column = rows.key != InvalidAttrNumber ? rows.key : rows.follows;
	TargetEntry *target = get_tle_by_resno(query->onConflict != NULL ? query->onConflict->onConflictSet : query->targetList, column);
	Id			id;
	Id			other;

	if (target == NULL || !places_rows(table, column, &id) || !joins_written_rows(scope))
		return;
	if (query->onConflict != NULL)
		scope->pins->needs_rows_to_stay = true;
	else if (!pin_new_value(scope, (Node *) target->expr, id) && !(is_local_column(scope, (Node *) target->expr, &other) && shard_same_id(id, other)))
		add_pin(scope->pins, NULL, InvalidOid, id, false, table);
}

static bool
pin_queries(Node *node, Scope *outer)
{
	Query	   *query = (Query *) node;
	Scope		scope = {query, outer->query != NULL ? outer : NULL, outer->pins};
	List	   *conditions = NIL;

	if (node == NULL)
		return false;
	if (!IsA(node, Query))
		return expression_tree_walker(node, pin_queries, outer);
	if (query->jointree != NULL)
		(void) collect_conditions((Node *) query->jointree, &conditions);
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		foreach_ptr(Node, policy, entry->securityQuals)
			add_conditions(&conditions, policy, bms_make_singleton(foreach_current_index(entry) + 1));
	}
	/* MERGE also acts on the rows that have no partner. */
	while (query->commandType != CMD_MERGE && pin_next(&scope, conditions))
		continue;
	foreach_node(RangeTblEntry, entry, query->rtable)
	{
		int			number = foreach_current_index(entry) + 1;

		if (entry->rtekind != RTE_RELATION || shard_rows_of(entry->relid).kind != ROWS_SHARDED)
			continue;
		scope.pins->tables = list_append_unique_oid(scope.pins->tables, entry->relid);
		if (query->commandType == CMD_INSERT && number == query->resultRelation)
			scope.pins->inserts_unpinned |= !pin_new_rows(&scope, entry->relid);
		else if (query->onConflict == NULL || number != query->onConflict->exclRelIndex)
			scope.pins->reads_unpinned |= !bms_is_member(number, scope.pinned);
	}
	/* If an INSERT's rows are pinned, then so is the row that a policy or RETURNING looks at. */
	if (query->commandType == CMD_INSERT && !scope.pins->inserts_unpinned)
		scope.pinned = bms_add_member(scope.pinned, query->resultRelation);
	if (query->onConflict != NULL && query->onConflict->exclRelIndex > 0 && !scope.pins->inserts_unpinned)
		scope.pinned = bms_add_member(scope.pinned, query->onConflict->exclRelIndex);
	if (query->hasSubLinks && (query->commandType == CMD_UPDATE || query->onConflict != NULL))
		pin_assigned_key(&scope);
	return query_tree_walker(query, pin_queries, &scope, 0);
}

/* The query has been rewritten, so it has the tables of views and policies.  It isn't changed. */
Pins
shard_find_pins(Query *query)
{
	Pins		pins = {NIL};

	(void) pin_queries((Node *) query, &(Scope) {.pins = &pins});
	return pins;
}

/*
 * When the query starts
 */

static bool
is_same_value(Datum one, Oid one_type, Datum other, Oid other_type)
{
	int16		length;
	bool		by_value;

	if (shard_is_integer(one_type) && shard_is_integer(other_type))
		return shard_integer_of(one, one_type) == shard_integer_of(other, other_type);
	get_typlenbyval(one_type, &length, &by_value);
	return one_type == (other_type == VARCHAROID ? TEXTOID : other_type) && datum_image_eq(one, other, by_value, length);
}

/*
 * The row of the running trigger shows that its ids have been here, also if a cascade
 * has just deleted its parent.  A row that is still to be inserted shows nothing.
 */
static bool
is_id_of_fired_row(Id id, Datum value, Oid type)
{
	TriggerData *event = shard_fired_event();

	if (event == NULL || !TRIGGER_FIRED_FOR_ROW(event->tg_event) ||
		(TRIGGER_FIRED_BY_INSERT(event->tg_event) && !TRIGGER_FIRED_AFTER(event->tg_event)) ||
		shard_rows_of(RelationGetRelid(event->tg_relation)).kind != ROWS_SHARDED)
		return false;
	foreach_ptr(IdColumn, each, shard_id_columns(RelationGetRelid(event->tg_relation)))
	{
		TupleDesc	columns = RelationGetDescr(event->tg_relation);
		bool		is_null;
		Datum		own;

		if (!shard_same_id(each->id, id))
			continue;
		own = heap_getattr(event->tg_trigtuple, each->column, columns, &is_null);
		if (!is_null && is_same_value(value, type, own, getBaseType(TupleDescAttr(columns, each->column - 1)->atttypid)))
			return true;
	}
	return false;
}

/* Among all versions of a row: has this transaction replaced or deleted one, and shipped none? */
static bool
has_ended_here(SysScanDesc scan)
{
	bool		has_ended = false;
	HeapTuple	row;

	while ((row = systable_getnext(scan)) != NULL)
	{
		if ((row->t_data->t_infomask & HEAP_XMAX_INVALID) != 0 || HEAP_XMAX_IS_LOCKED_ONLY(row->t_data->t_infomask) ||
			!TransactionIdIsCurrentTransactionId(HeapTupleHeaderGetUpdateXid(row->t_data)))
			continue;
		if (HeapTupleHeaderIndicatesMovedPartitions(row->t_data))
			return false;
		has_ended = true;
	}
	return has_ended;
}

/* With SnapshotAny, it asks has_ended_here(). */
static bool
index_finds(Relation table, Oid index_oid, Id id, Datum value, Oid type, Snapshot snapshot)
{
	Relation	index = index_open(index_oid, AccessShareLock);
	Form_pg_index form = index->rd_index;
	bool		found = false;
	Oid			operator = InvalidOid;

	if (index->rd_rel->relam == BTREE_AM_OID && form->indisunique && form->indisvalid && form->indnkeyatts == 1 &&
		form->indkey.values[0] == id.column && heap_attisnull(index->rd_indextuple, Anum_pg_index_indpred, NULL))
		operator = get_opfamily_member(index->rd_opfamily[0], index->rd_opcintype[0], type, BTEqualStrategyNumber);
	if (OidIsValid(operator))
	{
		ScanKeyData key;
		SysScanDesc scan;

		ScanKeyEntryInitialize(&key, 0, id.column, BTEqualStrategyNumber, type, index->rd_indcollation[0], get_opcode(operator), value);
		scan = systable_beginscan(table, index_oid, true, snapshot, 1, &key);
		found = snapshot == SnapshotAny ? has_ended_here(scan) : systable_getnext(scan) != NULL;
		systable_endscan(scan);
	}
	index_close(index, AccessShareLock);
	return found;
}

/* The look-up ignores privileges and policies, because it only decides where the query runs. */
static bool
has_row_with(Id id, Datum value, Oid type, Snapshot snapshot)
{
	Relation	table = try_table_open(id.table, AccessShareLock);
	bool		found = false;

	if (table == NULL)
		return false;
	foreach_oid(index, table->rd_rel->relkind == RELKIND_RELATION ? RelationGetIndexList(table) : NIL)
		found = found || index_finds(table, index, id, value, type, snapshot);
	table_close(table, NoLock);
	return found;
}

/* "has_been_here": the value comes from a row that this shard has had. */
static Whereabouts
locate_value(Id id, Datum value, Oid type, Snapshot snapshot, bool has_been_here)
{
	if (!OidIsValid(id.table))
		return shard_key_is_here(value, type) ? PINS_HERE : PINS_KEY_ELSEWHERE;
	has_been_here = has_been_here || is_id_of_fired_row(id, value, type);
	if ((has_been_here && !shard_has_shipped_rows()) || has_row_with(id, value, type, snapshot))
		return PINS_HERE;
	return has_been_here && has_row_with(id, value, type, SnapshotAny) ? PINS_HERE : PINS_ID_MISSING;
}

/* "place" has the name of a transition table and the number of its column. */
static Whereabouts
locate_column(List *place, Id id, Oid type, QueryDesc *query)
{
	EphemeralNamedRelation table = get_ENR(query->queryEnv, strVal(linitial(place)));
	Whereabouts found = PINS_HERE;
	TupleTableSlot *row;

	if (!shard_has_shipped_rows())
		return PINS_HERE;
	row = shard_read_transition_table(table);
	while (found == PINS_HERE && tuplestore_gettupleslot(table->reldata, true, false, row))
	{
		bool		is_null;
		Datum		value = slot_getattr(row, intVal(lsecond(place)), &is_null);

		CHECK_FOR_INTERRUPTS();
		if (!is_null)
			found = locate_value(id, value, type, query->snapshot, true);
	}
	ExecDropSingleTupleTableSlot(row);
	return found;
}

/* The query has locked the table.  A partitioned one has no guard of its own. */
static bool
has_nulls_elsewhere(Oid relation)
{
	Relation	table = table_open(relation, NoLock);
	bool		result = !shard_has_null_key() && (shard_guards_nulls(table) || shard_key_may_be_null(relation));

	table_close(table, NoLock);
	return result;
}

/* Most pins are plain variables, which need no executor.  "context" is created when one does. */
static Datum
value_of(Node *expression, ParamListInfo params, ExprContext **context, bool *is_null)
{
	Param	   *param = (Param *) expression;

	if (IsA(expression, Const))
	{
		*is_null = ((Const *) expression)->constisnull;
		return ((Const *) expression)->constvalue;
	}
	if (IsA(param, Param) && params != NULL && param->paramid <= params->numParams)
	{
		ParamExternData space;
		ParamExternData *given = params->paramFetch != NULL ? params->paramFetch(params, param->paramid, false, &space) :
			&params->params[param->paramid - 1];

		*is_null = given->isnull;
		if (given->ptype == param->paramtype)
			return given->value;
	}
	if (*context == NULL)
		*context = CreateStandaloneExprContext();
	(*context)->ecxt_param_list_info = params;
	return ExecEvalExpr(ExecInitExprWithParams((Expr *) expression, params), *context, is_null);
}

/* The parents of new rows are looked up even without "looks_up_ids".  A null matches no row on any shard. */
Whereabouts
shard_locate_pins(List *values, QueryDesc *query, bool looks_up_ids)
{
	Whereabouts result = PINS_HERE;
	ExprContext *context = NULL;

	foreach_ptr(List, pin, values)
	{
		List	   *numbers = lsecond(pin);
		Id			id = {list_nth_oid(numbers, PIN_TABLE), list_nth_oid(numbers, PIN_COLUMN)};
		Oid			type = list_nth_oid(numbers, PIN_TYPE);
		Whereabouts found = PINS_HERE;
		bool		is_null = true;
		Datum		value = (Datum) 0;

		if (linitial(pin) == NULL || IsA(linitial(pin), List))
		{
			found = linitial(pin) == NULL ? PINS_ID_MISSING : locate_column(linitial(pin), id, type, query);
			result = Max(result, found);
			continue;
		}
		if (OidIsValid(id.table) && !looks_up_ids && !OidIsValid(list_nth_oid(numbers, PIN_NEW_ROW_OF)))
			found = PINS_NOT_LOOKED_UP;
		else
			value = value_of(linitial(pin), query->params, &context, &is_null);
		if (!is_null && list_nth_oid(numbers, PIN_IS_ARRAY))
		{
			ArrayIterator elements = array_create_iterator(DatumGetArrayTypeP(value), 0, NULL);

			while (found == PINS_HERE && array_iterate(elements, &value, &is_null))
				found = is_null ? PINS_HERE : locate_value(id, value, type, query->snapshot, false);
		}
		else if (!is_null)
			found = locate_value(id, value, type, query->snapshot, false);
		else if (OidIsValid(list_nth_oid(numbers, PIN_NEW_ROW_OF)) && has_nulls_elsewhere(list_nth_oid(numbers, PIN_NEW_ROW_OF)))
			found = PINS_KEY_ELSEWHERE;
		result = Max(result, found);
	}
	if (context != NULL)
		FreeExprContext(context, true);
	return result;
}

bool
shard_has_pin_by_id(List *values)
{
	foreach_ptr(List, pin, values)
	{
		if (OidIsValid(list_nth_oid(lsecond(pin), PIN_TABLE)))
			return true;
	}
	return false;
}

/*
 * While the query runs
 */

typedef struct WatchedPins
{
	List	   *values;
	QueryDesc  *query;
	bool		looks_up_ids;
} WatchedPins;

static void
check_pins(void *argument)
{
	WatchedPins *pins = argument;
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate pins", ALLOCSET_SMALL_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);

	if (shard_locate_pins(pins->values, pins->query, pins->looks_up_ids) >= PINS_ID_MISSING)
		shard_refuse_outdated_rows();
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
}

/* This started query may change settings, so a pin such as current_setting() is computed again for each scan. */
void
shard_watch_pins(List *values, QueryDesc *query, bool looks_up_ids)
{
	MemoryContext old = MemoryContextSwitchTo(query->estate->es_query_cxt);
	WatchedPins *pins = palloc_object(WatchedPins);

	*pins = (WatchedPins) {NIL, query, looks_up_ids};
	foreach_ptr(List, pin, values)
	{
		if (!OidIsValid(list_nth_oid(lsecond(pin), PIN_NEW_ROW_OF)) && !IsA(linitial(pin), List) && contain_mutable_functions(linitial(pin)))
			pins->values = lappend(pins->values, copyObject(pin));
	}
	if (pins->values != NIL)
		shard_watch_scans(query, check_pins, pins);
	MemoryContextSwitchTo(old);
}
