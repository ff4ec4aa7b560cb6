/*-------------------------------------------------------------------------
 *
 * waiting.c
 *	  Keep AFTER triggers until the gateway has them fired.
 *
 * PostgreSQL's queue must be emptied when its query ends.  So we let it fire the triggers,
 * but put a stand-in in the place of their functions, for that execution only.  It notes
 * the trigger and the places of its rows in a batch.  PostgreSQL has evaluated the WHEN
 * conditions by then, and has set the deferred triggers aside.
 *
 * The gateway hears of a batch as of one of far/queue.c, and has the batches fired in the
 * order in which they were made.  The cascades of a batch queue the next level of triggers,
 * which waits in the same way.  Our own triggers that ship rows and collect unique values
 * don't wait, because one server has no such step.
 *
 * The triggers of the statement's own rows must fire in the order of those rows, which may
 * alternate between the shards.  So each event keeps the number of its row (relays/row_order.c)
 * or of its run, and the gateway has a batch fired in turns, each up to some number.
 * The statement triggers must follow the rows of all shards, so they begin another batch.
 * They fire only in the batch that has queued them last, on any shard, unless their transition tables stay apart.
 * The events of reference tables have batches and numbers of their own (references.c).
 * If the statement has several writes, the gateway takes the batches of one after the other.
 *
 * A STABLE trigger reads with the snapshot of its statement, so each batch passes that on to the next.
 *
 * Runs in client backends of a shard.  Locks: those that the writes have taken.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "storage/lmgr.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"

#include "sharding/callers/callers.h"
#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/executor/executor.h"
#include "sharding/far/far.h"
#include "sharding/gateway/gateway.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/shipping/shipping.h"
#include "sharding/state/state.h"
#include "sharding/triggers/triggers.h"
#include "sharding/unique/unique.h"

#define BATCH_BYTES		(256 * 1024 * 1024)

/* Each run of a write has the same kinds of events, so we look among this many earlier ones. */
#define RECENT_KINDS	32

/* What many events have in common */
typedef struct Kind
{
	Oid			table;
	RelFileNumber file;
	Oid			trigger;
	Oid			user;
	TriggerEvent event;
	Bitmapset  *updated;
	HeapTuple	rows[2];		/* only for a partitioned table, whose foreign keys act if a row changes its partition */
	Transition *transition;		/* NULL for a row trigger without transition tables */
	uint64		kept_by;		/* the number of the level */
	char	   *once;			/* see shard_name_if_fires_once() */
	bool		needs_joined_rows;
	bool		is_holder;		/* see holders.c */
	FmgrInfo   *function;
	int64		function_turn;	/* the function lasts only for this turn of the batch */
} Kind;

typedef struct Event
{
	int			kind;
	ItemPointerData places[2];
	int64		row;			/* it never falls within a batch.  0: the rows have no order. */
} Event;

typedef struct WaitingBatch
{
	SubTransactionId made_in;
	MemoryContext memory;
	uint64		number;
	int			depth;
	TimestampTz statement_time;
	bool		may_join_new_rows;
	List	   *kinds;
	StringInfoData events;		/* its cursor is at the first one that hasn't fired */
	uint64		write;			/* whose further runs may join it, or 0 */
	bool		is_first_level;
	int64		turns;
	StatementStart start;
	List	   *fired_alone;	/* the statement triggers that have fired here for all shards */
	List	   *of_copies;		/* a CopiedEvent for each event, if those are of reference tables */
} WaitingBatch;

typedef struct StandIn
{
	FmgrInfo	original;
	uint64		batch;			/* in which it has noted its last event */
	int			kind;
} StandIn;

static void
release_batch(void *item)
{
	WaitingBatch *batch = item;

	foreach_ptr(Kind, kind, batch->kinds)
	{
		if (kind->transition != NULL)
			shard_release_transition(kind->transition);
	}
	UnregisterSnapshotFromOwner(batch->start.snapshot, TopTransactionResourceOwner);
	MemoryContextDelete(batch->memory);
}

static List *batches = NIL;
SHORTENED_BY_ROLLBACK(batches, WaitingBatch, release_batch);

