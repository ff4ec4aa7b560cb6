/*-------------------------------------------------------------------------
 *
 * moment.c
 *	  Have the work of far keys done at PostgreSQL's moment, if something can tell.
 *
 * The work usually waits in the queue until the statement ends.  But a user's trigger, or
 * another foreign key of the same child, would then find children that one server has
 * already removed.  So in such a statement the work is "due": a call has it done before
 * the next thing that could tell.  Until then, further parents join the same batch.
 * The same goes for the check of a new child, which such code could overtake with its own
 * error, or by removing the violation.
 *
 * The other shards only write their children.  The AFTER triggers of those belong to the
 * next level, so they wait (triggers/waiting.c), and from the first call on this shard's do too.
 *
 * The gateway declines the call while a write has reached only some of its shards, for
 * example, or if a check would overtake a queued action.  The work then stays in the queue.
 *
 * Runs in client backends of a shard.  No locks.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/sysattr.h"
#include "access/xact.h"
#include "miscadmin.h"
#include "utils/json.h"
#include "utils/memutils.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/shipping/shipping.h"
#include "sharding/triggers/triggers.h"

/* A load must not need a round trip for each row, so its further children are checked when it ends. */
#define MAX_EARLY_CHECKS	64

typedef struct Due
{
	MemoryContext memory;
	List	   *batches;		/* their distance from the level's first one */
	List	   *checked;		/* the children's tables of the checks among them */
	List	   *places;			/* of the single tables that they need */
	bool		needs_keys;		/* they need the shards that have keys */
	bool		has_action;
	bool		has_check;		/* of RESTRICT, or of a new child */
	bool		only_children;	/* their checks pass or fail in any order of the shards */
	bool		is_urgent;		/* it can't wait for anything after PostgreSQL's query */
} Due;

/*
 * For the level of a query.  NO ACTION only raises an error, which isn't worth a call for each row unless a
 * cascade could hide it.  The rows of a far action are of a later level, whose checks are never early.
 */
static const char *
duties_of(TriggerLevel *level)
{
	static const char all[] = {DUTY_NO_ACTION, DUTY_RESTRICT, DUTY_ON_DELETE, DUTY_ON_UPDATE, '\0'};
	PlannedStmt *plan = level->state->es_plannedstmt;
	TriggerReach reach;
	const char *duties;

	if (!shard_may_call() || !shard_can_keep_triggers())
		return "";
	reach = shard_reach_of(plan);
	if (reach.cannot_wait)
		return "";
	duties = !(reach.has_second_path || reach.has_user_code) ? "" :
		strchr(all, level->is_of_action ? DUTY_ON_DELETE : reach.has_second_path ? DUTY_NO_ACTION : DUTY_RESTRICT);
	if (level->is_of_action || !(reach.fires_after || (plan->hasModifyingCTE && list_length(plan->resultRelations) > 1)))
		return duties;
	return MemoryContextStrdup(level->state->es_query_cxt, psprintf("%s%c", duties, DUTY_NEW_CHILD));
}

/* Counts the calls that a statement of the client makes on this shard for its new children. */
static bool
may_check_early(void)
{
	static TimestampTz statement = 0;
	static int	count = 0;

	if (statement != GetCurrentStatementStartTimestamp())
		count = 0;
	statement = GetCurrentStatementStartTimestamp();
	count = Min(count, MAX_EARLY_CHECKS) + 1;
	return count <= MAX_EARLY_CHECKS;
}

static void
note_place(Due *due, Oid table)
{
	Rows		rows = shard_rows_of(table);

	if (rows.kind == ROWS_SHARDED)
		due->needs_keys = true;
	else
	{
		String	   *place = makeString(rows.kind == ROWS_SINGLE ? NameStr(rows.place) : NameStr(this_shard.home));

		if (!list_member(due->places, place))
			due->places = lappend(due->places, copyObject(place));
		pfree(place);
	}
}

/* Does the action of this foreign key fire a user's BEFORE trigger? */
static bool
fires_before(const ForeignKey *key, Duty duty)
{
	bool		deletes = duty == DUTY_ON_DELETE && key->form->confdeltype == FKCONSTR_ACTION_CASCADE;
	RTEPermissionInfo write = {T_RTEPermissionInfo,.relid = key->form->conrelid,.requiredPerms = deletes ? ACL_DELETE : ACL_UPDATE};

	if (!deletes)
		write.updatedCols = bms_make_singleton(key->columns[0] - FirstLowInvalidHeapAttributeNumber);
	return shard_reach_of(&(PlannedStmt) {.permInfos = list_make1(&write)}).fires_before;
}

