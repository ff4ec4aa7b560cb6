/*-------------------------------------------------------------------------
 *
 * conflicts.c
 *	  ON CONFLICT, if the other row may be on any shard.
 *
 * PostgreSQL finds a conflict on this shard by itself.  For the rest, the plan
 * gets a last BEFORE trigger, which exists only in this execution:
 *
 *	DO NOTHING	probes the row before it is written, and skips it if another
 *				shard has its value.  The usual probe follows the write.  Above
 *				READ COMMITTED it fails if the snapshot lacks the other row.
 *	DO UPDATE	can't update a row on another shard, so the usual probe fails.
 *				Then a row of another key must fail on this shard, too.
 *
 * Of new rows with one value, DO NOTHING keeps the first.  But with a write in WITH,
 * every shard has all new rows, and the shards write their own one after the other.
 * If only indexes without the key decide, a shard skips its row when another shard will
 * insert an earlier one with the same value (first_rows.c).  In all other cases the result is that of one
 * server unless a row is skipped only because of a later one.  The answer to the
 * probe shows that, and the statement fails.
 *
 * Runs in client backends of a shard.  Locks: waits for transactions.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/tableam.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "executor/execPartition.h"
#include "executor/executor.h"
#include "executor/nodeModifyTable.h"
#include "pgstat.h"
#include "storage/lmgr.h"
#include "utils/datum.h"
#include "utils/fmgroids.h"
#include "utils/rel.h"

#include "sharding/catalog/catalog.h"
#include "sharding/placement/placement.h"
#include "sharding/relays/relays.h"
#include "sharding/state/state.h"
#include "sharding/unique/unique.h"

/* A table or partition that the plan inserts into */
typedef struct Target
{
	ModifyTableState *insert;
	ResultRelInfo *table;
	List	   *readers;		/* of its arbiters that lack the key */
	TupleTableSlot *row;
	TupleTableSlot *other;
	FirstRows  *first_rows;		/* or NULL */
} Target;

/* The rows for a partitioned table.  PostgreSQL opens each partition when its first row comes. */
typedef struct Source
{
	ModifyTableState *insert;
	List	   *seen;			/* of ResultRelInfo */
} Source;

static bool
skips(ModifyTableState *insert)
{
	return ((ModifyTable *) insert->ps.plan)->onConflictAction == ONCONFLICT_NOTHING;
}

/* PostgreSQL checks these before it looks for a conflict. */
static void
check_row(Target *target)
{
	EState	   *state = target->insert->ps.state;

	if (target->table->ri_WithCheckOptions != NIL)
		ExecWithCheckOptions(WCO_RLS_INSERT_CHECK, target->table, target->row, state);
	if (target->table->ri_RelationDesc->rd_att->constr != NULL)
		ExecConstraints(target->table, target->row, state);
}

/* Gives the batch of the value that is taken, or NULL. */
static Batch *
find_elsewhere(Target *target, List *readers)
{
	Batch	   *batch = shard_new_batch();
	Batch	   *strays = shard_new_batch();
	uint64		unknown_mark;

	foreach_ptr(IndexReader, reader, readers)
	{
		if (!shard_read_index_values(reader, target->row))
			continue;
		if (reader->index.is_probed ? shard_needs_probe(reader, &unknown_mark) :
			shard_is_stray(target->table->ri_RelationDesc, reader, target->row))
			(void) shard_add_to_batch(reader->index.is_probed ? batch : strays, reader, &target->row->tts_tid);
	}
	return shard_probe(batch, PROBE_UNWRITTEN) != ALL_FREE ? batch : shard_probe(strays, PROBE_STRAY) != ALL_FREE ? strays : NULL;
}

