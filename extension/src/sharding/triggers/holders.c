/*-------------------------------------------------------------------------
 *
 * holders.c
 *	  Get a shard's transition tables for a row trigger that fires only on other shards.
 *
 * PostgreSQL shows the transition tables only to a trigger that fires, and with WHEN a row trigger
 * may fire for none of this shard's rows.  So such a trigger is also queued as a statement trigger
 * without a condition, which we call its holder.  The holder waits like any other trigger, and so
 * keeps the rows for the gateway (transitions.c), but it never fires.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "catalog/pg_trigger.h"
#include "executor/executor.h"

#include "sharding/triggers/triggers.h"

bool
shard_is_holder(TriggerData *event)
{
	return TRIGGER_FOR_ROW(event->tg_trigger->tgtype) && !TRIGGER_FIRED_FOR_ROW(event->tg_event);
}

static bool
needs_holder(const Trigger *trigger)
{
	return TRIGGER_FOR_ROW(trigger->tgtype) && trigger->tgqual != NULL && (trigger->tgoldtable != NULL || trigger->tgnewtable != NULL);
}

/*
 * The write will queue the holders of this table with its statement triggers.  Returns false if there are none.  A holder has
 * the oid of its row trigger, which comes first, so PostgreSQL calls the stand-in of that one.  The caller must place it.
 */
bool
shard_add_holders(EState *writer, ResultRelInfo *table)
{
	TriggerDesc *all = table->ri_TrigDesc;
	int			count = all != NULL ? all->numtriggers : 0;

	for (int i = 0; i < count; i++)
	{
		MemoryContext old;
		Trigger    *holder;

		if (likely(!needs_holder(&all->triggers[i])))
			continue;
		old = MemoryContextSwitchTo(writer->es_query_cxt);
		/* Each execution has its own copy of a table's triggers. */
		all->triggers = memcpy(palloc_array(Trigger, all->numtriggers + 1), all->triggers, all->numtriggers * sizeof(Trigger));
		table->ri_TrigFunctions = repalloc0_array(table->ri_TrigFunctions, FmgrInfo, all->numtriggers, all->numtriggers + 1);
		if (table->ri_TrigInstrument != NULL)
			table->ri_TrigInstrument = repalloc0_array(table->ri_TrigInstrument, Instrumentation, all->numtriggers, all->numtriggers + 1);
		MemoryContextSwitchTo(old);

		holder = &all->triggers[all->numtriggers++];
		*holder = all->triggers[i];
		holder->tgtype &= ~TRIGGER_TYPE_ROW;
		holder->tgqual = NULL;
		all->trig_insert_after_statement |= TRIGGER_FOR_INSERT(holder->tgtype) != 0;
		all->trig_update_after_statement |= TRIGGER_FOR_UPDATE(holder->tgtype) != 0;
		all->trig_delete_after_statement |= TRIGGER_FOR_DELETE(holder->tgtype) != 0;
	}
	return all != NULL && all->numtriggers > count;
}

/* If the write has queued its statement triggers already, it does so again, as in fireASTriggers().  That cancels the earlier ones. */
static void
queue_holders_of(ModifyTableState *write)
{
	EState	   *writer = write->ps.state;
	ResultRelInfo *table = write->rootResultRelInfo;
	int			merged = write->operation == CMD_MERGE ? write->mt_merge_subcommands : 0;

	if ((write->mt_done && write->canSetTag && writer->es_processed == 0) || !shard_add_holders(writer, table) || !write->mt_done)
		return;
	if (write->operation == CMD_DELETE || (merged & MERGE_DELETE) != 0)
		ExecASDeleteTriggers(writer, table, write->mt_transition_capture);
	if (write->operation == CMD_UPDATE || (merged & MERGE_UPDATE) != 0)
		ExecASUpdateTriggers(writer, table, write->mt_transition_capture);
	if (((ModifyTable *) write->ps.plan)->onConflictAction == ONCONFLICT_UPDATE)
		ExecASUpdateTriggers(writer, table, write->mt_oc_transition_capture);
	if (write->operation == CMD_INSERT || (merged & MERGE_INSERT) != 0)
		ExecASInsertTriggers(writer, table, write->mt_transition_capture);
}

/* The query is about to finish, and its AFTER triggers will wait. */
void
shard_queue_holders(QueryDesc *query)
{
	if (IsA(query->planstate, ModifyTableState))
		queue_holders_of((ModifyTableState *) query->planstate);
	foreach_node(ModifyTableState, write, query->estate->es_auxmodifytables)
		queue_holders_of(write);
}