/* The innermost one.  It is NULL for a query whose triggers concern no other shard. */
static TriggerLevel *level = NULL;
BELONGS_TO_FRAME(level);

/* The level whose own trigger is running, or NULL.  COPY and SET CONSTRAINTS in a trigger begin none, but fire deeper ones. */
TriggerLevel *
shard_own_level(void)
{
	return level != NULL && level->depth == shard_trigger_depth() ? level : NULL;
}

/* As ExecCallTriggerFunc() does, but the trigger depth is right already. */
static Datum
call_trigger(TriggerData *event, FmgrInfo *function)
{
	LOCAL_FCINFO(call, 0);
	PgStat_FunctionCallUsage usage;
	Datum		result;

	if (shard_is_needless_check(event))
		return PointerGetDatum(NULL);
	if (!event->tg_trigger->tgisinternal)
		shard_settle_before_code(level);
	if (!OidIsValid(function->fn_oid))
		fmgr_info_cxt(event->tg_trigger->tgfoid, function, level->state->es_query_cxt);
	InitFunctionCallInfoData(*call, function, 0, InvalidOid, (Node *) event, NULL);
	pgstat_init_function_usage(call, &usage);
	result = FunctionCallInvoke(call);
	pgstat_end_function_usage(&usage, true);
	if (call->isnull)
		ereport(ERROR,
				(errcode(ERRCODE_E_R_I_E_TRIGGER_PROTOCOL_VIOLATED),
				 errmsg("trigger function %u returned null value", function->fn_oid)));
	return result;
}

/*
 * Keeping
 */

/* Are the triggers that wait now those of the statement's own rows? */
static bool
is_first_level(void)
{
	return !level->is_of_action && !level->fires_own && !level->is_past_rows;
}

/* The command that has written the event's row, which must not be that of a partitioned table */
static CommandId
command_of(TriggerData *event)
{
	HeapTupleHeader row = (TRIGGER_FIRED_BY_UPDATE(event->tg_event) ? event->tg_newtuple : event->tg_trigtuple)->t_data;

	return TRIGGER_FIRED_BY_DELETE(event->tg_event) ? HeapTupleHeaderGetCmax(row) : HeapTupleHeaderGetCmin(row);
}

static int64
row_of(TriggerData *event)
{
	if (!is_first_level())
		return 0;
	if (level->part.run > 0)
		return level->part.run;
	shard_note_position(event);
	return shard_position().row;
}

/* The runs of a write share one batch for the triggers of their rows, and one for those that come afterwards. */
static WaitingBatch *
batch_of_earlier_run(void)
{
	for (int i = list_length(batches) - 1; level->part.write != 0 && i >= 0; i--)
	{
		WaitingBatch *batch = list_nth(batches, i);

		if (batch->write != level->part.write || batch->made_in != GetCurrentSubTransactionId())
			break;
		if (batch->is_first_level == is_first_level())
			return batch;
	}
	return NULL;
}

/* The tables that the level's statement may write, if it may fire a STABLE trigger */
static List *
tables_for_stable_triggers(void)
{
	TriggerReach reach = OidIsValid(level->copied) ? shard_reach_of_copy(level->copied) : shard_reach_of(level->state->es_plannedstmt);

	if (!reach.has_stable_trigger)
		return NIL;
	return list_concat_copy(OidIsValid(level->copied) ? reach.tables : shard_tables_changed_by(level->state), level->other_tables);
}

/* Registers the snapshot of the level's own query.  The gateway tells the actions of far keys where their statement has begun on each shard. */
static StatementStart
own_start(void)
{
	StatementStart start = {NULL, tables_for_stable_triggers()};

	if (start.tables == NIL)
		return start;
	PushCopiedSnapshot(OidIsValid(level->copied) ? GetActiveSnapshot() : level->state->es_snapshot);
	if (level->is_of_action)
		GetActiveSnapshot()->curcid = Min(GetActiveSnapshot()->curcid, shard_start_of_far_action());
	start.snapshot = RegisterSnapshotOnOwner(GetActiveSnapshot(), TopTransactionResourceOwner);
	PopActiveSnapshot();
	shard_report(psprintf("start %d %u", level->depth, start.snapshot->curcid));
	return start;
}

