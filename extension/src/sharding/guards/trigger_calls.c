/*-------------------------------------------------------------------------
 *
 * trigger_calls.c
 *	  What happens around each call of a trigger's function, in order.
 *
 * PostgreSQL has no hook that gets the trigger, so we step in between its function
 * manager and the function.  Shipping, the turns of reference tables, statement
 * triggers and the order of rows all need that moment.
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/relation.h"
#include "access/xact.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "nodes/nodeFuncs.h"
#include "parser/parsetree.h"
#include "rewrite/rewriteHandler.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/guards/guards.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"

/* The code of the trigger function that is about to be called */
static PGFunction trigger_code = NULL;

static int64
hash_of_fired_row(FunctionCallInfo fcinfo)
{
	TriggerData *trigger = (TriggerData *) fcinfo->context;
	AttrNumber	key;
	Datum		value;
	bool		is_null;

	if (!CALLED_AS_TRIGGER(fcinfo) || shard_fired.on != ROWS_SHARDED || !TRIGGER_FIRED_FOR_ROW(trigger->tg_event))
		return ANY_KEY_HERE;
	key = shard_rows_of(RelationGetRelid(trigger->tg_relation)).key;
	if (key == InvalidAttrNumber)
		return ANY_KEY_HERE;
	value = heap_getattr(trigger->tg_trigtuple, key, RelationGetDescr(trigger->tg_relation), &is_null);
	return is_null ? ANY_KEY_HERE : shard_hash_of_key(value, TupleDescAttr(RelationGetDescr(trigger->tg_relation), key - 1)->atttypid);
}

/*
 * A gateway that looks for a row by its id goes on to the next shard if a write
 * counts no row.  It must not if the row is here, and a trigger has skipped it.
 */
static void
report_skipped_row(TriggerData *event)
{
	static TimestampTz reported_at = 0;

	if (TRIGGER_FIRED_FOR_ROW(event->tg_event) && TRIGGER_FIRED_BEFORE(event->tg_event) &&
		shard_is_first_in_request(&reported_at))
			shard_report("skipped");
}

static bool
view_reads_sharded(Node *node, void *context)
{
	RangeTblEntry *entry = (RangeTblEntry *) node;
	Relation	view;
	bool		found;

	if (!IsA(node, RangeTblEntry))
		return false;
	if (entry->rtekind != RTE_RELATION || entry->relkind != RELKIND_VIEW)
		return entry->rtekind == RTE_RELATION && shard_rows_of(entry->relid).kind == ROWS_SHARDED;
	view = relation_open(entry->relid, AccessShareLock);
	found = contains_node(copyObject(get_view_query(view)), view_reads_sharded, NULL);
	relation_close(view, NoLock);
	return found;
}

/*
 * A gateway sends a write of a view of sharded tables to the shard of the key that it
 * names.  The view's INSTEAD OF trigger then counts as a trigger of a sharded table.
 */
static RowsKind
kind_for_trigger(Relation table)
{
	RowsKind	kind = shard_rows_of(RelationGetRelid(table)).kind;
	bool		has_key = shard_fired.is_in_sharded || shard_is_in_keyed_function();

	if (kind != ROWS_NONE)
		return kind;
	foreach_int(written, shard_running_query != NULL ? shard_running_query->plannedstmt->resultRelations : NIL)
		has_key |= rt_fetch(written, shard_running_query->plannedstmt->rtable)->relid == RelationGetRelid(table);
	return has_key && contains_node(copyObject(get_view_query(table)), view_reads_sharded, NULL) ? ROWS_SHARDED : kind;
}

/*
 * On one server, too, such a trigger sees the rows that its statement has written so far, and no others.
 * "is_first": it is a statement trigger, and no shard has written a row yet.
 */
static bool
sees_earlier_rows(TriggerData *event, bool is_first)
{
	return TRIGGER_FIRED_BEFORE(event->tg_event) && (TRIGGER_FIRED_FOR_ROW(event->tg_event) || is_first) &&
		func_volatile(event->tg_trigger->tgfoid) == PROVOLATILE_VOLATILE;
}

