/*-------------------------------------------------------------------------
 *
 * orphans.c
 *	  Check the linked rows that were written while their foreign key was off.
 *
 * Loaders switch PostgreSQL's checks of foreign keys off, with
 * "session_replication_role" or DISABLE TRIGGER, to insert rows before their
 * parents.  But shards rely on a valid link: it tells where a row is, and spares
 * unique indexes their probes.  A parent that came later could have another key,
 * and nothing would notice.
 *
 * A load with DISABLE TRIGGER ends with ENABLE TRIGGER.  That statement compares
 * all rows of the table's links, so the load may have any number of transactions.
 *
 * A replica's session has no such end.  So each of its rows without a parent
 * reserves the parent's value for its key (unique/awaited_parents.c).  The streams
 * of workflows are exempt.  They copy rows that have passed, in transactions of
 * their own.
 *
 * Runs in all backends of a shard.  Locks: those of placement/links.c.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "miscadmin.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/orphans/orphans.h"
#include "sharding/placement/placement.h"
#include "sharding/unique/unique.h"

static bool
is_validated(Oid constraint)
{
	HeapTuple	row = SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(constraint));

	return row != NULL && ((Form_pg_constraint) GETSTRUCT(row))->convalidated;
}

/* The trigger of a link has found no parent.  If PostgreSQL's own check is on, the row has changed or gone since. */
void
shard_note_orphan(TriggerData *event, TupleTableSlot *row, const Reference *reference)
{
	Oid			constraint = event->tg_trigger->tgconstraint;

	if (!shard_loads_as_replica() || shard_is_switched_off(event->tg_relation, constraint) ||
		shard_rows_of(RelationGetRelid(event->tg_relation)).kind != ROWS_SHARDED || !is_validated(constraint))
		return;
	shard_await_parent(event->tg_relation, row, reference);
}

/*
 * ENABLE TRIGGER
 */

/* Copies of the triggers of a table and its partitions */
static List *
triggers_of(Oid relation)
{
	List	   *found = NIL;

	foreach_oid(member, find_all_inheritors(relation, NoLock, NULL))
	{
		Relation	table = try_table_open(member, AccessShareLock);
		TriggerDesc *triggers = table != NULL ? CopyTriggerDesc(table->trigdesc) : NULL;

		for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
			found = lappend(found, &triggers->triggers[i]);
		if (table != NULL)
			table_close(table, AccessShareLock);
	}
	return found;
}

static List *
keys_switched_off(Oid table)
{
	List	   *keys = NIL;

	foreach_ptr(Trigger, trigger, triggers_of(table))
	{
		if (RI_FKey_trigger_type(trigger->tgfoid) != RI_TRIGGER_NONE &&
			(trigger->tgenabled == TRIGGER_DISABLED || trigger->tgenabled == TRIGGER_FIRES_ON_REPLICA))
			keys = list_append_unique_oid(keys, trigger->tgconstraint);
	}
	return keys;
}

/* Before an ALTER TABLE: the foreign keys from or to that table which it may switch on */
List *
shard_keys_switched_off(AlterTableStmt *alter, Oid table)
{
	foreach_node(AlterTableCmd, command, shard_rows_of(table).kind == ROWS_SHARDED && !shard_in_own_code ? alter->cmds : NIL)
	{
		if (command->subtype == AT_EnableTrigAll || command->subtype == AT_EnableTrig || command->subtype == AT_EnableAlwaysTrig)
			return keys_switched_off(table);
	}
	return NIL;
}

/* After it.  Only a link has a trigger with these arguments. */
void
shard_check_switched_on(Oid table, List *were_off)
{
	List	   *done = NIL;

	if (were_off == NIL)
		return;
	CommandCounterIncrement();
	foreach_oid(constraint, list_difference_oid(were_off, keys_switched_off(table)))
	{
		Form_pg_constraint key = shard_declared_key(constraint);

		if (key == NULL || !key->convalidated || list_member_oid(done, key->oid))
			continue;
		done = lappend_oid(done, key->oid);
		foreach_ptr(Trigger, trigger, triggers_of(key->conrelid))
		{
			if (trigger->tgisinternal && trigger->tgnargs == LINK_ARGUMENTS && TRIGGER_FOR_INSERT(trigger->tgtype) &&
				strcmp(trigger->tgargs[LINK_ROLE], "child") == 0 && shard_declared_key(trigger->tgconstraint)->oid == key->oid)
				shard_check_loaded_link(trigger);
		}
	}
}
