/*-------------------------------------------------------------------------
 *
 * whereabouts.c
 *	  Find out where the pins lead, when the query starts.
 *
 * Each execution hashes the keys and looks the ids up.
 *
 * Being on this shard shows that a row belongs here only as long as no key changes.  So
 * the row of a trigger and those of a transition table count only until the transaction
 * ships rows, or the table gets those of other shards.  And if such a row has been deleted, its id may be in use on another shard.
 *
 * A pin such as current_setting() may get another value while the query runs.  The
 * query can't go to another shard then, so it is refused.
 *
 * Runs in backends of a shard.  Locks: AccessShareLock on the table of an id.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/sysattr.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_am.h"
#include "catalog/pg_index.h"
#include "catalog/pg_trigger.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "nodes/miscnodes.h"
#include "nodes/nodeFuncs.h"
#include "optimizer/optimizer.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/datum.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/tuplestore.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/locality/locality.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"

/* The tables to which this transaction's calls may have given new ids */
static List *renumbered = NIL;
ENDS_WITH_TRANSACTION(renumbered);

/*
 * Ids
 */

/* Returns a slot for the table's rows, which tuplestore_gettupleslot() then gives from the first one. */
TupleTableSlot *
shard_read_transition_table(EphemeralNamedRelation table)
{
	tuplestore_select_read_pointer(table->reldata, tuplestore_alloc_read_pointer(table->reldata, EXEC_FLAG_REWIND));
	tuplestore_rescan(table->reldata);
	return MakeSingleTupleTableSlot(ENRMetadataGetTupDesc(&table->md), &TTSOpsMinimalTuple);
}

/* Other shards have run this query. */
void
shard_note_called_query(PlannedStmt *plan)
{
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		foreach_ptr(IdColumn, each, shard_rows_of(table->relid).kind == ROWS_SHARDED ? shard_id_columns(table->relid) : NIL)
		{
			MemoryContext old;

			if ((table->requiredPerms & ACL_INSERT) == 0 && !bms_is_member(each->column - FirstLowInvalidHeapAttributeNumber, table->updatedCols))
				continue;
			old = MemoryContextSwitchTo(TopTransactionContext);
			renumbered = list_append_unique_oid(renumbered, table->relid);
			MemoryContextSwitchTo(old);
		}
	}
}

/* A deferred trigger also comes after the later statements of its transaction, and this shard hasn't seen all of those. */
static bool
may_be_reused(Id id)
{
	TriggerData *event = shard_fired_event();

	return list_member_oid(renumbered, id.table) ||
		(OidIsValid(id.table) && event != NULL && event->tg_trigger->tgdeferrable && GetConfigOption("quorate.branch", false, false)[0] != '\0');
}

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

/*
 * When the query starts
 */

/* "has_been_here": the value comes from a row that this shard has had. */
static void
locate_value(Pin *pin, Datum value, Snapshot snapshot, bool has_been_here, Whereabouts *found)
{
	if (!OidIsValid(pin->id.table))
	{
		found->key_is_elsewhere |= !shard_key_is_here(value, pin->type);
		return;
	}
	has_been_here = has_been_here || is_id_of_fired_row(pin->id, value, pin->type);
	if ((has_been_here && !shard_has_shipped_rows() && !may_be_reused(pin->id)) || has_row_with(pin->id, value, pin->type, snapshot))
		return;
	if (has_been_here && (!shard_has_shipped_rows() || has_row_with(pin->id, value, pin->type, SnapshotAny)))
		found->id_is_gone |= may_be_reused(pin->id);
	else
		found->id_is_missing = true;
}

static bool
leads_away(Whereabouts *found)
{
	return found->key_is_elsewhere || found->id_is_missing;
}

static bool
needs_more_than_row(Node *node, void *context)
{
	return node != NULL && (IsA(node, SubPlan) || (IsA(node, Param) && ((Param *) node)->paramkind != PARAM_EXTERN) ||
							expression_tree_walker(node, needs_more_than_row, context));
}