/* PostgreSQL's query has queued this duty in that batch.  Nothing is due for a reference table, whose action must lock all copies. */
void
shard_note_due(const ForeignKey *key, Duty duty, uint64 batch)
{
	TriggerLevel *level = shard_own_level();
	bool		is_urgent;
	MemoryContext old;
	Due		   *due;

	if (level != NULL && level->duties == NULL)
		level->duties = duties_of(level);
	if (level == NULL || strchr(level->duties, duty) == NULL || shard_rows_of(key->form->conrelid).kind == ROWS_REFERENCE)
		return;
	is_urgent = !level->is_waiting || (is_action(duty) && fires_before(key, duty));
	if (level->due == NULL)
	{
		MemoryContext memory = AllocSetContextCreate(level->state->es_query_cxt, "quorate due work", ALLOCSET_SMALL_SIZES);

		level->due = MemoryContextAllocZero(memory, sizeof(Due));
		level->due->memory = memory;
		level->due->only_children = true;
	}
	due = level->due;
	old = MemoryContextSwitchTo(due->memory);
	due->batches = list_append_unique_int(due->batches, batch - level->first_batch);
	due->checked = is_action(duty) ? due->checked : list_append_unique_oid(due->checked, key->form->conrelid);
	note_place(due, key->form->conrelid);
	if (duty == DUTY_NO_ACTION || duty == DUTY_NEW_CHILD)
		note_place(due, key->form->confrelid);
	due->has_action |= is_action(duty);
	due->has_check |= duty == DUTY_RESTRICT || duty == DUTY_NEW_CHILD;
	due->only_children &= duty == DUTY_NEW_CHILD;
	due->is_urgent |= is_urgent;
	MemoryContextSwitchTo(old);
}

/* gateway/src/shards/transactions/far-keys.ts reads this. */
static char *
describe_due(TriggerLevel *level, Due *due)
{
	StringInfoData text;

	initStringInfo(&text);
	appendStringInfo(&text, "due {\"first\":" UINT64_FORMAT ",\"needsKeys\":%s,\"batches\":[", level->first_batch, due->needs_keys ? "true" : "false");
	foreach_int(distance, due->batches)
		appendStringInfo(&text, "%s" UINT64_FORMAT, foreach_current_index(distance) > 0 ? "," : "", level->first_batch + distance);
	appendStringInfoString(&text, "],\"places\":[");
	foreach_node(String, place, due->places)
	{
		appendStringInfoString(&text, foreach_current_index(place) > 0 ? "," : "");
		escape_json(&text, strVal(place));
	}
	appendStringInfoString(&text, "]}");
	return text.data;
}

/* Has all that is due done now, with the role of the statement instead of a table's owner.  After an error, the abort restores the role. */
void
shard_settle_due(TriggerLevel *level)
{
	Due		   *due = level->due;
	Call		call = {.shard = NameStr(this_shard.name),.effect = EFFECT_WRITES,.is_optional = true,.needs_idle_shards = true};
	ErrorContextCallback *callers = error_context_stack;
	MemoryContext old;
	Oid			user;
	int			security;

	if (likely(due == NULL))
		return;
	level->due = NULL;
	if (due->only_children && !may_check_early())
	{
		MemoryContextDelete(due->memory);
		return;
	}
	old = MemoryContextSwitchTo(due->memory);
	call.text = describe_due(level, due);
	call.only_reads = !due->has_action;
	if (due->only_children)
		call.effect = EFFECT_READS;
	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(level->user, level->security);
	/* An error of the other shards isn't one of the query that is running here. */
	error_context_stack = level->callers;
	/* The work must find the statement's rows on their new shards. */
	if (shard_may_call())
		shard_send_outbox();
	if (!shard_may_call() || !shard_call(&call))
		level->duties = "";
	else if (!level->is_waiting)
		shard_let_later_levels_wait(shard_reach_of(level->state->es_plannedstmt).tables);
	error_context_stack = callers;
	SetUserIdAndSecContext(user, security);
	MemoryContextSwitchTo(old);
	MemoryContextDelete(due->memory);
}

/* A user's trigger is about to run. */
void
shard_settle_before_code(TriggerLevel *level)
{
	if (level->due != NULL && (level->due->has_action || level->due->has_check))
		shard_settle_due(level);
}

/* PostgreSQL is about to run an action here.  That may remove the children that a check must find, or fire BEFORE triggers. */
void
shard_settle_before_action(const ForeignKey *key, Duty duty)
{
	TriggerLevel *level = shard_own_level();

	if (level == NULL || level->due == NULL)
		return;
	if (list_member_oid(level->due->checked, key->form->conrelid))
		shard_settle_due(level);
	else if (fires_before(key, duty))
		shard_settle_before_code(level);
}

/* PostgreSQL's query for the children of a row has run here, or was skipped.  In any database. */
void
shard_settle_if_urgent(void)
{
	TriggerLevel *level = shard_own_level();

	if (level != NULL && level->due != NULL && level->due->is_urgent)
		shard_settle_due(level);
}
