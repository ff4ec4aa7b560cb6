/*-------------------------------------------------------------------------
 *
 * transitions.c
 *	  Join what several steps of one statement have done to a table.
 *
 * PostgreSQL has one pair of transition tables for each table and operation of a statement.  The
 * actions of foreign keys add to them until the first trigger has read them, and each action cancels
 * the statement triggers that an earlier one has queued.  Here the runs of an INSERT and the turns
 * of the actions are queries of their own, so we do the same for the triggers that wait.
 *
 * Nothing tells which statement an action belongs to.  But the statements of its triggers are deeper
 * and end sooner, so it is enough to compare the trigger depth.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/xact.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/resowner.h"
#include "utils/tuplestore.h"

#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"

struct Transition
{
	SubTransactionId made_in;
	MemoryContext memory;
	ResourceOwner owner;		/* of its files */
	Oid			table;
	TriggerEvent operation;
	int			depth;
	uint64		write;			/* whose further runs may add to it, or 0 */
	Tuplestorestate *rows[2];	/* the old and the new table, or NULL */
	uint64		filled_by[2];	/* the last level that has added to each */
	uint64		last_level;		/* only the statement triggers of this level fire */
	bool		is_closed;		/* a trigger has got its rows */
	int			users;
};

static List *transitions = NIL;
ENDS_WITH_TRANSACTION(transitions);

/* A rollback couldn't take rows out again, so nothing is added to one of an outer subtransaction. */
static Transition *
open_transition(TriggerData *event, TriggerLevel *level, bool is_of_action)
{
	Transition	wanted = {GetCurrentSubTransactionId(),.table = RelationGetRelid(event->tg_relation),
	.operation = event->tg_event & TRIGGER_EVENT_OPMASK,.depth = level->depth,.write = level->part.write};

	for (int i = list_length(transitions) - 1; i >= 0; i--)
	{
		Transition *each = list_nth(transitions, i);

		if (each->table == wanted.table && each->operation == wanted.operation && each->depth == wanted.depth &&
			!each->is_closed && each->made_in >= wanted.made_in &&
			(is_of_action || each->last_level == level->number || (wanted.write != 0 && each->write == wanted.write)))
			return each;
	}
	wanted.memory = AllocSetContextCreate(TopTransactionContext, "quorate transition tables", ALLOCSET_SMALL_SIZES);
	wanted.owner = ResourceOwnerCreate(TopTransactionResourceOwner, "quorate transition tables");
	append_copy(TopTransactionContext, transitions, wanted);
	return llast(transitions);
}

static void
add_rows(Transition *own, int side, Tuplestorestate *rows, Relation table)
{
	MemoryContext old = MemoryContextSwitchTo(own->memory);
	ResourceOwner owner = CurrentResourceOwner;
	TupleTableSlot *row;

	CurrentResourceOwner = own->owner;
	if (own->rows[side] == NULL)
		own->rows[side] = tuplestore_begin_heap(false, false, work_mem);
	CurrentResourceOwner = owner;
	MemoryContextSwitchTo(old);
	row = MakeSingleTupleTableSlot(RelationGetDescr(table), &TTSOpsMinimalTuple);
	tuplestore_select_read_pointer(rows, tuplestore_alloc_read_pointer(rows, EXEC_FLAG_REWIND));
	tuplestore_rescan(rows);
	while (tuplestore_gettupleslot(rows, true, false, row))
	{
		CHECK_FOR_INTERRUPTS();
		tuplestore_puttupleslot(own->rows[side], row);
	}
	ExecDropSingleTupleTableSlot(row);
}

/*
 * A trigger of this level is kept.  Returns NULL for a row trigger without transition tables.  Otherwise the
 * caller passes the result to shard_fill_transition(), and in the end, also after an error, to shard_release_transition().
 */
Transition *
shard_keep_transition(TriggerData *event, TriggerLevel *level, bool is_of_action)
{
	Transition *own;

	if (TRIGGER_FIRED_FOR_ROW(event->tg_event) && event->tg_oldtable == NULL && event->tg_newtable == NULL)
		return NULL;
	own = open_transition(event, level, is_of_action);
	own->last_level = level->number;
	own->users++;
	return own;
}

/* PostgreSQL frees the transition tables with its queue, so we copy them, once for each level. */
void
shard_fill_transition(Transition *own, TriggerData *event)
{
	Tuplestorestate *given[2] = {event->tg_oldtable, event->tg_newtable};

	for (int side = 0; side < 2; side++)
	{
		if (given[side] != NULL && own->filled_by[side] != own->last_level)
		{
			add_rows(own, side, given[side], event->tg_relation);
			own->filled_by[side] = own->last_level;
		}
	}
}

/* Gives the event its transition tables.  Returns false for a statement trigger that a later level has queued again. */
bool
shard_use_transition(Transition *own, uint64 kept_by, TriggerData *event)
{
	if (!TRIGGER_FIRED_FOR_ROW(event->tg_event) && kept_by != own->last_level)
		return false;
	event->tg_oldtable = event->tg_trigger->tgoldtable != NULL ? own->rows[0] : NULL;
	event->tg_newtable = event->tg_trigger->tgnewtable != NULL ? own->rows[1] : NULL;
	own->is_closed |= event->tg_oldtable != NULL || event->tg_newtable != NULL;
	return true;
}

void
shard_release_transition(Transition *own)
{
	if (--own->users > 0)
		return;
	transitions = list_delete_ptr(transitions, own);
	shard_drop_owner(own->owner);
	MemoryContextDelete(own->memory);
	pfree(own);
}