/*
 * Those of the query's only scan of a transition table, as far as we can test them.  A row trigger
 * usually picks its own row, and so needs no other shard.
 */
static Expr *
conditions_on_transition(QueryDesc *query, const char *name)
{
	Plan	   *scan = query->plannedstmt->planTree;
	List	   *conditions = NIL;
	int			count = 0;

	foreach_node(RangeTblEntry, entry, query->plannedstmt->rtable)
		count += entry->rtekind == RTE_NAMEDTUPLESTORE && strcmp(entry->enrname, name) == 0;
	while (scan != NULL && !(IsA(scan, NamedTuplestoreScan) && strcmp(((NamedTuplestoreScan *) scan)->enrname, name) == 0))
		scan = outerPlan(scan);
	foreach_ptr(Node, condition, count == 1 && scan != NULL ? scan->qual : NIL)
	{
		/* A later condition may be safe only after this one. */
		if (needs_more_than_row(condition, NULL) || contain_mutable_functions(condition))
			break;
		conditions = lappend(conditions, condition);
	}
	return make_ands_explicit(conditions);
}

/* The pin has the name of a transition table and the number of its column. */
static void
locate_column(Pin *pin, QueryDesc *query, Whereabouts *found)
{
	List	   *place = (List *) pin->value;
	EphemeralNamedRelation table = get_ENR(query->queryEnv, strVal(linitial(place)));
	TupleTableSlot *row;
	ExprContext *context;
	ExprState  *passes;

	if (!shard_reads_joined_rows && (pin->form == FORM_COPIED || (!shard_has_shipped_rows() && !may_be_reused(pin->id))))
		return;
	context = CreateStandaloneExprContext();
	context->ecxt_param_list_info = query->params;
	context->ecxt_scantuple = row = shard_read_transition_table(table);
	passes = ExecInitExprWithParams(conditions_on_transition(query, strVal(linitial(place))), query->params);
	while (!leads_away(found) && tuplestore_gettupleslot(table->reldata, true, false, row))
	{
		bool		is_null;
		Datum		value = slot_getattr(row, intVal(lsecond(place)), &is_null);

		CHECK_FOR_INTERRUPTS();
		if (!is_null && DatumGetBool(ExecEvalExprSwitchContext(passes, context, &is_null)) && !is_null)
			locate_value(pin, value, query->snapshot, !shard_reads_joined_rows, found);
		ResetExprContext(context);
	}
	FreeExprContext(context, true);
	ExecDropSingleTupleTableSlot(row);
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

/* Turns the text of a pin for "key::text = ..." into the key.  Returns false if no key has that text. */
bool
shard_parse_key(Pin *pin, Datum *value)
{
	ErrorSaveContext errors = {T_ErrorSaveContext};

	return (pin->form != FORM_INTEGER_TEXT && pin->form != FORM_UUID_TEXT) ||
		DirectInputFunctionCallSafe(pin->type == UUIDOID ? uuid_in : int8in, TextDatumGetCString(*value), InvalidOid, -1, (Node *) &errors, value);
}

/* A null matches no row on any shard. */
static void
locate_expression(Pin *pin, QueryDesc *query, ExprContext **context, Whereabouts *found)
{
	bool		is_null;
	Datum		value = value_of(pin->value, query->params, context, &is_null);

	if (is_null)
		found->key_is_elsewhere |= OidIsValid(pin->new_row_of) && has_nulls_elsewhere(pin->new_row_of);
	else if (pin->form == FORM_PREMISE)
		found->premise_is_true |= DatumGetBool(value);
	else if (pin->form == FORM_ARRAY)
	{
		ArrayIterator elements = array_create_iterator(DatumGetArrayTypeP(value), 0, NULL);

		while (!leads_away(found) && array_iterate(elements, &value, &is_null))
		{
			if (!is_null)
				locate_value(pin, value, query->snapshot, false, found);
		}
	}
	else if (shard_parse_key(pin, &value))
		locate_value(pin, value, query->snapshot, false, found);
}

/* The parents of new rows are looked up even without "looks_up_ids". */
Whereabouts
shard_locate_pins(List *values, QueryDesc *query, bool looks_up_ids)
{
	Whereabouts result = {0};
	ExprContext *context = NULL;

	foreach_node(List, each, values)
	{
		Pin			pin = shard_read_pin(each);
		Whereabouts found = {0};

		if (pin.value == NULL)
			found.id_is_missing = true;
		else if (IsA(pin.value, List))
			locate_column(&pin, query, &found);
		else if (OidIsValid(pin.id.table) && !looks_up_ids && !OidIsValid(pin.new_row_of))
			found.id_is_unchecked = true;
		else
			locate_expression(&pin, query, &context, &found);
		result.key_is_elsewhere |= found.key_is_elsewhere;
		result.id_is_missing |= found.id_is_missing;
		result.id_is_gone |= found.id_is_gone;
		result.id_is_unchecked |= found.id_is_unchecked;
		result.premise_is_true |= found.premise_is_true;
	}
	if (context != NULL)
		FreeExprContext(context, true);
	return result;
}

bool
shard_has_pin_by_id(List *values)
{
	foreach_node(List, pin, values)
	{
		if (OidIsValid(shard_read_pin(pin).id.table))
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
	bool		changes_itself; /* otherwise the settings can change only between two fetches */
	uint64		checked_after;	/* so many fetched rows */
} WatchedPins;

static void
check_pins(void *argument)
{
	WatchedPins *pins = argument;
	MemoryContext memory;
	MemoryContext old;
	Whereabouts found;

	if (!pins->changes_itself && pins->checked_after == pins->query->estate->es_total_processed)
		return;
	pins->checked_after = pins->query->estate->es_total_processed;
	memory = AllocSetContextCreate(CurrentMemoryContext, "quorate pins", ALLOCSET_SMALL_SIZES);
	old = MemoryContextSwitchTo(memory);
	found = shard_locate_pins(pins->values, pins->query, pins->looks_up_ids);
	if (leads_away(&found))
		shard_refuse_outdated_rows();
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
}

/* Do triggers run before the query has done all its scans? */
static bool
has_early_triggers(EState *state)
{
	foreach_ptr(ResultRelInfo, table, state->es_opened_result_relations)
	{
		for (int i = 0; table->ri_TrigDesc != NULL && i < table->ri_TrigDesc->numtriggers; i++)
		{
			Trigger    *trigger = &table->ri_TrigDesc->triggers[i];

			if (!trigger->tgisinternal && !TRIGGER_FOR_AFTER(trigger->tgtype))
				return true;
		}
	}
	return false;
}

/*
 * The query has just started here.  If its functions, its triggers or the user of its cursor may change
 * settings, a pin that can see those is computed again when a scan begins.
 */
void
shard_watch_pins(QueryPins *found, QueryDesc *query, bool looks_up_ids, bool may_change_context)
{
	WatchedPins pins = {NIL, query, looks_up_ids, may_change_context || has_early_triggers(query->estate), PG_UINT64_MAX};
	MemoryContext old;

	/* A portal's query has no receiver until it is fetched from. */
	if (!pins.changes_itself && query->dest->mydest != DestNone)
		return;
	old = MemoryContextSwitchTo(query->estate->es_query_cxt);
	foreach_node(List, each, found->values)
	{
		Pin			pin = shard_read_pin(each);

		/* The table's guard ships a new row that belongs elsewhere. */
		if (pin.value != NULL && !IsA(pin.value, List) && (!OidIsValid(pin.new_row_of) || found->joins_written_rows) &&
			contain_mutable_functions(pin.value))
			pins.values = lappend(pins.values, copyObject(each));
	}
	if (pins.values != NIL)
		shard_watch_scans(query, check_pins, memcpy(palloc_object(WatchedPins), &pins, sizeof(pins)));
	MemoryContextSwitchTo(old);
}
