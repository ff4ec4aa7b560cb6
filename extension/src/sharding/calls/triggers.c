/*-------------------------------------------------------------------------
 *
 * triggers.c
 *	  Let deferred triggers, and those of reference tables, make calls.
 *
 * A deferred trigger fires in the commit, when no other shard can join any more.
 * So we tell the gateway that a statement has queued one, and it has them fired
 * before it begins to commit (the order "fire 1").  A declared trigger needs only
 * this shard, so its transactions don't pay for that round trip, unless they move rows.
 *
 * Every shard runs a write of a reference table, but its AFTER triggers must have
 * their effects once.  So an undeclared one fires only on the shard that the gateway
 * asks last, when all copies have been written.
 *
 * Such a write may also cascade to a tenant's rows, whose triggers can't make calls
 * while the copies differ.  If one of them is refused, the gateway repeats the
 * statement with that shard as the last one, and tells each shard its turn.  The other
 * shards are then ahead of the trigger, so its calls tell them which cascade is unfinished.
 *
 * Runs in all backends of a shard.  Locks: AccessShareLock on quorate.shards, and on
 * the parents of the tables that a trigger uses under a cascade.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"
#include "sharding/state/state.h"

/* Of quorate.shards */
enum
{
	SHARDS_NAME = 1, SHARDS_IDENTIFIER, SHARDS_LOW
};

/* A running trigger that a cascade has fired on the last shard.  It travels with calls, so it has names instead of OIDs. */
struct Cascade
{
	bool		is_before;
	const char *shard;
	const char *trigger;
	const char *schema;
	const char *table;
};

Turn		shard_turn = {TURN_USUAL};

static bool fires_before_commit = false;

/* The transaction has queued a declared deferred trigger, and hasn't announced it. */
static bool has_declared_deferred = false;
ENDS_WITH_TRANSACTION(has_declared_deferred);

/*
 * Triggers of reference tables
 */

/* Of a reference table.  quorate.hidden_query_obstacles() makes sure that any other trigger does the same on each copy. */
bool
shard_fires_once(const Trigger *trigger)
{
	return TRIGGER_FOR_AFTER(trigger->tgtype) && !trigger->tgisinternal && !shard_use_of(trigger->tgfoid).declared &&
		func_volatile(trigger->tgfoid) != PROVOLATILE_IMMUTABLE && get_func_namespace(trigger->tgfoid) != this_shard.schema &&
		strncmp(get_namespace_name(get_func_namespace(trigger->tgfoid)), "quorate_", 8) != 0;
}

