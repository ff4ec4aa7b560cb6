/*-------------------------------------------------------------------------
 *
 * moved_rows.c
 *	  The old value of an updated row, also if it has changed its partition.
 *
 * For such an update PostgreSQL fires the DELETE triggers of one partition, and
 * then the INSERT triggers of another.  No other row of that command comes in
 * between.  So the first trigger keeps the value for the second.
 *
 * Runs in all backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/partition.h"
#include "commands/trigger.h"
#include "storage/proc.h"
#include "utils/builtins.h"
#include "utils/datum.h"
#include "utils/memutils.h"
#include "utils/rel.h"

#include "sharding/links/links.h"

typedef struct MovedValue
{
	CommandId	command;
	Oid			root;
	NameData	column;			/* its number differs between partitions */
	Datum		value;
	bool		is_null;
	bool		is_allocated;
	Oid			new_partition;	/* these two once an INSERT trigger has taken it */
	ItemPointerData new_row;
} MovedValue;

static List *moved = NIL;
static LocalTransactionId moved_in = InvalidLocalTransactionId;

static bool
is_of(MovedValue *old, CommandId command, Oid root, Form_pg_attribute column)
{
	return old->command == command && old->root == root && namestrcmp(&old->column, NameStr(column->attname)) == 0;
}

static void
keep_value(TriggerData *trigger, Form_pg_attribute column)
{
	CommandId	command = HeapTupleHeaderGetCmax(trigger->tg_trigtuple->t_data);
	Oid			root = llast_oid(get_partition_ancestors(RelationGetRelid(trigger->tg_relation)));
	bool		is_null;
	Datum		value = slot_getattr(trigger->tg_trigslot, column->attnum, &is_null);
	MemoryContext memory = MemoryContextSwitchTo(TopTransactionContext);
	MovedValue *own = palloc_object(MovedValue);

	foreach_ptr(MovedValue, old, moved)
	{
		if (!OidIsValid(old->new_partition) && !is_of(old, command, root, column))
			continue;
		moved = foreach_delete_current(moved, old);
		if (old->is_allocated)
			pfree(DatumGetPointer(old->value));
		pfree(old);
	}
	*own = (MovedValue) {command, root, column->attname, is_null ? (Datum) 0 : datumCopy(value, column->attbyval, column->attlen),
	is_null, !is_null && !column->attbyval};
	moved = lappend(moved, own);
	MemoryContextSwitchTo(memory);
}

static MovedValue *
take_value(TriggerData *trigger, Form_pg_attribute column)
{
	HeapTuple	row = trigger->tg_trigtuple;
	Oid			partition = RelationGetRelid(trigger->tg_relation);

	if (moved == NIL || !trigger->tg_relation->rd_rel->relispartition || HeapTupleHeaderXminFrozen(row->t_data))
		return NULL;
	foreach_ptr(MovedValue, old, moved)
	{
		if (old->command != HeapTupleHeaderGetCmin(row->t_data) ||
			!is_of(old, old->command, llast_oid(get_partition_ancestors(partition)), column) ||
			(OidIsValid(old->new_partition) && (old->new_partition != partition || !ItemPointerEquals(&old->new_row, &row->t_self))))
			continue;
		old->new_partition = partition;
		old->new_row = row->t_self;
		return old;
	}
	return NULL;
}

/*
 * In an AFTER trigger for INSERT, UPDATE or DELETE.  True: an update has given
 * the column another value, and this is the trigger that has the new row.
 */
bool
shard_has_changed(TriggerData *trigger, AttrNumber number, Datum *old, bool *was_null)
{
	Form_pg_attribute column = TupleDescAttr(RelationGetDescr(trigger->tg_relation), number - 1);
	TupleTableSlot *row = trigger->tg_trigslot;
	MovedValue *found;
	Datum		value;
	bool		is_null;

	if (moved_in != MyProc->vxid.lxid)
		moved = NIL;
	moved_in = MyProc->vxid.lxid;
	if (TRIGGER_FIRED_BY_DELETE(trigger->tg_event))
	{
		if (trigger->tg_relation->rd_rel->relispartition && HeapTupleHeaderIndicatesMovedPartitions(trigger->tg_trigtuple->t_data))
			keep_value(trigger, column);
		return false;
	}
	if (TRIGGER_FIRED_BY_UPDATE(trigger->tg_event))
	{
		*old = slot_getattr(row, number, was_null);
		row = trigger->tg_newslot;
	}
	else if ((found = take_value(trigger, column)) != NULL)
	{
		*old = found->value;
		*was_null = found->is_null;
	}
	else
		return false;
	value = slot_getattr(row, number, &is_null);
	return is_null || *was_null ? is_null != *was_null : !datum_image_eq(value, *old, column->attbyval, column->attlen);
}
