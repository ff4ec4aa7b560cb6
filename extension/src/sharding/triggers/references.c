/*-------------------------------------------------------------------------
 *
 * references.c
 *	  Let the waiting triggers of a reference table fire on all its copies in step.
 *
 * All shards have the same events for such a table: the checks and actions of foreign keys,
 * which each shard does for its own rows, and the triggers of users, which fire on the last
 * shard unless they are declared.  So all shards give an event the same number, and the gateway
 * has each number fired on one shard after the other.  That costs round trips, so neighbours
 * share a number unless something could tell.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "utils/guc.h"
#include "utils/rel.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"
#include "sharding/callers/callers.h"
#include "sharding/triggers/triggers.h"

static bool
looks_for_children(const Trigger *trigger)
{
	return trigger->tgisinternal && RI_FKey_trigger_type(trigger->tgfoid) == RI_TRIGGER_PK;
}

/* Returns the number of the level's next event of a reference table. */
int64
shard_turn_of_copies(TriggerLevel *level, const Trigger *trigger)
{
	bool		is_visible = looks_for_children(trigger) && shard_can_tell_order_of_action(trigger);

	if (level->turn == 0 || is_visible || (looks_for_children(trigger) && level->is_turn_full))
	{
		level->turn++;
		level->is_turn_full = false;
	}
	level->is_turn_full |= is_visible || shard_fires_once(trigger);
	return level->turn;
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
