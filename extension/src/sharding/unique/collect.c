/*-------------------------------------------------------------------------
 *
 * collect.c
 *	  Collect the values that a statement has written.
 *
 * An internal AFTER trigger sees each new row, whatever has written it.  The
 * values go into the batch of the query or command whose triggers are firing,
 * and are probed when that ends.  So an EXCEPTION block catches the error, as
 * on one server.  A deferrable constraint has a trigger of its own, which
 * SET CONSTRAINTS takes for one of the constraint's.
 *
 * A row whose parent isn't on this shard is a stray, and its foreign key will
 * fail.  But one server would first find that it is a duplicate.  So its value is
 * probed even if that foreign key spares the probe otherwise.
 *
 * While the transaction is busy on other shards, its gateway postpones the
 * probe.  The batch then goes into a temporary file, and the gateway calls
 * quorate.probe_postponed() before it answers its client.  No transaction
 * commits or is prepared with a value that hasn't passed.
 *
 * Runs in client backends of a shard.  Locks: ShareRowExclusiveLock on a table
 * that gets a trigger.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "nodes/makefuncs.h"
#include "storage/buffile.h"
#include "storage/proc.h"
#include "tcop/utility.h"
#include "utils/datum.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

#include "clients/clients.h"
#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"
#include "sharding/state/state.h"
#include "sharding/unique/unique.h"

PG_FUNCTION_INFO_V1(quorate_sql_collect_values);
PG_FUNCTION_INFO_V1(quorate_sql_add_probe_trigger);
PG_FUNCTION_INFO_V1(quorate_sql_probe_postponed);

/* A query or command whose triggers are firing.  Outside of all, those of the commit are. */
typedef struct Firing
{
	EState	   *state;
	MemoryContext memory;
	Batch	   *batch;
	Batch	   *strays;
} Firing;

/* What one trigger needs for the rows of a statement */
typedef struct Collector
{
	List	   *readers;
	bool		may_be_awaited;
} Collector;

typedef struct Postponed
{
	SubTransactionId made_in;
	WritePoint	made_at;
	bool		is_expected;	/* its value is not one that this shard has written, see shard_expect_value() */
	int			file;
	off_t		offset;
	int			lengths[3];
} Postponed;

static Firing firing;
ENDS_WITH_TRANSACTION(firing);

static BufFile *postponed_file = NULL;
ENDS_WITH_TRANSACTION(postponed_file);
static List *postponed = NIL;
SHORTENED_BY_ROLLBACK(postponed, Postponed, NULL);

static void
postpone(Batch *batch)
{
	StringInfo	parts[] = {&batch->groups, &batch->entries, &batch->values};
	MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);
	Postponed  *place = palloc_object(Postponed);

	if (postponed_file == NULL)
	{
		ResourceOwner owner = CurrentResourceOwner;

		CurrentResourceOwner = TopTransactionResourceOwner;
		postponed_file = BufFileCreateTemp(false);
		CurrentResourceOwner = owner;
	}
	/* Batches that were read back, or rolled back, leave the position anywhere. */
	if (postponed != NIL)
	{
		Postponed  *last = llast(postponed);

		if (BufFileSeek(postponed_file, last->file, last->offset + last->lengths[0] + last->lengths[1] + last->lengths[2], SEEK_SET) != 0)
			elog(ERROR, "could not seek in the file of postponed probes");
	}
	place->made_in = GetCurrentSubTransactionId();
	place->made_at = shard_write_point();
	place->is_expected = batch_groups(batch)->skipped_row > 0;
	BufFileTell(postponed_file, &place->file, &place->offset);
	for (int i = 0; i < lengthof(parts); i++)
	{
		place->lengths[i] = parts[i]->len;
		BufFileWrite(postponed_file, parts[i]->data, parts[i]->len);
	}
	postponed = lappend(postponed, place);
	MemoryContextSwitchTo(old);
}

const WritePoint *
shard_first_postponed(void)
{
	foreach_ptr(Postponed, place, postponed)
	{
		if (!place->is_expected)
			return &place->made_at;
	}
	return NULL;
}

/* A gateway repeats the statement if it can. */
pg_noreturn static void
refuse_lost_race(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_QUORATE_OTHER_MAP),
			 errmsg("another shard has taken a unique value meanwhile"),
			 quorate_request_has_committed() ? errcondition_committed() : errcondition_lost_race(),
			 shard_note_refusal()));
}