static bool
meets_other_key(Target *target, IndexReader *reader)
{
	Relation	table = target->table->ri_RelationDesc;
	Rows		rows = shard_rows_of(RelationGetRelid(table));
	AttrNumber	key = rows.follows != InvalidAttrNumber ? rows.follows : rows.key;
	TransactionId holder;
	Presence	presence;
	bool		is_null;

	if (key <= 0 || !shard_read_index_values(reader, target->row) ||
		(key == rows.key && slot_attisnull(target->row, key) && TupleDescAttr(table->rd_att, key - 1)->attnotnull))
		return false;
	while ((presence = shard_find_value(table, &reader->index, reader->values, reader->nulls, target->other, &holder)) == VALUE_OPEN)
	{
		ExecClearTuple(target->other);
		XactLockTableWait(holder, table, NULL, XLTW_None);
	}
	/* Unless the table has a guard for them, two rows without a parent may be on different shards. */
	if (presence == VALUE_TAKEN && rows.follows != InvalidAttrNumber)
		return (slot_attisnull(target->row, key) && !shard_guards_nulls(table)) ||
			shard_hash_of_row(table, target->row) != shard_hash_of_row(table, target->other);
	if (presence == VALUE_TAKEN && (slot_attisnull(target->row, key) || slot_attisnull(target->other, key)))
		return slot_attisnull(target->row, key) != slot_attisnull(target->other, key);
	return presence == VALUE_TAKEN &&
		!datum_image_eq(slot_getattr(target->row, key, &is_null), slot_getattr(target->other, key, &is_null),
						TupleDescAttr(table->rd_att, key - 1)->attbyval, TupleDescAttr(table->rd_att, key - 1)->attlen);
}

static bool
is_taken_by_later_row(Target *target, Batch *taken)
{
	Position	own = shard_position_in_insert(target->insert);

	return own.phase != PHASE_NONE && taken->taken_by_row > own.row && taken->taken_by_write == own.write;
}

/* A later row of the statement has taken one of this row's values.  Is there a better reason to skip it? */
static bool
has_earlier_conflict(Target *target)
{
	ItemPointerData found;
	ItemPointerData none;

	foreach_ptr(IndexReader, reader, target->readers)
	{
		Batch	   *taken = find_elsewhere(target, list_make1(reader));

		if (taken != NULL && !is_taken_by_later_row(target, taken))
			return true;
	}
	ItemPointerSetInvalid(&none);
	return !ExecCheckIndexConstraints(target->table, target->row, target->insert->ps.state, &found, &none,
									  target->table->ri_onConflictArbiterIndexes);
}

static Datum
before_insert(PG_FUNCTION_ARGS)
{
	TriggerData *event = (TriggerData *) fcinfo->context;
	Target	   *target = fcinfo->flinfo->fn_extra;
	TupleConstr *constraints = event->tg_relation->rd_att->constr;
	Batch	   *taken;

	ExecCopySlot(target->row, event->tg_trigslot);
	target->row->tts_tableOid = RelationGetRelid(event->tg_relation);
	if (constraints != NULL && constraints->has_generated_stored)
		ExecComputeStoredGenerated(target->table, target->insert->ps.state, target->row, CMD_INSERT);
	foreach_ptr(IndexReader, reader, target->readers)
	{
		if (reader->state != NULL)
			ResetPerTupleExprContext(reader->state);
		if (!skips(target->insert) && meets_other_key(target, reader))
		{
			check_row(target);
			shard_raise_duplicate(&reader->index, reader->values, reader->nulls, DUPLICATE_OF_UPSERT);
		}
	}
	if (target->first_rows != NULL && !shard_is_first_row(target->first_rows, target->row))
	{
		check_row(target);
		return PointerGetDatum(NULL);
	}
	if (!skips(target->insert) || (taken = find_elsewhere(target, target->readers)) == NULL)
		return PointerGetDatum(event->tg_trigtuple);
	check_row(target);
	if (taken->is_taken_later)
		ereport(ERROR,
				(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
				 errmsg("could not serialize access due to concurrent update")));
	if (is_taken_by_later_row(target, taken) && !has_earlier_conflict(target))
		shard_refuse_rival_rows(event->tg_relation);
	return PointerGetDatum(NULL);
}

/* The table has triggers if it has a probed index.  Their description is this execution's own copy. */
static void
add_trigger(ModifyTableState *insert, ResultRelInfo *table)
{
	EState	   *state = insert->ps.state;
	MemoryContext old = MemoryContextSwitchTo(state->es_query_cxt);
	TriggerDesc *triggers = table->ri_TrigDesc;
	List	   *arbiters = table->ri_onConflictArbiterIndexes;
	List	   *indexes = triggers != NULL ? shard_unique_indexes(table->ri_RelationDesc) : NIL;
	Target	   *target = palloc0_object(Target);

	foreach_ptr(UniqueIndex, index, indexes)
	{
		if ((index->is_probed || OidIsValid(index->link) || !skips(insert)) && !index->is_deferrable && (arbiters == NIL || list_member_oid(arbiters, index->oid)))
			target->readers = lappend(target->readers, shard_index_reader(index));
	}
	if (target->readers != NIL)
	{
		Trigger		trigger = {
			.tgname = "ON CONFLICT on all shards",.tgfoid = F_UNIQUE_KEY_RECHECK,.tgenabled = TRIGGER_FIRES_ALWAYS,.tgisinternal = true,
			.tgtype = TRIGGER_TYPE_ROW | TRIGGER_TYPE_BEFORE | TRIGGER_TYPE_INSERT,
		};

		target->insert = insert;
		target->table = table;
		target->row = ExecInitExtraTupleSlot(state, RelationGetDescr(table->ri_RelationDesc), &TTSOpsVirtual);
		target->other = table_slot_create(table->ri_RelationDesc, &state->es_tupleTable);
		triggers->trig_insert_before_row = true;
		shard_append_trigger(state, table, trigger, before_insert)->fn_extra = target;
	}
	MemoryContextSwitchTo(old);
}