static WaitingBatch *
new_batch(Duty duty, const char *order)
{
	uint64		number = shard_announce_far_batch(duty, level->place != 0 ? psprintf("%s write %d", order, level->place) : order);
	StatementStart start = level->start == NULL ? own_start() :
		(StatementStart) {RegisterSnapshotOnOwner(level->start->snapshot, TopTransactionResourceOwner), level->start->tables};
	MemoryContext memory = AllocSetContextCreate(TopTransactionContext, "quorate waiting triggers", ALLOCSET_SMALL_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	WaitingBatch *batch = palloc_object(WaitingBatch);

	*batch = (WaitingBatch) {GetCurrentSubTransactionId(), memory, number, level->depth, GetCurrentStatementStartTimestamp(),
	shard_may_join_new_rows(),.write = level->part.write,.is_first_level = is_first_level()};
	batch->start = (StatementStart) {start.snapshot, list_copy(start.tables)};
	/* In a call, each run has a batch of its own. */
	batch->events = (StringInfoData) {palloc0(4 * sizeof(Event)), 0, 4 * sizeof(Event)};
	MemoryContextSwitchTo(TopTransactionContext);
	batches = lappend(batches, batch);
	MemoryContextSwitchTo(old);
	return batch;
}

/* "row": the number of the next event */
static WaitingBatch *
batch_for(Relation table, bool is_of_copies, int64 row)
{
	WaitingBatch **own = is_of_copies ? &level->batch_of_copies : &level->batch;

	if (*own == NULL)
		*own = batch_of_earlier_run();
	if (*own != NULL && (*own)->events.len < BATCH_BYTES)
		return *own;
	if (is_of_copies)
		*own = new_batch(DUTY_TRIGGERS_OF_COPIES, shard_copies_keep_turns(table) ? " run 1" : " row 1");
	else if (is_first_level())
		*own = new_batch(DUTY_FIRST_TRIGGERS, psprintf(" %s " INT64_FORMAT, level->part.run > 0 ? "run" : "row", row));
	else
		*own = new_batch(DUTY_LATER_TRIGGERS, "");
	return *own;
}

static bool
is_of_kind(TriggerData *event, Kind *kind)
{
	return kind->trigger == event->tg_trigger->tgoid && kind->rows[0] == NULL && kind->file == event->tg_relation->rd_locator.relNumber &&
		kind->event == event->tg_event && kind->user == GetUserId() && bms_equal(kind->updated, event->tg_updatedcols);
}

/* Returns its index in the batch. */
static int
kind_of(TriggerData *event, WaitingBatch *batch, StandIn *own)
{
	Relation	table = event->tg_relation;
	bool		copies_rows = table->rd_rel->relkind == RELKIND_PARTITIONED_TABLE && TRIGGER_FIRED_FOR_ROW(event->tg_event);
	bool		has_transition = !TRIGGER_FIRED_FOR_ROW(event->tg_event) || event->tg_oldtable != NULL || event->tg_newtable != NULL;
	int			count = list_length(batch->kinds);
	MemoryContext old;
	Kind	   *kind;

	if (own->batch == batch->number && TRIGGER_FIRED_FOR_ROW(event->tg_event) && is_of_kind(event, list_nth(batch->kinds, own->kind)))
		return own->kind;
	/* Those of an earlier run have other rows. */
	for (int i = count - 1; !has_transition && i >= Max(0, count - RECENT_KINDS); i--)
	{
		if (is_of_kind(event, list_nth(batch->kinds, i)))
			return i;
	}
	old = MemoryContextSwitchTo(batch->memory);
	kind = palloc_object(Kind);
	*kind = (Kind) {RelationGetRelid(table), table->rd_locator.relNumber, event->tg_trigger->tgoid, GetUserId(), event->tg_event,
	bms_copy(event->tg_updatedcols)};
	kind->rows[0] = copies_rows ? heap_copytuple(event->tg_trigtuple) : NULL;
	kind->rows[1] = copies_rows ? heap_copytuple(event->tg_newtuple) : NULL;
	kind->is_holder = shard_is_holder(event);
	kind->once = kind->is_holder ? NULL : shard_name_if_fires_once(event, level->depth);
	kind->needs_joined_rows = shard_needs_joined_rows(event);
	batch->kinds = lappend(batch->kinds, kind);
	MemoryContextSwitchTo(old);
	if (kind->once != NULL)
		shard_report(psprintf("queues " UINT64_FORMAT " %s%s", batch->number, kind->once, !level->is_past_rows ? "" : this_shard.is_home ? " home" : " own"));
	kind->transition = shard_keep_transition(event, level, level->is_of_action || level->fires_own);
	kind->kept_by = level->number;
	if (kind->transition != NULL)
		shard_fill_transition(kind->transition, event, level);
	shard_postpone_announced(event->tg_trigger);
	return count;
}

static void
keep(TriggerData *event, StandIn *own)
{
	bool		is_for_row = TRIGGER_FIRED_FOR_ROW(event->tg_event);
	bool		is_of_copies = shard_rows_of(RelationGetRelid(event->tg_relation)).kind == ROWS_REFERENCE;
	PlannedStmt *plan = level->state != NULL ? level->state->es_plannedstmt : NULL;
	Event		kept = {0};
	WaitingBatch *batch;

	if (!is_for_row && is_first_level())
	{
		level->is_past_rows = true;
		level->batch = NULL;
	}
	kept.row = is_of_copies ? 0 : row_of(event);
	batch = batch_for(event->tg_relation, is_of_copies, kept.row);
	kept.kind = own->kind = kind_of(event, batch, own);
	own->batch = batch->number;
	if (is_of_copies)
		batch->of_copies = shard_add_event_of_copies(batch->of_copies, event, plan != NULL && plan->commandType == CMD_MERGE, batch->memory);
	if (is_for_row)
		kept.places[0] = event->tg_trigslot->tts_tid;
	if (is_for_row && TRIGGER_FIRED_BY_UPDATE(event->tg_event))
		kept.places[1] = event->tg_newslot->tts_tid;
	appendBinaryStringInfo(&batch->events, &kept, sizeof(kept));
}

/* Has the query itself written this row, and not one of its cascades? */
static bool
is_of_own_row(TriggerData *event)
{
	return event->tg_relation->rd_rel->relkind == RELKIND_PARTITIONED_TABLE || command_of(event) == level->state->es_output_cid;
}

/* The same for a statement trigger */
static bool
is_of_own_table(TriggerData *event)
{
	foreach_node(RTEPermissionInfo, table, level->state->es_plannedstmt->permInfos)
	{
		if (table->relid == RelationGetRelid(event->tg_relation) && shard_is_written(table))
			return true;
	}
	return false;
}

static Datum
stand_in(PG_FUNCTION_ARGS)
{
	TriggerData *event = (TriggerData *) fcinfo->context;
	StandIn    *own = fcinfo->flinfo->fn_extra;

	if (level->fires_own && !shard_is_holder(event) && (TRIGGER_FIRED_FOR_ROW(event->tg_event) ? is_of_own_row(event) : is_of_own_table(event)))
		return call_trigger(event, &own->original);
	keep(event, own);
	return PointerGetDatum(NULL);
}

/* The triggers of links work together with PostgreSQL's, so they keep their place among those. */
static bool
can_wait(const Trigger *trigger)
{
	if (!TRIGGER_FOR_AFTER(trigger->tgtype) || trigger->tgoid < FirstNormalObjectId)
		return false;
	if (!trigger->tgisinternal)
		return true;
	if (!TRIGGER_FOR_ROW(trigger->tgtype) || trigger->tgoldtable != NULL || trigger->tgnewtable != NULL)
		return false;
	return trigger->tgdeferrable || RI_FKey_trigger_type(trigger->tgfoid) != RI_TRIGGER_NONE ||
		shard_is_link_trigger(trigger, "child") || shard_is_link_trigger(trigger, "parent") ||
		shard_is_link_trigger(trigger, "followed");
}

/* PostgreSQL finds the functions of a table's triggers in the same way. */
static void
place_stand_ins(Oid relation)
{
	ResultRelInfo *table = ExecGetTriggerResultRel(level->state, relation, NULL);
	MemoryContext memory = level->state->es_query_cxt;

	for (int i = 0; table->ri_TrigDesc != NULL && i < table->ri_TrigDesc->numtriggers; i++)
	{
		Trigger    *trigger = &table->ri_TrigDesc->triggers[i];

		if (table->ri_TrigFunctions[i].fn_addr != stand_in && can_wait(trigger) && table->ri_RelationDesc->rd_rel->relkind != RELKIND_FOREIGN_TABLE)
			table->ri_TrigFunctions[i] = (FmgrInfo) {.fn_addr = stand_in, .fn_oid = trigger->tgfoid, .fn_stats = TRACK_FUNC_ALL,
			.fn_extra = MemoryContextAllocZero(memory, sizeof(StandIn)), .fn_mcxt = memory};
	}
}

static void
let_rows_wait(EState *writer)
{
	foreach_ptr(ResultRelInfo, table, list_concat_copy(writer->es_opened_result_relations, writer->es_tuple_routing_result_relations))
	{
		place_stand_ins(RelationGetRelid(table->ri_RelationDesc));
		if (table->ri_RootResultRelInfo != NULL)
			place_stand_ins(RelationGetRelid(table->ri_RootResultRelInfo->ri_RelationDesc));
	}
}

/* A cascade of the query has reached another shard.  "tables": those that its cascades here may have written so far. */
void
shard_let_later_levels_wait(List *tables)
{
	level->is_waiting = true;
	let_rows_wait(level->state);
	foreach_oid(table, tables)
	{
		if (CheckRelationOidLockedByMe(table, RowExclusiveLock, false))
			place_stand_ins(table);
	}
}

/* The action of a foreign key has written its rows, and has left their triggers to the query that has caused it. */
void
shard_note_action(QueryDesc *query)
{
	MemoryContext old;

	if (likely(shard_own_level() == NULL) || !level->is_waiting)
		return;
	let_rows_wait(query->estate);
	shard_queue_holders(query);
	old = MemoryContextSwitchTo(level->state->es_query_cxt);
	foreach_node(RTEPermissionInfo, table, query->plannedstmt->permInfos)
		level->acted_on = list_append_unique_oid(level->acted_on, table->relid);
	MemoryContextSwitchTo(old);
}

/* "state" is NULL for a COPY that hasn't begun. */
static TriggerLevel *
new_level(EState *state, int depth, uint64 first_batch)
{
	static uint64 count = 0;
	TriggerLevel *own = MemoryContextAlloc(state != NULL ? state->es_query_cxt : CurrentMemoryContext, sizeof(TriggerLevel));

	*own = (TriggerLevel) {state, depth,.number = ++count,.callers = error_context_stack,.first_batch = first_batch};
	GetUserIdAndSecContext(&own->user, &own->security);
	return own;
}

/* The AFTER triggers of this write are about to fire.  The level lasts until the overrides are undone. */
void
shard_begin_level(QueryDesc *query, uint64 first_batch)
{
	int			action_depth = shard_depth_of_waiting_action(query);
	bool		waits = action_depth > 0 || shard_part_must_wait(query);

	if (likely(!waits && !shard_has_far_keys() && !shard_is_told_of_parted_rows() && !shard_may_reach_unvalidated_key(query->estate)))
	{
		override_variable(level, NULL);
		return;
	}

	/* Otherwise PostgreSQL would close the transition tables before the other shards have added their rows. */
	waits = waits || (shard_may_fill_transition_elsewhere(query->estate) && shard_may_call() && shard_can_keep_triggers());
	override_variable(level, new_level(query->estate, action_depth > 0 ? action_depth : shard_trigger_depth() + 1, first_batch));
	level->is_waiting = waits;
	level->fires_own = !waits;
	level->is_of_action = shard_is_far_action(query);
	if (waits)
	{
		const Writes *all = shard_writes_around(query, &level->place);

		level->part = shard_part_in(query->sourceText);
		if (all != NULL || level->is_of_action)
			level->other_tables = all != NULL ? shard_reach_of_tables(all->tables).tables : list_make1_oid(shard_parent_of_far_action());
		let_rows_wait(query->estate);
		shard_queue_holders(query);
	}
}

/* The same for a COPY whose triggers must wait, but before it starts, because no hook sees its end. */
TriggerLevel *
shard_begin_level_of_copy(Oid table, const char *text)
{
	override_variable(level, new_level(NULL, shard_trigger_depth() + 1, 0));
	level->is_waiting = true;
	level->part = shard_part_in(text);
	level->duties = "";
	level->copied = table;
	return level;
}

/* That COPY has written a row, and may have opened a partition for it. */
void
shard_let_copied_row_wait(TriggerLevel *own, EState *state)
{
	List	   *partitions = state->es_tuple_routing_result_relations;

	Assert(own == level);
	if (own->state == NULL)
	{
		own->state = state;
		let_rows_wait(state);
		(void) shard_add_holders(state, linitial(state->es_opened_result_relations));
	}
	for (; own->partitions < list_length(partitions); own->partitions++)
		place_stand_ins(RelationGetRelid(list_nth_node(ResultRelInfo, partitions, own->partitions)->ri_RelationDesc));
}

/* A user's trigger is about to run.  A COPY without rows has no stand-ins, so its statement triggers are kept here, and the result is true. */
bool
shard_keep_trigger_of_empty_copy(TriggerData *event)
{
	if (likely(shard_own_level() == NULL) || level->state != NULL || !can_wait(event->tg_trigger))
		return false;
	keep(event, &(StandIn) {0});
	return true;
}

/* The triggers have fired.  Returns whether the gateway may have to fire later levels, here or on other shards. */
bool
shard_end_level(void)
{
	if (likely(level == NULL))
		return false;
	shard_settle_due(level);
	return level->is_waiting;
}

/*
 * Firing
 */

static HeapTuple
fetch_row(Relation table, HeapTuple copy, ItemPointer place, TupleTableSlot *slot)
{
	if (copy != NULL)
		ExecForceStoreHeapTuple(copy, slot, false);
	else if (!table_tuple_fetch_row_version(table, place, SnapshotAny, slot))
		elog(ERROR, "could not fetch the row of a trigger of \"%s\"", RelationGetRelationName(table));
	return copy != NULL ? copy : ExecFetchSlotHeapTuple(slot, false, NULL);
}

/* An upsert or MERGE fires one statement trigger for several operations, and the batch may stop between those. */
static void
announce(WaitingBatch *batch, TriggerData *event, bool is_alone)
{
	MemoryContext old;

	if (!is_alone || !list_member_oid(batch->fired_alone, event->tg_trigger->tgoid))
		shard_announce_waited(event, is_alone);
	old = MemoryContextSwitchTo(batch->memory);
	if (is_alone)
		batch->fired_alone = list_append_unique_oid(batch->fired_alone, event->tg_trigger->tgoid);
	MemoryContextSwitchTo(old);
}

/* As AfterTriggerExecute() does.  The caller undoes the overrides.  After an error, the abort restores the role. */
static void
fire_event(WaitingBatch *batch, Event *kept)
{
	Kind	   *kind = list_nth(batch->kinds, kept->kind);
	EState	   *state = level->state;
	ResultRelInfo *table = get_rel_relkind(kind->table) != '\0' ? ExecGetTriggerResultRel(state, kind->table, NULL) : NULL;
	TriggerData event = {T_TriggerData, kind->event,.tg_updatedcols = kind->updated};
	bool		is_stable;

	/* One server would have refused the command that has done that. */
	if (table == NULL || table->ri_RelationDesc->rd_locator.relNumber != kind->file)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_IN_USE),
				 errmsg("cannot drop, truncate or rewrite a table that has pending trigger events")));
	for (int i = 0; table->ri_TrigDesc != NULL && i < table->ri_TrigDesc->numtriggers; i++)
	{
		if (table->ri_TrigDesc->triggers[i].tgoid == kind->trigger)
			event.tg_trigger = &table->ri_TrigDesc->triggers[i];
	}
	if (event.tg_trigger == NULL || (kind->transition != NULL && !shard_use_transition(kind->transition, kind->kept_by, kind->needs_joined_rows, &event)) ||
		(shard_rows_of(kind->table).kind == ROWS_REFERENCE && !shard_enter_trigger_of_copies(event.tg_trigger)))
		return;
	event.tg_relation = table->ri_RelationDesc;
	announce(batch, &event, kind->once != NULL && !(kind->needs_joined_rows && shard_is_transition_apart(kind->transition)));
	if (TRIGGER_FIRED_FOR_ROW(kind->event))
	{
		event.tg_trigslot = ExecGetTriggerOldSlot(state, table);
		event.tg_trigtuple = fetch_row(event.tg_relation, kind->rows[0], &kept->places[0], event.tg_trigslot);
	}
	if (TRIGGER_FIRED_FOR_ROW(kind->event) && TRIGGER_FIRED_BY_UPDATE(kind->event))
	{
		event.tg_newslot = ExecGetTriggerNewSlot(state, table);
		event.tg_newtuple = fetch_row(event.tg_relation, kind->rows[1], &kept->places[1], event.tg_newslot);
	}
	if (kind->function_turn != batch->turns)
		kind->function = MemoryContextAllocZero(state->es_query_cxt, sizeof(FmgrInfo));
	kind->function_turn = batch->turns;
	if (kind->user != level->user)
		SetUserIdAndSecContext(kind->user, level->security | SECURITY_LOCAL_USERID_CHANGE);
	is_stable = batch->start.tables != NIL && func_volatile(event.tg_trigger->tgfoid) != PROVOLATILE_VOLATILE;
	if (is_stable)
	{
		PushActiveSnapshot(batch->start.snapshot);
		shard_note_written_since(batch->start.snapshot, batch->start.tables);
	}
	(void) call_trigger(&event, kind->function);
	if (is_stable)
		PopActiveSnapshot();
	if (kind->user != level->user)
		SetUserIdAndSecContext(level->user, level->security);
	if (event.tg_trigslot != NULL)
		ExecClearTuple(event.tg_trigslot);
	if (event.tg_newslot != NULL)
		ExecClearTuple(event.tg_newslot);
}