pg_noreturn static void
refuse(Batch *batch, int entry)
{
	Datum		values[INDEX_MAX_KEYS];
	bool		nulls[INDEX_MAX_KEYS];

	if (batch->is_awaited || !ItemPointerIsValid(&batch_entries(batch)[entry].row))
		shard_raise_other_key(shard_values_of_entry(batch, entry, values, nulls), values, nulls);

	/* The value was free before the row was written. */
	if (batch_groups(batch)[batch_entries(batch)[entry].group].skips_conflicts)
		refuse_lost_race();
	shard_raise_duplicate(shard_values_of_entry(batch, entry, values, nulls), values, nulls,
						  batch_entries(batch)[entry].would_update ? DUPLICATE_OF_UPSERT : DUPLICATE_WRITTEN);
}

/* DO NOTHING has skipped a row, because another shard is yet to insert an earlier one with the reader's value. */
void
shard_expect_value(IndexReader *reader, int skipped_write, int64 skipped_row)
{
	Batch	   *batch = shard_new_batch();
	ItemPointerData no_row;
	ProbeGroup *group;

	/* An invalid place would stand for an awaited parent. */
	ItemPointerSet(&no_row, InvalidBlockNumber, FirstOffsetNumber);
	group = shard_add_to_batch(batch, reader, &no_row);
	group->skipped_write = skipped_write;
	group->skipped_row = skipped_row;
	if (shard_probe(batch, PROBE_LAST) == POSTPONED)
		postpone(batch);
}

/* Now that all shards have written, the expected value must belong to a row that comes before the skipped one. */
static void
check_expected(Batch *batch)
{
	ProbeGroup *group = batch_groups(batch);

	if (shard_probe(batch, PROBE_NOW) == ALL_FREE || batch->is_awaited ||
		(batch->taken_by_row > group->skipped_row && batch->taken_by_write == group->skipped_write))
		refuse_lost_race();
	shard_empty_batch(batch);
}

static void
check_batch(Batch *batch, Purpose purpose)
{
	int			result;

	for (int i = 0; purpose == PROBE_WRITTEN && i < count_groups(batch); i++)
	{
		if (batch_groups(batch)[i].index.is_deferrable || shard_everywhere)
			purpose = PROBE_AFTER_ALL;
	}
	result = shard_probe(batch, purpose);
	if (result == POSTPONED)
		postpone(batch);
	else if (result != ALL_FREE)
		refuse(batch, result);
	shard_empty_batch(batch);
}

static void
check_last_batch(Firing ended, Purpose purpose)
{
	if (likely(ended.batch == NULL))
		return;
	if (ended.strays != NULL)
		check_batch(ended.strays, PROBE_STRAY);
	check_batch(ended.batch, purpose);
	MemoryContextDelete(ended.memory);
}

/* If one fails, all stay: a rollback to a later savepoint wouldn't take their rows back. */
static void
check_postponed(void)
{
	Batch	   *batch = postponed != NIL ? shard_new_batch() : NULL;

	foreach_ptr(Postponed, place, postponed)
	{
		StringInfo	parts[] = {&batch->groups, &batch->entries, &batch->values};

		if (BufFileSeek(postponed_file, place->file, place->offset, SEEK_SET) != 0)
			elog(ERROR, "could not seek in the file of postponed probes");
		for (int i = 0; i < lengthof(parts); i++)
		{
			enlargeStringInfo(parts[i], place->lengths[i]);
			BufFileReadExact(postponed_file, parts[i]->data, place->lengths[i]);
			parts[i]->len = place->lengths[i];
		}
		if (place->is_expected)
			check_expected(batch);
		else
			check_batch(batch, PROBE_NOW);
	}
	postponed = NIL;
	if (postponed_file != NULL)
		BufFileClose(postponed_file);
	postponed_file = NULL;
}

Datum
quorate_sql_probe_postponed(PG_FUNCTION_ARGS)
{
	check_postponed();
	PG_RETURN_VOID();
}

/*
 * The trigger
 */

/* A reader for each index that this trigger is for.  REINDEX CONCURRENTLY has two equal ones for a while. */
static List *
readers_for(TriggerData *event)
{
	List	   *readers = NIL;

	foreach_ptr(UniqueIndex, index, shard_unique_indexes(event->tg_relation))
	{
		bool		is_wanted = (index->is_probed || OidIsValid(index->link)) &&
			(OidIsValid(event->tg_trigger->tgconstraint) ? get_constraint_index(event->tg_trigger->tgconstraint) == index->oid :
			 !index->is_deferrable);

		foreach_ptr(IndexReader, other, readers)
			is_wanted &= other->index.definition != index->definition || !other->index.is_valid;
		if (is_wanted)
			readers = lappend(readers, shard_index_reader(index));
	}
	return readers;
}

