/*-------------------------------------------------------------------------
 *
 * callers.c
 *	  Refuse code on every shard if it would work only for the keys of some shards.
 *
 * Code runs "for a key" if that key has chosen the shard: a trigger of a sharded
 * table, a function that is declared for a key, and whatever a statement calls
 * that uses no single table.  If such code uses what only this shard has, it
 * fails for the keys of other shards.  So it is refused here, too.  Otherwise a
 * test with one tenant would pass, and a reshard would break the application.
 *
 * Notifications and plain inserts are relayed instead (session/relays.c).
 *
 * Other code runs at a fixed place, and could insert only the rows of that
 * place.  Neither rule applies while one shard has all keys.
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/relation.h"
#include "access/xact.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "nodes/nodeFuncs.h"
#include "parser/parsetree.h"
#include "rewrite/rewriteHandler.h"
#include "rewrite/rowsecurity.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/rls.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/guards/guards.h"
#include "sharding/locality/locality.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"

/* The client's statement, while its executor runs */
QueryDesc  *shard_running_query = NULL;
BELONGS_TO_FRAME(shard_running_query);

FiredTrigger shard_fired;
BELONGS_TO_FRAME(shard_fired);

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
		reported_at != quorate_request_time())
	{
		reported_at = quorate_request_time();
		shard_report("skipped");
	}
}

static bool
view_reads_sharded(Node *node, void *context)
{
	RangeTblEntry *entry = (RangeTblEntry *) node;
	Relation	view;
	bool		found;

	if (node == NULL)
		return false;
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, view_reads_sharded, context, QTW_EXAMINE_RTES_BEFORE);
	if (!IsA(node, RangeTblEntry))
		return expression_tree_walker(node, view_reads_sharded, context);
	if (entry->rtekind != RTE_RELATION || entry->relkind != RELKIND_VIEW)
		return entry->rtekind == RTE_RELATION && shard_rows_of(entry->relid).kind == ROWS_SHARDED;
	view = relation_open(entry->relid, AccessShareLock);
	found = view_reads_sharded((Node *) copyObject(get_view_query(view)), context);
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
	return has_key && view_reads_sharded((Node *) copyObject(get_view_query(table)), NULL) ? ROWS_SHARDED : kind;
}