/* One turn of a batch */
typedef struct Firing
{
	WaitingBatch *batch;
	int64		last_row;
	bool		is_out_of_turn; /* the gateway sorts what the triggers send, by their rows */
	const char *checks;
	const char *once;			/* the statement triggers that no later batch has, each after a comma */
	bool		has_fired_row;	/* its action may have queued those again on another shard */
	char	   *need;			/* what the gateway must do before the next event, or NULL */
} Firing;

/* NULL if all have fired */
static Event *
next_event(WaitingBatch *batch)
{
	return batch->events.cursor < batch->events.len ? (Event *) (batch->events.data + batch->events.cursor) : NULL;
}

static void
order_events_of_copies(WaitingBatch *batch)
{
	Event	   *kept = memcpy(palloc(batch->events.len), batch->events.data, batch->events.len);

	shard_order_events_of_copies(batch->of_copies);
	resetStringInfo(&batch->events);
	foreach_ptr(CopiedEvent, each, batch->of_copies)
	{
		kept[each->place].row = each->turn;
		appendBinaryStringInfo(&batch->events, &kept[each->place], sizeof(Event));
	}
}

static void
fire_events(void *argument)
{
	Firing	   *firing = argument;
	WaitingBatch *batch = firing->batch;
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate trigger", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	int			overrides = shard_count_overrides();

	level->depth = shard_trigger_depth();
	if (batch->turns++ == 0 && batch->of_copies != NIL)
		order_events_of_copies(batch);
	for (Event *event; (event = next_event(batch)) != NULL && event->row <= firing->last_row;)
	{
		Kind	   *kind = list_nth(batch->kinds, event->kind);
		bool		is_last = kind->once == NULL ? !kind->is_holder : strstr(firing->once, psprintf(",%s,", kind->once)) != NULL;
		bool		fires = kind->once != NULL && kind->needs_joined_rows ? shard_fires_with_transition(kind->transition, is_last) : is_last;
		const char *lacking = kind->needs_joined_rows ? shard_transition_to_join(kind->transition, fires) : NULL;

		/* The triggers that an action has queued must be kept first, because they may add to this one or cancel it. */
		if (kind->transition != NULL && list_member_oid(level->acted_on, kind->table))
			break;
		if (kind->once != NULL && firing->has_fired_row)
		{
			firing->need = "again";
			break;
		}
		if (lacking != NULL)
		{
			firing->need = MemoryContextStrdup(batch->memory, psprintf("%s %s", !fires ? "skip" : kind->once == NULL ? "row" : "statement", lacking));
			break;
		}
		CHECK_FOR_INTERRUPTS();
		batch->events.cursor += sizeof(Event);
		if (firing->is_out_of_turn)
			shard_resume_position(event->row, level->state->es_query_cxt);
		firing->has_fired_row |= TRIGGER_FIRED_FOR_ROW(kind->event);
		if (fires)
			fire_event(batch, event);
		shard_undo_overrides(overrides);
		MemoryContextReset(memory);
	}
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
}