/*
 * The old version has passed, or is in a batch.  But its deferred check is
 * skipped now that it is gone.
 */
static bool
keeps_values(IndexReader *reader, TupleTableSlot *old)
{
	Datum		values[INDEX_MAX_KEYS];
	bool		nulls[INDEX_MAX_KEYS];
	bool		keeps;

	if (reader->index.is_deferrable && slot_is_current_xact_tuple(old))
		return false;
	memcpy(values, reader->values, sizeof(values));
	memcpy(nulls, reader->nulls, sizeof(nulls));
	keeps = shard_read_index_values(reader, old);
	for (int i = 0; keeps && i < reader->index.count; i++)
	{
		int16		length;
		bool		by_value;

		get_typlenbyval(reader->index.types[i], &length, &by_value);
		keeps = nulls[i] == reader->nulls[i] && (nulls[i] || datum_image_eq(values[i], reader->values[i], by_value, length));
	}
	memcpy(reader->values, values, sizeof(values));
	memcpy(reader->nulls, nulls, sizeof(nulls));
	return keeps;
}

static void
begin_batch(void)
{
	MemoryContext old;

	if (firing.batch != NULL)
		return;
	firing.memory = AllocSetContextCreate(CurTransactionContext, "quorate probe", ALLOCSET_DEFAULT_SIZES);
	old = MemoryContextSwitchTo(firing.memory);
	firing.batch = shard_new_batch();
	MemoryContextSwitchTo(old);
}

bool
shard_is_stray(Relation table, IndexReader *reader, TupleTableSlot *row)
{
	return OidIsValid(reader->index.link) && shard_can_probe() && shard_lacks_parent(table, reader->index.link, row);
}

/* The foreign key's trigger comes next.  If a statement gets to a second stray, that is deferred, and we can collect. */
static void
collect_stray(IndexReader *reader, TupleTableSlot *row)
{
	bool		is_first = firing.strays == NULL;

	begin_batch();
	if (is_first)
	{
		MemoryContext old = MemoryContextSwitchTo(firing.memory);

		firing.strays = shard_new_batch();
		MemoryContextSwitchTo(old);
	}
	(void) shard_add_to_batch(firing.strays, reader, &row->tts_tid);
	if (is_first || is_full_batch(firing.strays))
		check_batch(firing.strays, PROBE_STRAY);
}

static void
collect(IndexReader *reader, TupleTableSlot *row, bool is_update)
{
	uint64		unknown_mark;
	OnConflictAction action;
	ProbeGroup *group;

	if (!shard_needs_probe(reader, &unknown_mark))
		return;
	shard_require_probes(reader->index.table);
	begin_batch();
	group = shard_add_to_batch(firing.batch, reader, &row->tts_tid);
	action = firing.state != NULL ? shard_conflict_action(firing.state, &reader->index) : ONCONFLICT_NONE;
	group->skips_conflicts = action == ONCONFLICT_NOTHING;
	batch_entries(firing.batch)[count_entries(firing.batch) - 1].would_update = action == ONCONFLICT_UPDATE && !is_update;
	if (unknown_mark != 0)
	{
		group->unknown_mark = unknown_mark;
		group->drawn = shard_integer_of(reader->values[0], reader->index.types[0]);
	}
	if (is_full_batch(firing.batch))
		check_batch(firing.batch, PROBE_WRITTEN);
}

/* A row refers to this value of another table's index, so no other shard may have the value, or await it. */
void
shard_collect_awaited(IndexReader *reader)
{
	static LocalTransactionId warned_in = InvalidLocalTransactionId;
	ItemPointerData no_row;

	if (shard_has_all_keys())
		return;
	if (!shard_can_probe())
	{
		if (warned_in != MyProc->vxid.lxid)
			ereport(WARNING,
					(errmsg("rows that lack their parent in \"%s\" have not been compared with the other shards",
							get_rel_name(reader->index.table)),
					 errhint("Load them through a gateway.")));
		warned_in = MyProc->vxid.lxid;
		return;
	}
	begin_batch();
	ItemPointerSetInvalid(&no_row);
	(void) shard_add_to_batch(firing.batch, reader, &no_row);
	if (is_full_batch(firing.batch))
		check_batch(firing.batch, PROBE_WRITTEN);
}

