/*-------------------------------------------------------------------------
 *
 * references.c
 *	  Let the waiting triggers of a reference table fire on all its copies in step.
 *
 * All shards have the same events for such a table: the checks and actions of foreign keys,
 * which each shard does for its own rows, and the triggers of users, which fire on the last
 * shard unless they are declared.  So all shards give an event the same number, and the gateway
 * has each number fired on one shard after the other.  That costs round trips, so neighbours
 * share a number unless something could tell.  Each copy stores its rows in an order of its own,
 * so the events of deleted rows are sorted if there are several numbers.  Those of an UPDATE keep
 * their order, because one row may have got the old key of another.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/sysattr.h"
#include "utils/guc.h"
#include "utils/rel.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"
#include "sharding/callers/callers.h"
#include "sharding/triggers/triggers.h"

static bool
looks_for_children(const Trigger *trigger)
{
	return trigger->tgisinternal && RI_FKey_trigger_type(trigger->tgfoid) == RI_TRIGGER_PK;
}

/* The text of the row's primary key, or else of all its columns */
static char *
name_of_row(Relation table, TupleTableSlot *row)
{
	Bitmapset  *key = RelationGetIndexAttrBitmap(table, INDEX_ATTR_BITMAP_PRIMARY_KEY);
	const char *name = "";

	slot_getallattrs(row);
	for (int i = 0; i < RelationGetNumberOfAttributes(table); i++)
	{
		if (!row->tts_isnull[i] && !TupleDescAttr(RelationGetDescr(table), i)->attisdropped &&
			(key == NULL || bms_is_member(i + 1 - FirstLowInvalidHeapAttributeNumber, key)))
			name = psprintf("%s %s", name, shard_exact_text(row->tts_values[i], TupleDescAttr(RelationGetDescr(table), i)->atttypid));
	}
	return (char *) name;
}

/* Appends the next event of a batch to its list, which is in "memory".  "has_order": the statement's source gives its rows one. */
List *
shard_add_event_of_copies(List *events, TriggerData *event, bool has_order, MemoryContext memory)
{
	Trigger    *trigger = event->tg_trigger;
	CopiedEvent *last = events != NIL ? llast(events) : NULL;
	CopiedEvent own = {list_length(events),.table = RelationGetRelid(event->tg_relation),.looks = looks_for_children(trigger),
	.is_once = shard_fires_once(trigger)};

	own.is_declared = !own.is_once && !trigger->tgisinternal;
	own.is_visible = own.looks && shard_can_tell_order_of_action(trigger);
	if (TRIGGER_FIRED_FOR_ROW(event->tg_event) && TRIGGER_FIRED_BY_DELETE(event->tg_event) && !has_order)
		own.row = MemoryContextStrdup(memory, name_of_row(event->tg_relation, event->tg_trigslot));
	own.group = last != NULL && last->table == own.table && last->row != NULL && own.row != NULL ? last->group : own.place;
	return shard_append_copy(memory, events, &own, sizeof(own));
}

/* Shorter names come first, so that ids rise, as they usually do on one server. */
static int
compare_events(const ListCell *left, const ListCell *right)
{
	CopiedEvent *one = lfirst(left);
	CopiedEvent *other = lfirst(right);
	int			order = one->group - other->group;

	if (order == 0 && one != other)
		order = strlen(one->row) != strlen(other->row) ? (int) strlen(one->row) - (int) strlen(other->row) : strcmp(one->row, other->row);
	return order != 0 ? order : one->place - other->place;
}

/* Returns the last number. */
static int64
number_events(List *events)
{
	int64		turn = 0;
	bool		is_full = false;	/* no further action or declared trigger may join the turn */

	foreach_ptr(CopiedEvent, each, events)
	{
		if (turn == 0 || each->is_visible || ((each->looks || each->is_declared) && is_full))
		{
			turn++;
			is_full = false;
		}
		is_full |= each->is_visible || each->is_once;
		each->turn = turn;
	}
	return turn;
}

/* Before the batch's first turn: gives the events their order and their numbers, which begin with 1. */
void
shard_order_events_of_copies(List *events)
{
	if (number_events(events) == 1)
		return;
	list_sort(events, compare_events);
	(void) number_events(events);
}

/* A trigger that fires once may make any call, so its table's events must keep their turns even if the first ones need none. */
bool
shard_copies_keep_turns(Relation table)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		/* The look-ups may rebuild the table's description. */
		Trigger		trigger = table->trigdesc->triggers[i];

		if (shard_fires_once(&trigger))
			return true;
	}
	return false;
}

/*
 * Such a trigger is about to fire.  Returns false if this shard has nothing to do for it.  An action on a sharded
 * or a single table is like that of any other parent, so its triggers may make calls.  The rest is the same on all
 * shards until the overrides are undone, so the client needs only home's notices.
 */
bool
shard_enter_trigger_of_copies(const Trigger *trigger)
{
	Rows		children = looks_for_children(trigger) ? shard_rows_of(trigger->tgconstrrelid) : (Rows) {ROWS_REFERENCE};

	if (children.kind != ROWS_REFERENCE)
		return !shard_is_elsewhere(&children);
	override_variable(shard_everywhere, true);
	shard_note_copies_written();
	if (!this_shard.is_home && !shard_fires_once(trigger))
		override_variable(client_min_messages, ERROR);
	return true;
}