/* Gateways begin with home, and take the others in the order of quorate.map(): by their ranges, and then by name. */
bool
shard_is_last(void)
{
	Relation	table = table_open(get_relname_relid("shards", this_shard.schema), AccessShareLock);
	Snapshot	snapshot = RegisterSnapshot(GetLatestSnapshot());
	SysScanDesc scan = systable_beginscan(table, InvalidOid, false, snapshot, 0, NULL);
	NameData	last = this_shard.home;
	int64		last_low = -1;
	HeapTuple	row;

	while ((row = systable_getnext(scan)) != NULL)
	{
		bool		is_null;
		Name		name = DatumGetName(heap_getattr(row, SHARDS_NAME, RelationGetDescr(table), &is_null));
		Datum		value = heap_getattr(row, SHARDS_LOW, RelationGetDescr(table), &is_null);
		int64		low = is_null ? PG_INT64_MAX : DatumGetInt64(value);

		if (namestrcmp(name, NameStr(this_shard.home)) != 0 && (low > last_low || (low == last_low && namestrcmp(name, NameStr(last)) > 0)))
		{
			last = *name;
			last_low = low;
		}
	}
	systable_endscan(scan);
	UnregisterSnapshot(snapshot);
	table_close(table, AccessShareLock);
	return namestrcmp(&last, NameStr(this_shard.name)) == 0;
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

/* A turn doesn't outlast its transaction. */
void
shard_end_turn(void)
{
	shard_turn.kind = TURN_USUAL;
}

/* Takes back a turn that was given in the subtransaction that is rolled back. */
void
shard_undo_turn(SubTransactionId ending)
{
	if (shard_turn.given_in >= ending)
		shard_turn.kind = TURN_USUAL;
}

/* A query has run.  Announces the deferred triggers that its rows may have queued. */
void
shard_announce_deferred_of(QueryDesc *query)
{
	if (likely(!shard_known) || (query->estate->es_processed == 0 && !query->plannedstmt->hasModifyingCTE))
		return;
	foreach_ptr(ResultRelInfo, table, query->estate->es_opened_result_relations)
		shard_announce_deferred(table->ri_RelationDesc);
	foreach_ptr(ResultRelInfo, table, query->estate->es_tuple_routing_result_relations)
		shard_announce_deferred(table->ri_RelationDesc);
}

/* The order "turn".  The gateway takes it back after the statement, so deferred triggers fire on the usual shard. */
void
shard_take_turn(TurnKind kind)
{
	shard_turn.kind = kind;
	shard_turn.given_in = GetCurrentSubTransactionId();
}

static bool
changes_children(char action)
{
	return action != FKCONSTR_ACTION_NOACTION && action != FKCONSTR_ACTION_RESTRICT;
}

/*
 * May the cascade from one row of a reference table reach this table on another shard than that
 * row's tenant has?  The table's own foreign keys to it count only "with_first_step".
 */
static bool
is_cascaded_elsewhere(Cascade *cascade, Oid table, bool with_first_step, List **seen)
{
	Rows		rows = shard_rows_of(table);

	if (rows.kind == ROWS_REFERENCE || list_member_oid(*seen, table))
		return false;
	check_stack_depth();
	if (with_first_step)
		*seen = lappend_oid(*seen, table);
	LockRelationOid(table, AccessShareLock);
	foreach_ptr(ForeignKey, key, shard_foreign_keys_of(table))
	{
		Oid			parent = key->form->confrelid;
		bool		is_with_tenant = rows.kind == ROWS_SINGLE && namestrcmp(&rows.place, cascade->shard) == 0;

		if (!changes_children(key->form->confdeltype) && !changes_children(key->form->confupdtype))
			continue;
		for (int i = 0; i < key->count; i++)
			is_with_tenant |= rows.kind == ROWS_SHARDED && key->columns[i] == rows.key;
		if (shard_rows_of(parent).kind == ROWS_REFERENCE ?
			with_first_step && !is_with_tenant && CheckRelationOidLockedByMe(parent, RowExclusiveLock, false) :
			is_cascaded_elsewhere(cascade, parent, true, seen))
			return true;
	}
	return false;
}

/* Those of the callers, and this backend's own */
static List *
unfinished_cascades(void)
{
	TriggerData *event = shard_turn.cascaded;
	Cascade    *own;

	if (likely(event == NULL))
		return shard_cascades_of_callers();
	own = palloc_object(Cascade);
	*own = (Cascade) {TRIGGER_FIRED_BEFORE(event->tg_event), NameStr(this_shard.name), event->tg_trigger->tgname,
	get_namespace_name(RelationGetNamespace(event->tg_relation)), RelationGetRelationName(event->tg_relation)};
	return lappend(list_copy(shard_cascades_of_callers()), own);
}

void
shard_describe_cascades(StringInfo into)
{
	foreach_ptr(Cascade, each, unfinished_cascades())
		appendStringInfo(into, "%c%c%s%c%s%c%s%c%s%c", CASCADE_MARK, each->is_before,
						 each->shard, '\0', each->trigger, '\0', each->schema, '\0', each->table, '\0');
}

Cascade *
shard_read_cascade(StringInfo from)
{
	Cascade    *cascade = palloc_object(Cascade);

	(void) pq_getmsgbyte(from); /* the mark */
	cascade->is_before = pq_getmsgbyte(from);
	cascade->shard = pq_getmsgrawstring(from);
	cascade->trigger = pq_getmsgrawstring(from);
	cascade->schema = pq_getmsgrawstring(from);
	cascade->table = pq_getmsgrawstring(from);
	return cascade;
}

/*
 * A function's query is about to start.  All shards but the last have finished their cascades, but on
 * one server a BEFORE trigger would still find the rows that later foreign keys act on.  An
 * AFTER trigger would come after the first step of all cascades, but perhaps before the second.
 */
void
shard_check_cascade_order(PlannedStmt *plan, bool uses_others)
{
	foreach_ptr(Cascade, cascade, unfinished_cascades())
	{
		List	   *seen;

		if (!uses_others && namestrcmp(&this_shard.name, cascade->shard) == 0)
			continue;
		/* The trigger would also have fired for its own table's rows on the other shards. */
		seen = list_make1_oid(get_relname_relid(cascade->table, get_namespace_oid(cascade->schema, true)));
		foreach_node(RTEPermissionInfo, table, plan->permInfos)
		{
			if (table->requiredPerms != ACL_INSERT && is_cascaded_elsewhere(cascade, table->relid, cascade->is_before, &seen))
				shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
							 errmsg("trigger \"%s\" cannot use \"%s\", because the same cascade may already have changed that table on other shards",
									cascade->trigger, get_rel_name(table->relid)),
							 errhint("Delete or update the rows of \"%s\" first, in a statement of its own.", cascade->table));
		}
	}
}

/*
 * Deferred triggers
 */

static bool
may_call_later(Relation table)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		/* The look-ups may rebuild the table's description. */
		Trigger		trigger = table->trigdesc->triggers[i];
		RowsKind	kind;

		if (!trigger.tgdeferrable || trigger.tgisinternal || trigger.tgenabled == TRIGGER_DISABLED)
			continue;
		kind = shard_rows_of(RelationGetRelid(table)).kind;
		if (kind == ROWS_REFERENCE ? shard_fires_once(&trigger) && shard_is_last() : kind != ROWS_SHARDED || !shard_use_of(trigger.tgfoid).declared)
			return true;
		if (kind == ROWS_SHARDED)
			has_declared_deferred = true;
	}
	return false;
}

/* A statement writes this table.  Outside of a transaction block, a call in the commit has the statement repeated in one. */
void
shard_announce_deferred(Relation table)
{
	if (may_call_later(table) && IsTransactionBlock() && shard_gateway_has_calls())
		shard_tell_caller("defers", NULL, 0);
	shard_announce_declared_deferred();
	shard_announce_deferred_far(table);
}

/* Once rows have been shipped, a declared trigger may have to follow them. */
void
shard_announce_declared_deferred(void)
{
	if (!has_declared_deferred || !shard_has_shipped_rows() || !IsTransactionBlock() || !shard_gateway_has_calls())
		return;
	has_declared_deferred = false;
	shard_tell_caller("defers", NULL, 0);
}

bool
shard_fires_before_commit(void)
{
	return fires_before_commit;
}

/* The order "fire 1": runs "fire", and lets the triggers that it fires make calls. */
void
shard_fire_before_commit(void (*fire) (void))
{
	with_override(fires_before_commit, true, fire());
}