static Datum
run_trigger(PG_FUNCTION_ARGS)
{
	FiredTrigger outer = shard_fired;
	TriggerData *event = CALLED_AS_TRIGGER(fcinfo) ? (TriggerData *) fcinfo->context : NULL;
	RowsKind	kind = event != NULL ? shard_rows_of(RelationGetRelid(event->tg_relation)).kind : ROWS_NONE;
	Turn		turn = shard_turn;
	bool		fires_once = kind == ROWS_REFERENCE && shard_fires_once(event->tg_trigger);
	bool		is_after_others = fires_once || (turn.kind == TURN_LAST && (kind == ROWS_SHARDED || kind == ROWS_SINGLE));
	bool		was_everywhere = shard_everywhere;
	volatile Oid outer_firing = InvalidOid;
	Datum		result = (Datum) 0;

	fcinfo->flinfo->fn_addr = trigger_code;
	if (event != NULL && shard_ship_before_trigger(event))
		return PointerGetDatum(NULL);
	if (fires_once && (turn.kind == TURN_USUAL ? !shard_is_last() : turn.kind == TURN_EARLY))
		return PointerGetDatum(NULL);
	/* No other shard runs such a trigger, and they have all ended the statement, so it may make calls (calls/triggers.c). */
	if (is_after_others)
	{
		shard_everywhere = false;
		shard_turn.kind = TURN_USUAL;
		shard_turn.cascaded = fires_once ? turn.cascaded : event;
	}
	if (event != NULL)
	{
		shard_fired.event = event;
		shard_fired.on = fires_once ? ROWS_SINGLE : kind_for_trigger(event->tg_relation);
		outer_firing = shard_enter_trigger(event);
		if (!shard_fired.is_in_sharded)
			shard_note_position(event);
	}
	shard_fired.is_in_sharded |= shard_fired.on == ROWS_SHARDED;
	PG_TRY();
	{
		result = shard_call_for_key(fcinfo, hash_of_fired_row(fcinfo));
		if (event != NULL && shard_fired.on == ROWS_SHARDED && DatumGetPointer(result) == NULL)
			report_skipped_row(event);
		else if (event != NULL && shard_fired.on == ROWS_SHARDED)
			shard_check_chosen_key(event, (HeapTuple) DatumGetPointer(result));
		if (event != NULL)
			shard_report_firing(event);
	}
	PG_FINALLY();
	{
		if (event != NULL)
			shard_leave_trigger(outer_firing);
		shard_fired = outer;
		if (is_after_others)
		{
			shard_everywhere = was_everywhere;
			shard_turn = turn;
		}
	}
	PG_END_TRY();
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

TriggerData *
shard_fired_event(void)
{
	return shard_fired.event;
}

/* A declaration says nothing about a trigger of a single table, or of a view without sharded tables. */
bool
shard_trigger_can_be_declared(void)
{
	return shard_fired.on == ROWS_SHARDED || shard_fired.on == ROWS_REFERENCE;
}

bool
shard_trigger_has_key(void)
{
	return shard_fired.on == ROWS_SHARDED;
}

bool
shard_is_in_sharded_trigger(void)
{
	return shard_fired.is_in_sharded;
}

bool
shard_is_in_reference_trigger(void)
{
	return shard_fired.on == ROWS_REFERENCE;
}

/*
 * The trigger of a reference table that fires once runs after the cascades of all shards.  The
 * rows that those have shipped wait in the gateway, which delivers them before it serves a call.
 * The same holds for a trigger that a cascade fires on the last shard.
 */
bool
shard_may_await_cascaded_rows(void)
{
	if (shard_fired.event != NULL && shard_turn.cascaded != NULL &&
		(TRIGGER_FIRED_BY_UPDATE(shard_turn.cascaded->tg_event) || TRIGGER_FIRED_AFTER(shard_turn.cascaded->tg_event)))
		return true;
	return shard_fired.on == ROWS_SINGLE && shard_fired.event != NULL && !TRIGGER_FIRED_BY_INSERT(shard_fired.event->tg_event) &&
		shard_rows_of(RelationGetRelid(shard_fired.event->tg_relation)).kind == ROWS_REFERENCE;
}

/* With SET quorate.shard the client has chosen the shard. */
bool
shard_has_only_some_keys(void)
{
	return shard_gateway_map[0] != '\0' && shard_nested != NESTED_ALLOW &&
		!shard_has_all_keys();
}

/* The rest of a statement over shards runs at a fixed place. */
static bool
is_statement_for_key(void)
{
	bool		found = false;

	if (shard_running_query == NULL || shard_everywhere || shard_is_rest(shard_running_query->sourceText))
		return false;
	foreach_node(RTEPermissionInfo, table, shard_running_query->plannedstmt->permInfos)
	{
		RowsKind	kind = shard_rows_of(table->relid).kind;

		if (kind == ROWS_SINGLE || kind == ROWS_LOCAL)
			return false;
		found |= kind == ROWS_SHARDED;
	}
	return found;
}

bool
shard_runs_for_key(bool is_nested)
{
	return shard_has_only_some_keys() &&
		(shard_fired.is_in_sharded || shard_is_in_keyed_function() || (is_nested && is_statement_for_key()));
}

/*
 * "what" is on this shard, and on no other.  "is_nested": a function uses it,
 * and not the client's own statement, which the gateway has sent here for it.
 */
void
shard_refuse_for_key(const char *what, bool is_nested)
{
	if (shard_runs_for_key(is_nested))
		ereport(ERROR,
				(errcode(ERRCODE_QUORATE_NOT_HERE),
				 errmsg("a trigger or function that runs on the shard of a key cannot use %s", what),
				 errdetail("That would work only for the keys on shard \"%s\".", NameStr(this_shard.name)),
				 errhint("Use a statement of its own. A table can also be sharded by the same key, or become a reference table."),
				 shard_note_refusal()));
}

/* May the running code insert rows whose keys aren't known?  The table's guard then refuses those of other shards. */
bool
shard_may_insert_own_rows(void)
{
	return !shard_has_only_some_keys() || shard_fired.is_in_sharded || shard_everywhere || shard_is_in_declared_function() ||
		((shard_fired.on == ROWS_LOCAL || shard_fired.on == ROWS_NONE) && (!this_shard.is_home || is_statement_for_key()));
}

/* A function or trigger inserts into this sharded table.  Gateways send undeclared functions home. */
void
shard_check_nested_insert(Oid relation)
{
	if (!shard_may_insert_own_rows())
		ereport(ERROR,
				(errcode(ERRCODE_QUORATE_ONLY_A_PART),
				 errmsg("a trigger or function without a key cannot insert into the sharded table \"%s\"", get_rel_name(relation)),
				 errdetail("That would work only for the keys on shard \"%s\".", NameStr(this_shard.name)),
				 errhint("Insert the rows in a statement of their own. Or pass the key, and declare the function with quorate.shard_function()."),
				 shard_note_refusal()));
}

typedef struct PolicySearch
{
	PlannedStmt *plan;
	Oid			found;			/* a single table */
} PolicySearch;

/* A policy for another role or command is not in the plan, and its tables aren't locked. */
static bool
is_in_plan(PlannedStmt *plan, Oid relation)
{
	foreach_node(RTEPermissionInfo, table, plan->permInfos)
	{
		if (table->relid == relation)
			return true;
	}
	return false;
}

static bool
finds_single_table(Node *node, PolicySearch *search)
{
	RangeTblEntry *entry = (RangeTblEntry *) node;
	Relation	view;
	Query	   *query;

	if (node == NULL)
		return false;
	if (IsA(node, Query))
		return query_tree_walker((Query *) node, finds_single_table, search, QTW_EXAMINE_RTES_BEFORE);
	if (!IsA(node, RangeTblEntry))
		return expression_tree_walker(node, finds_single_table, search);
	if (entry->rtekind != RTE_RELATION || !is_in_plan(search->plan, entry->relid))
		return false;
	if (entry->relkind != RELKIND_VIEW)
	{
		search->found = entry->relid;
		return shard_rows_of(entry->relid).kind == ROWS_SINGLE;
	}
	view = relation_open(entry->relid, NoLock);
	query = copyObject(get_view_query(view));
	relation_close(view, NoLock);
	return finds_single_table((Node *) query, search);
}

/* A gateway doesn't see the tables of a policy, so it sends the statement to shards that lack them. */
void
shard_check_policies(PlannedStmt *plan, RTEPermissionInfo *table)
{
	PolicySearch search = {plan, InvalidOid};
	RowsKind	kind;
	Relation	relation;
	List	   *conditions = NIL;

	if (list_length(plan->permInfos) < 2 || !shard_has_only_some_keys())
		return;
	kind = shard_rows_of(table->relid).kind;
	if ((kind != ROWS_SHARDED && kind != ROWS_REFERENCE) ||
		check_enable_rls(table->relid, table->checkAsUser, true) != RLS_ENABLED)
		return;
	relation = RelationIdGetRelation(table->relid);
	if (!RelationIsValid(relation))
		return;
	foreach_ptr(RowSecurityPolicy, policy, relation->rd_rsdesc != NULL ? relation->rd_rsdesc->policies : NIL)
	{
		if (policy->hassublinks)
			conditions = lappend(lappend(conditions, copyObject(policy->qual)), copyObject(policy->with_check_qual));
	}
	RelationClose(relation);
	if (finds_single_table((Node *) conditions, &search))
		ereport(ERROR,
				(errcode(ERRCODE_QUORATE_NOT_HERE),
				 errmsg("a policy of \"%s\" cannot use the single table \"%s\"",
						get_rel_name(table->relid), get_rel_name(search.found)),
				 errdetail("That would work only on shard \"%s\".", NameStr(this_shard.name)),
				 errhint("Make that table a reference table."),
				 shard_note_refusal()));
}

/* The query is about to run.  If it is the client's, it is "shard_running_query" until its overrides are undone. */
void
shard_note_running_query(QueryDesc *query)
{
	if (shard_is_clients_text(query->sourceText))
		override_variable(shard_running_query, query);
}