/* The same steps as at the end of a query, see finish_on_shard() in hooks.c */
static void
fire_batch(void *argument)
{
	Firing	   *firing = argument;
	WaitingBatch *batch = firing->batch;
	EState	   *state = CreateExecutorState();
	uint64		first_batch = shard_begin_far_keys_of_batch(batch->may_join_new_rows);
	int			overrides;

	shard_begin_collecting(NULL);
	overrides = shard_count_overrides();
	shard_resume_finishing_command();
	override_variable(level, new_level(state, batch->depth, first_batch));
	level->is_waiting = level->is_of_action = true;
	level->start = &batch->start;
	level->duties = psprintf("%c%c%s", DUTY_ON_DELETE, DUTY_ON_UPDATE, firing->checks);

	AfterTriggerBeginQuery();
	shard_run_at_depth(batch->depth, fire_events, firing);
	AfterTriggerEndQuery(state);
	shard_send_outbox();
	(void) shard_end_level();

	shard_undo_overrides(overrides);
	shard_probe_collected(false);
	ExecCloseResultRelations(state);
	ExecResetTupleTable(state->es_tupleTable, false);
	FreeExecutorState(state);
}

/* The present context, with the time of the batch's statement */
static Context
context_for(WaitingBatch *batch)
{
	TimestampTz own_time = GetCurrentStatementStartTimestamp();
	Context		context = {GetUserId()};

	shard_set_start_times(GetCurrentTransactionStartTimestamp(), batch->statement_time);
	context.items = shard_state_items();
	shard_set_start_times(GetCurrentTransactionStartTimestamp(), own_time);
	return context;
}

