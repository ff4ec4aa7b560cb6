/*-------------------------------------------------------------------------
 *
 * reach.c
 *	  Find out whether anything can tell in which order a write's triggers fire.
 *
 * We follow the actions of foreign keys from the written tables, and look at the
 * triggers on the way.  Only their definitions count, and never their code.
 *
 * Runs in client backends of a shard.  Locks: none on the tables, because the statement
 * may never get to them.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/triggers/triggers.h"

#define ROW_EVENTS	(TRIGGER_TYPE_INSERT | TRIGGER_TYPE_UPDATE | TRIGGER_TYPE_DELETE)

/* A foreign key that the write may reach */
typedef struct ReachedKey
{
	Oid			constraint;
	Oid			child;
	int			events;			/* those of its action, or 0 if it only checks */
} ReachedKey;

typedef struct Known
{
	Oid			table;
	int			events;
	TriggerReach reach;
} Known;

static void visit(Oid table, int events, bool is_direct, TriggerReach *reach, List **keys);

static int
events_of_action(Oid function)
{
	if (function == F_RI_FKEY_CASCADE_DEL)
		return TRIGGER_TYPE_DELETE;
	return function == F_RI_FKEY_NOACTION_DEL || function == F_RI_FKEY_NOACTION_UPD ||
		function == F_RI_FKEY_RESTRICT_DEL || function == F_RI_FKEY_RESTRICT_UPD ? 0 : TRIGGER_TYPE_UPDATE;
}

static void
follow(Form_pg_trigger trigger, TriggerReach *reach, List **keys)
{
	ReachedKey	own = {trigger->tgconstraint, trigger->tgconstrrelid, events_of_action(trigger->tgfoid)};
	ForeignKey *key;

	/* Each partition of the parent has a constraint of its own. */
	while ((key = shard_read_foreign_key(own.constraint)) != NULL && OidIsValid(key->form->conparentid))
		own.constraint = key->form->conparentid;
	reach->has_unvalidated_key |= key != NULL && !key->form->convalidated;
	foreach_ptr(ReachedKey, other, *keys)
	{
		if (other->constraint == own.constraint && other->events == own.events)
			return;
		reach->has_second_path |= other->child == own.child && other->constraint != own.constraint && (other->events | own.events) != 0;
	}
	*keys = lappend(*keys, memcpy(palloc_object(ReachedKey), &own, sizeof(own)));
	if (own.events != 0)
		visit(own.child, own.events, false, reach, keys);
}

static void
note_user_trigger(Form_pg_trigger trigger, bool is_direct, TriggerReach *reach)
{
	HeapTuple	function = SearchSysCacheCopy1(PROCOID, ObjectIdGetDatum(trigger->tgfoid));

	reach->has_user_code = true;
	reach->fires_before |= is_direct && TRIGGER_FOR_BEFORE(trigger->tgtype);
	reach->fires_after |= is_direct && TRIGGER_FOR_AFTER(trigger->tgtype);
	reach->has_stable_trigger |= function != NULL && ((Form_pg_proc) GETSTRUCT(function))->provolatile != PROVOLATILE_VOLATILE;
	reach->cannot_wait |= get_rel_relkind(trigger->tgrelid) == RELKIND_FOREIGN_TABLE;
}

static void
visit(Oid table, int events, bool is_direct, TriggerReach *reach, List **keys)
{
	Relation	catalog = table_open(TriggerRelationId, AccessShareLock);

	check_stack_depth();
	foreach_oid(member, find_all_inheritors(table, NoLock, NULL))
	{
		/* A row that changes its partition is deleted and inserted. */
		int			own_events = member != table && (events & TRIGGER_TYPE_UPDATE) != 0 ? ROW_EVENTS : events;
		ScanKeyData key;
		SysScanDesc scan;
		HeapTuple	row;

		reach->tables = lappend_oid(reach->tables, member);
		ScanKeyInit(&key, Anum_pg_trigger_tgrelid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(member));
		scan = systable_beginscan(catalog, TriggerRelidNameIndexId, true, NULL, 1, &key);
		while ((row = systable_getnext(scan)) != NULL)
		{
			Form_pg_trigger trigger = (Form_pg_trigger) GETSTRUCT(row);

			if ((trigger->tgtype & own_events) == 0 || trigger->tgenabled == TRIGGER_DISABLED)
				continue;
			reach->fires_after |= is_direct && trigger->tgconstrrelid == table;
			reach->has_later_transition |= !is_direct && !trigger->tgisinternal &&
				!(heap_attisnull(row, Anum_pg_trigger_tgoldtable, NULL) && heap_attisnull(row, Anum_pg_trigger_tgnewtable, NULL));
			if (!trigger->tgisinternal)
				note_user_trigger(trigger, is_direct, reach);
			else if (RI_FKey_trigger_type(trigger->tgfoid) == RI_TRIGGER_PK)
				follow(trigger, reach, keys);
		}
		systable_endscan(scan);
	}
	table_close(catalog, AccessShareLock);
}