Datum
quorate_sql_collect_values(PG_FUNCTION_ARGS)
{
	TriggerData *event = (TriggerData *) fcinfo->context;
	bool		is_update;
	TupleTableSlot *row;
	Collector  *collector = fcinfo->flinfo->fn_extra;

	if (!CALLED_AS_TRIGGER(fcinfo) || !event->tg_trigger->tgisinternal)
		elog(ERROR, "this function is only for internal triggers");
	is_update = TRIGGER_FIRED_BY_UPDATE(event->tg_event);
	row = is_update ? event->tg_newslot : event->tg_trigslot;
	if (is_update)
		shard_note_freeing();	/* also by ON CONFLICT */

	if (!is_shard() || (event->tg_trigger->tgdeferrable && !table_tuple_satisfies_snapshot(event->tg_relation, row, SnapshotSelf)))
		return PointerGetDatum(NULL);
	if (shard_has_left(event->tg_relation, row))
		return PointerGetDatum(NULL);
	if (collector == NULL)
	{
		MemoryContext old = MemoryContextSwitchTo(fcinfo->flinfo->fn_mcxt);

		collector = palloc_object(Collector);
		/* To give keys to another shard, a switch must lock the table. */
		collector->readers = shard_has_all_keys() ? NIL : readers_for(event);
		collector->may_be_awaited = !OidIsValid(event->tg_trigger->tgconstraint) && shard_may_be_awaited(event->tg_relation);
		fcinfo->flinfo->fn_extra = collector;
		MemoryContextSwitchTo(old);
	}
	if (collector->may_be_awaited)
		shard_check_awaiting_rows(event->tg_relation, row);
	foreach_ptr(IndexReader, reader, collector->readers)
	{
		if (reader->state != NULL)
			ResetPerTupleExprContext(reader->state);
		if (!shard_read_index_values(reader, row) || (is_update && keeps_values(reader, event->tg_trigslot)))
			continue;
		if (reader->index.is_probed)
			collect(reader, row, is_update);
		else if (shard_is_stray(event->tg_relation, reader, row))
			collect_stray(reader, row);
	}
	return PointerGetDatum(NULL);
}

/* (table, function, constraint): the constraint is a deferrable one, or 0 for all other indexes. */
Datum
quorate_sql_add_probe_trigger(PG_FUNCTION_ARGS)
{
	CreateTrigStmt *statement = makeNode(CreateTrigStmt);
	Oid			table = PG_GETARG_OID(0);
	Oid			constraint = PG_GETARG_OID(2);
	HeapTuple	row = SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(constraint));
	ObjectAddress trigger;

	statement->trigname = "Quorate_ConstraintTrigger_unique";
	statement->row = true;
	statement->timing = TRIGGER_TYPE_AFTER;
	statement->events = TRIGGER_TYPE_INSERT | TRIGGER_TYPE_UPDATE;
	statement->isconstraint = statement->deferrable = row != NULL;
	statement->initdeferred = row != NULL && ((Form_pg_constraint) GETSTRUCT(row))->condeferred;
	trigger = CreateTriggerFiringOn(statement, NULL, table, InvalidOid, constraint, InvalidOid, PG_GETARG_OID(1),
									InvalidOid, NULL, true, false, TRIGGER_FIRES_ALWAYS);
	/* It goes with its constraint, but can also go alone. */
	if (row != NULL)
	{
		CommandCounterIncrement();
		deleteDependencyRecordsForClass(trigger.classId, trigger.objectId, ConstraintRelationId, DEPENDENCY_INTERNAL);
		recordDependencyOn(&trigger, &(ObjectAddress) {ConstraintRelationId, constraint, 0}, DEPENDENCY_AUTO);
	}
	CommandCounterIncrement();
	PG_RETURN_VOID();
}

/*
 * Hooks
 */

/*
 * Triggers are about to fire, for the query with this state or (NULL) for a utility statement.
 * The values that they collect form a batch of their own, until shard_probe_collected().
 */
void
shard_begin_collecting(EState *state)
{
	override_variable(firing, (Firing) {state});
}

/* Probes the other shards for those values.  "may_free": the statement may also have removed unique values. */
void
shard_probe_collected(bool may_free)
{
	Firing		own = firing;

	restore_variable(firing);
	if (may_free)
		shard_note_freeing();
	check_last_batch(own, PROBE_WRITTEN);
}

/* Before a commit: probes for the values of deferred triggers, and for those that were postponed. */
void
shard_probe_deferred(void)
{
	Firing		last = firing;

	if (likely(last.batch == NULL && postponed_file == NULL))
		return;
	firing = (Firing) {NULL};
	PushActiveSnapshot(GetTransactionSnapshot());
	check_last_batch(last, PROBE_NOW);
	check_postponed();
	PopActiveSnapshot();
}