/* Tells the code inside which trigger is running, and calls it.  The caller undoes the overrides. */
static Datum
fire(FunctionCallInfo fcinfo, TriggerData *event, RowsKind kind, bool fires_once, bool is_first)
{
	FiredTrigger fired = shard_fired;
	Datum		result;

	/* No other shard runs such a trigger, and they have all ended the statement, so it may make calls (calls/triggers.c). */
	if (fires_once || (shard_turn.kind == TURN_LAST && (kind == ROWS_SHARDED || kind == ROWS_SINGLE)))
	{
		Turn		turn = shard_turn;

		turn.kind = TURN_USUAL;
		turn.cascaded = fires_once ? turn.cascaded : event;
		override_variable(shard_turn, turn);
		override_variable(shard_everywhere, false);
	}
	if (event != NULL && fired.event == NULL && shard_written_tables.has_any_order && sees_earlier_rows(event, is_first))
		override_variable(shard_written_tables.count, 0);
	if (event != NULL)
	{
		fired.event = event;
		fired.on = fires_once ? ROWS_SINGLE : kind_for_trigger(event->tg_relation);
		shard_enter_trigger(event);
		if (!fired.is_in_sharded)
			shard_note_position(event);
	}
	fired.is_in_sharded |= fired.on == ROWS_SHARDED;
	override_variable(shard_fired, fired);
	result = shard_call_for_key(fcinfo, hash_of_fired_row(fcinfo));
	if (event != NULL && fired.on == ROWS_SHARDED && DatumGetPointer(result) == NULL)
		report_skipped_row(event);
	else if (event != NULL && fired.on == ROWS_SHARDED)
		shard_check_chosen_key(event, (HeapTuple) DatumGetPointer(result));
	if (event != NULL && fired.on == ROWS_SHARDED && TRIGGER_FIRED_BEFORE(event->tg_event) && event->tg_newtuple != NULL &&
		DatumGetPointer(result) != NULL && (HeapTuple) DatumGetPointer(result) != event->tg_newtuple && IsTransactionBlock() && shard_is_spread())
		shard_note_changed_columns(event, (HeapTuple) DatumGetPointer(result));
	if (event != NULL)
		shard_report_firing(event);
	return result;
}

static Datum
run_trigger(PG_FUNCTION_ARGS)
{
	TriggerData *event = CALLED_AS_TRIGGER(fcinfo) ? (TriggerData *) fcinfo->context : NULL;
	RowsKind	kind = event != NULL ? shard_rows_of(RelationGetRelid(event->tg_relation)).kind : ROWS_NONE;
	bool		fires_once = kind == ROWS_REFERENCE && shard_fires_once(event->tg_trigger);
	bool		is_first = false;
	volatile Datum result = (Datum) 0;

	fcinfo->flinfo->fn_addr = trigger_code;
	if (event != NULL && (shard_keep_trigger_of_empty_copy(event) || shard_ship_before_trigger(event) ||
						  shard_has_fired_in_earlier_copy(event) || shard_has_fired_in_earlier_part(event, &is_first)))
		return PointerGetDatum(NULL);
	if (fires_once && (shard_turn.kind == TURN_USUAL ? !shard_is_last() : shard_turn.kind == TURN_EARLY))
		return PointerGetDatum(NULL);
	undoing_overrides(result = fire(fcinfo, event, kind, fires_once, is_first));
	return result;
}

/* The hook of fmgr doesn't get the trigger's table.  So we step in between it and the function, for this one call. */
void
shard_watch_trigger(FmgrHookEventType event, FmgrInfo *function)
{
	if (function->fn_addr == run_trigger)
		function->fn_addr = trigger_code;
	if (event == FHET_START && shard_known && get_func_rettype(function->fn_oid) == TRIGGEROID)
	{
		trigger_code = function->fn_addr;
		function->fn_addr = run_trigger;
	}
}