/* The result lasts until the next call. */
static TriggerReach *
reach_of_table(Oid table, int events)
{
	static MemoryContext memory = NULL;
	static List *known = NIL;
	static uint64 known_at = 0;
	TriggerReach reach = {0};
	MemoryContext old;
	Known	   *found;

	if (memory == NULL)
		memory = AllocSetContextCreate(TopMemoryContext, "quorate reach of triggers", ALLOCSET_SMALL_SIZES);
	if (known_at != shard_relation_invalidations())
	{
		known = NIL;
		MemoryContextReset(memory);
		known_at = shard_relation_invalidations();
	}
	foreach_ptr(Known, each, known)
	{
		if (each->table == table && each->events == events)
			return &each->reach;
	}
	visit(table, events, true, &reach, &(List *) {NIL});
	old = MemoryContextSwitchTo(memory);
	reach.tables = list_copy(reach.tables);
	found = palloc_object(Known);
	*found = (Known) {table, events, reach};
	known = lappend(known, found);
	MemoryContextSwitchTo(old);
	return &found->reach;
}

TriggerReach
shard_reach_of_copy(Oid table)
{
	return *reach_of_table(table, TRIGGER_TYPE_INSERT);
}

/* Of a foreign key's trigger on the parent.  An action that updates may send rows to a shard that has yet to run an earlier one. */
bool
shard_can_tell_order_of_action(const Trigger *trigger)
{
	int			events = events_of_action(trigger->tgfoid);

	return events == TRIGGER_TYPE_UPDATE || (events != 0 && reach_of_table(trigger->tgconstrrelid, events)->has_user_code);
}

/* "tables": RTEPermissionInfo, of which only the written ones count */
TriggerReach
shard_reach_of_tables(List *tables)
{
	TriggerReach all = {0};

	foreach_node(RTEPermissionInfo, table, tables)
	{
		TriggerReach *own;

		if (!shard_is_written(table))
			continue;
		own = reach_of_table(table->relid,
							 ((table->requiredPerms & ACL_INSERT) != 0 ? TRIGGER_TYPE_INSERT : 0) |
							 ((table->requiredPerms & ACL_DELETE) != 0 ? TRIGGER_TYPE_DELETE : 0) |
							 (bms_is_empty(table->updatedCols) ? 0 : TRIGGER_TYPE_UPDATE));
		all.has_user_code |= own->has_user_code;
		all.fires_before |= own->fires_before;
		all.fires_after |= own->fires_after;
		all.has_second_path |= own->has_second_path;
		all.has_stable_trigger |= own->has_stable_trigger;
		all.has_unvalidated_key |= own->has_unvalidated_key;
		all.has_later_transition |= own->has_later_transition;
		all.cannot_wait |= own->cannot_wait;
		all.tables = list_concat(all.tables, own->tables);
	}
	return all;
}

/* Does the running write delete rows, or assign a column that a foreign key could refer to? */
static bool
may_cause_actions(EState *writer)
{
	CmdType		command = writer->es_plannedstmt->commandType;
	bool		may = (command != CMD_INSERT && command != CMD_UPDATE) || writer->es_plannedstmt->hasModifyingCTE;

	foreach_ptr(ResultRelInfo, table, writer->es_opened_result_relations)
		may |= bms_overlap(ExecGetUpdatedCols(table, writer), RelationGetIndexAttrBitmap(table->ri_RelationDesc, INDEX_ATTR_BITMAP_KEY));
	return may;
}

/* Such a key may have children on other shards, as a far one may. */
bool
shard_may_reach_unvalidated_key(EState *writer)
{
	return may_cause_actions(writer) && shard_reach_of(writer->es_plannedstmt).has_unvalidated_key;
}

/* May the actions of the running write fill transition tables on other shards, by way of a far key? */
bool
shard_may_fill_transition_elsewhere(EState *writer)
{
	TriggerReach reach = shard_reach_of(writer->es_plannedstmt);

	foreach_oid(table, reach.has_later_transition && !reach.cannot_wait && may_cause_actions(writer) ? reach.tables : NIL)
	{
		if (reach.has_unvalidated_key || shard_is_in_far_key(table))
			return true;
	}
	return false;
}

/* By the running write, and by the actions of its foreign keys */
List *
shard_tables_changed_by(EState *writer)
{
	List	   *tables = NIL;

	if (may_cause_actions(writer))
		return shard_reach_of(writer->es_plannedstmt).tables;
	foreach_node(RTEPermissionInfo, table, writer->es_plannedstmt->permInfos)
		tables = shard_is_written(table) ? list_concat(tables, find_all_inheritors(table->relid, NoLock, NULL)) : tables;
	return tables;
}

TriggerReach
shard_reach_of(PlannedStmt *plan)
{
	return shard_reach_of_tables(plan->permInfos);
}