/*
 * The step "fire".  "turn" has the number of a batch, which may have been rolled back, and then the last row that is
 * due, or "rest" for all rows although other shards have earlier ones.  "checks": the further duties that far/moment.c
 * does at once, and then Firing's "once".  Returns the numbers of the first and the last row that are left, or an empty string.
 * If the next trigger needs the rows of other shards first, it returns "row", "statement" or "skip", and their name.
 * It returns "again" if "once" may be outdated.
 */
char *
shard_fire_waiting(const char *turn, const char *checks)
{
	char	   *limit;
	uint64		number = strtou64(turn, &limit, 10);
	bool		is_rest = strcmp(limit, " rest") == 0;

	foreach_ptr(WaitingBatch, batch, batches)
	{
		Firing		firing = {batch, is_rest ? PG_INT64_MAX : strtoi64(limit, NULL, 10), is_rest,
		pnstrdup(checks, strcspn(checks, ",")), psprintf("%s,", checks)};
		Context		context;

		if (batch->number != number)
			continue;
		do
		{
			context = context_for(batch);
			undoing_overrides(shard_run_in_context(&context, fire_batch, &firing));
		} while (firing.need == NULL && next_event(batch) != NULL && next_event(batch)->row <= firing.last_row);
		if (firing.need != NULL)
			return firing.need;
		if (next_event(batch) != NULL)
			return psprintf(INT64_FORMAT " " INT64_FORMAT, next_event(batch)->row, ((Event *) (batch->events.data + batch->events.len))[-1].row);
		batches = list_delete_ptr(batches, batch);
		release_batch(batch);
		break;
	}
	return "";
}

/* Before a commit */
void
shard_require_triggers_fired(void)
{
	if (unlikely(batches != NIL))
		ereport(ERROR,
				(errcode(ERRCODE_INTERNAL_ERROR),
				 errmsg("the AFTER triggers of a statement on several shards have not fired"),
				 shard_note_refusal()));
}