static TupleTableSlot *
next_row(PlanState *plan)
{
	NodeWrapper *wrapper = shard_wrapper_of(plan, next_row);
	Source	   *source = wrapper->argument;
	ModifyTableState *insert = source->insert;
	TupleTableSlot *row = wrapper->inner(plan);
	ResultRelInfo *partition;

	if (TupIsNull(row))
		return row;
	partition = ExecFindPartition(insert, insert->rootResultRelInfo, insert->mt_partition_tuple_routing, row, plan->state);
	if (!list_member_ptr(source->seen, partition))
	{
		MemoryContext old = MemoryContextSwitchTo(plan->state->es_query_cxt);

		source->seen = lappend(source->seen, partition);
		MemoryContextSwitchTo(old);
		shard_watch_parents(plan->state, list_make1(partition));
		add_trigger(insert, partition);
	}
	return row;
}

static void
watch_insert(PlanState *plan)
{
	ModifyTableState *insert = (ModifyTableState *) plan;
	Source	   *source;

	if (!IsA(plan, ModifyTableState) || ((ModifyTable *) plan->plan)->onConflictAction == ONCONFLICT_NONE ||
		shard_rows_of(RelationGetRelid(insert->rootResultRelInfo->ri_RelationDesc)).kind != ROWS_SHARDED || shard_has_all_keys())
		return;
	if (insert->mt_partition_tuple_routing == NULL)
	{
		add_trigger(insert, insert->resultRelInfo);
		return;
	}
	source = MemoryContextAllocZero(plan->state->es_query_cxt, sizeof(Source));
	source->insert = insert;
	shard_wrap_node(outerPlanState(insert), next_row, source);
}

/* When the executor has started */
void
shard_watch_conflicts(QueryDesc *query)
{
	if ((query->estate->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0)
		return;
	watch_insert(query->planstate);
	foreach_ptr(PlanState, plan, query->estate->es_auxmodifytables)
	{
		if (plan != query->planstate)
			watch_insert(plan);
	}
}

/* Our trigger is the last one.  NULL: the table has none. */
static Target *
target_of(ResultRelInfo *table)
{
	FmgrInfo   *last = table->ri_TrigDesc != NULL ? &table->ri_TrigFunctions[table->ri_TrigDesc->numtriggers - 1] : NULL;

	return last != NULL && last->fn_addr == before_insert ? last->fn_extra : NULL;
}

/* The executor has started an INSERT with DO NOTHING, which takes this shard's rows from the staged rows of all shards. */
void
shard_keep_first_rows(ModifyTableState *insert)
{
	Target	   *target = insert->mt_partition_tuple_routing == NULL ? target_of(insert->resultRelInfo) : NULL;

	if (target != NULL)
		target->first_rows = shard_watch_first_rows(insert);
}

/* What this execution does with a row whose value in the index is taken.  DO NOTHING has found the values free before it wrote them. */
OnConflictAction
shard_conflict_action(EState *state, const UniqueIndex *index)
{
	List	   *tables[] = {state->es_opened_result_relations, state->es_tuple_routing_result_relations};
	OnConflictAction action = ONCONFLICT_NONE;

	for (int i = 0; i < lengthof(tables); i++)
	{
		foreach_ptr(ResultRelInfo, table, tables[i])
		{
			Target	   *target = target_of(table);

			foreach_ptr(IndexReader, reader, target != NULL ? target->readers : NIL)
			{
				if (reader->index.oid != index->oid)
					continue;
				if (skips(target->insert))
					return ONCONFLICT_NOTHING;
				action = ONCONFLICT_UPDATE;
			}
		}
	}
	return action;
}
