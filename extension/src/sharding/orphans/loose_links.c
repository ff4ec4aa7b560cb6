/*-------------------------------------------------------------------------
 *
 * loose_links.c
 *	  Keep the planners from relying on a link while its rows may be apart.
 *
 * The planners take all rows with one value of an id for rows of one shard
 * (catalog/id_columns.c).  The check of a link ensures that, but it may be
 * deferred or switched off.  A search by the id, or a join, would then miss rows.
 *
 * While a link's triggers are disabled, neither planner counts it.  For the other
 * cases, the shard tells the gateway about the open transaction:
 *
 *	"loose"		A row may lack its parent here.  That is common, for example if a
 *				child is inserted first, and harmless while the transaction keeps
 *				to this shard.
 *	"apart"		A row's parent may be on another shard.
 *
 * The gateway then plans the rest of the transaction without ids, and sets
 * WITHOUT_IDS_NAME so that the shards do the same.
 *
 * To notice such a row when it is written, the plan gets an immediate copy of each
 * deferrable link trigger, which exists only in this execution.  That isn't possible
 * for COPY, or for a partition that is opened for its first row.  Such rows are
 * collected (relays/written_rows.c), and we look at them when all are written.
 *
 * Runs in client backends of a shard.  Locks: those of placement/links.c.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "storage/proc.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/orphans/orphans.h"
#include "sharding/placement/placement.h"
#include "sharding/relays/relays.h"
#include "sharding/session/session.h"
#include "sharding/state/state.h"
#include "sharding/unique/unique.h"

/* Each probe is a round trip.  A load with more rows before their parents does better without ids. */
#define MOST_PROBES		100

typedef enum Looseness
{
	LINKS_HOLD,
	LINKS_LOOSE,
	LINKS_APART,
} Looseness;

/* Of one transaction.  A rollback to a savepoint takes nothing back, because the gateway doesn't either. */
static struct
{
	LocalTransactionId transaction;
	Looseness	told;
	int			probes;
}			own;

/* A write of a partitioned table */
typedef struct Routing
{
	ModifyTableState *write;
	TupleTableSlot *last;		/* the row that it has given last */
	int			seen;			/* how many of the opened partitions we have looked at */
	HTAB	   *rows;			/* NULL until one of them has a link whose check is put off */
} Routing;

static Looseness
told_so_far(void)
{
	if (own.transaction != MyProc->vxid.lxid)
	{
		memset(&own, 0, sizeof(own));
		own.transaction = MyProc->vxid.lxid;
	}
	return own.told;
}

static void
tell(Looseness found)
{
	if (found <= told_so_far())
		return;
	own.told = found;
	shard_report(found == LINKS_APART ? "apart" : "loose");
	/* We may stop looking at rows, and a later one may make its foreign key far. */
	if (shard_may_become_far())
		shard_announce_far_later();
}

/* Outside of a block, the checks have run before the next statement. */
static bool
may_mislead(void)
{
	return IsTransactionBlock() && shard_gateway_map[0] != '\0' && !shard_in_own_code && !shard_has_all_keys();
}

static bool
is_put_off(const Trigger *trigger)
{
	return trigger->tgdeferrable || SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA;
}

/* False only if it is known that no other shard has the row that this foreign key names. */
static bool
may_be_elsewhere(Relation table, ForeignKeyCacheInfo *key, Oid index_id, TupleTableSlot *row)
{
	Relation	parent = table_open(key->confrelid, AccessShareLock);
	IndexReader *reader = NULL;
	Batch	   *batch = shard_new_batch();

	foreach_ptr(UniqueIndex, index, shard_unique_indexes(parent))
		reader = index->oid == index_id ? shard_index_reader(index) : reader;
	table_close(parent, NoLock);
	if (reader == NULL || !shard_can_probe())
		return true;
	for (int i = 0; i < key->nkeys * key->nkeys; i++)
	{
		int			at = i / key->nkeys;
		AttrNumber	own = key->conkey[i % key->nkeys];
		Oid			type = getBaseType(shard_attribute_of(table, own)->atttypid);
		Oid			wanted = reader->index.types[at];

		if (reader->index.columns[at] != key->confkey[i % key->nkeys])
			continue;
		reader->values[at] = slot_getattr(row, own, &reader->nulls[at]);
		if (shard_is_integer(type) && shard_is_integer(wanted))
			reader->values[at] = Int64GetDatum(shard_integer_of(reader->values[at], type));
		else if ((type == VARCHAROID ? TEXTOID : type) != (wanted == VARCHAROID ? TEXTOID : wanted))
			return true;
	}
	(void) shard_add_to_batch(batch, reader, &row->tts_tid);
	return shard_probe(batch, PROBE_STRAY) >= 0 || batch->is_unknown;
}

/* A new row without its parent is on any shard, and its other parents may be on another. */
bool
shard_may_have_parent_elsewhere(Relation table, Trigger *check, TupleTableSlot *row)
{
	if (shard_rows_of(check->tgconstrrelid).kind != ROWS_SHARDED || !shard_lacks_parent(table, check->tgconstraint, row))
		return false;
	foreach_node(ForeignKeyCacheInfo, key, copyObject(RelationGetFKeyList(table)))
	{
		if (key->conoid == check->tgconstraint)
			return may_be_elsewhere(table, key, check->tgconstrindid, row);
	}
	return true;
}

/* Without ids, a transaction with one snapshot would have to extend that to all shards.  So its probes have no limit. */
static bool
may_be_apart(Relation table, Oid constraint, TupleTableSlot *row)
{
	TriggerDesc *all;

	if (++own.probes > MOST_PROBES && !IsolationUsesXactSnapshot())
		return true;
	all = CopyTriggerDesc(table->trigdesc);
	for (int i = 0; i < all->numtriggers; i++)
	{
		if (all->triggers[i].tgconstraint == constraint && all->triggers[i].tgfoid == F_RI_FKEY_CHECK_INS)
			return shard_may_have_parent_elsewhere(table, &all->triggers[i], row);
	}
	return false;
}

/* On several shards, "loose" has the same effect as "apart". */
static bool
has_told_all(void)
{
	return told_so_far() >= (shard_is_spread() ? LINKS_LOOSE : LINKS_APART);
}

static void
look_at_child(Relation table, Oid constraint, TupleTableSlot *row)
{
	if (!has_told_all() && shard_lacks_parent(table, constraint, row))
		tell(!shard_is_spread() && may_be_apart(table, constraint, row) ? LINKS_APART : LINKS_LOOSE);
}

/* The function of the immediate copies */
static Datum
look_early(PG_FUNCTION_ARGS)
{
	TriggerData *event = (TriggerData *) fcinfo->context;

	if (strcmp(event->tg_trigger->tgargs[LINK_ROLE], "parent") == 0)
		tell(LINKS_LOOSE);
	else
		look_at_child(event->tg_relation, event->tg_trigger->tgconstraint,
					  TRIGGER_FIRED_BY_UPDATE(event->tg_event) ? event->tg_newslot : event->tg_trigslot);
	return PointerGetDatum(NULL);
}

/* Rows of this table are written where no copy of a trigger can look at them, as by COPY. */
void
shard_note_unwatched_links(Relation table)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		Trigger    *trigger = &table->trigdesc->triggers[i];

		if (is_put_off(trigger) && RI_FKey_trigger_type(trigger->tgfoid) != RI_TRIGGER_NONE && may_mislead())
		{
			if (shard_rows_of(RelationGetRelid(table)).kind == ROWS_SHARDED)
				tell(LINKS_LOOSE);
			return;
		}
	}
}

/* The foreign keys of this table's links whose check comes after the statement, or not at all */
static List *
put_off_links(Relation table)
{
	List	   *constraints = NIL;

	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		Trigger    *trigger = &table->trigdesc->triggers[i];

		if (is_put_off(trigger) && trigger->tgisinternal && trigger->tgnargs == LINK_ARGUMENTS &&
			strcmp(trigger->tgargs[LINK_ROLE], "child") == 0)
			constraints = list_append_unique_oid(constraints, trigger->tgconstraint);
	}
	return constraints;
}

/* Before a COPY FROM.  A partition may have links of its own. */
bool
shard_needs_copied_rows(Oid relation)
{
	Relation	table;
	bool		is_needed;

	if (!may_mislead() || has_told_all() || shard_rows_of(relation).kind != ROWS_SHARDED)
		return false;
	table = table_open(relation, NoLock);
	is_needed = put_off_links(table) != NIL;
	foreach_oid(each, table->rd_rel->relkind == RELKIND_PARTITIONED_TABLE ? find_all_inheritors(relation, AccessShareLock, NULL) : NIL)
	{
		Relation	partition = table_open(each, NoLock);

		is_needed |= put_off_links(partition) != NIL;
		table_close(partition, NoLock);
	}
	table_close(table, NoLock);
	return is_needed;
}

static void
look_at_block(const WrittenBlock *block)
{
	Relation	table = table_open(block->table, NoLock);
	TupleTableSlot *row = table_slot_create(table, NULL);
	List	   *constraints = put_off_links(table);

	for (const WrittenRun *run = block->runs; run < block->runs + block->count; run++)
	{
		for (int i = 0; i < run->count; i++)
		{
			ItemPointerData place;

			ItemPointerSet(&place, block->block, run->offset + i);
			foreach_oid(constraint, table_tuple_fetch_row_version(table, &place, SnapshotSelf, row) ? constraints : NIL)
				look_at_child(table, constraint, row);
		}
	}
	ExecDropSingleTupleTableSlot(row);
	table_close(table, NoLock);
}

/* "rows" is a set of WrittenBlock.  The write has locked their tables. */
void
shard_look_at_written_rows(HTAB *rows)
{
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate loose row", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	HASH_SEQ_STATUS all;
	WrittenBlock *each;

	hash_seq_init(&all, rows);
	while ((each = hash_seq_search(&all)) != NULL && !has_told_all())
	{
		CHECK_FOR_INTERRUPTS();
		look_at_block(each);
		MemoryContextReset(memory);
	}
	if (each != NULL)
		hash_seq_term(&all);
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
}

/* In the place of the node that gives the rows to a write of a partitioned table */
static TupleTableSlot *
next_routed_row(PlanState *plan)
{
	List	   *opened = plan->state->es_tuple_routing_result_relations;
	NodeWrapper *wrapper = shard_wrapper_of(plan, next_routed_row);
	Routing    *routing = wrapper->argument;
	TupleTableSlot *row;

	for (; routing->rows == NULL && routing->seen < list_length(opened); routing->seen++)
	{
		if (put_off_links(((ResultRelInfo *) list_nth(opened, routing->seen))->ri_RelationDesc) != NIL)
			routing->rows = shard_new_written_rows(plan->state->es_query_cxt);
	}
	if (routing->rows != NULL && !has_told_all())
		shard_remember_written_row(routing->rows, routing->write, routing->last, 0);
	row = routing->last = wrapper->inner(plan);
	if (TupIsNull(row) && routing->rows != NULL)
		shard_look_at_written_rows(routing->rows);
	return row;
}

static void
watch_routed_rows(PlanState *plan)
{
	ModifyTableState *write = (ModifyTableState *) plan;
	Relation	table = IsA(plan, ModifyTableState) && write->operation != CMD_DELETE ? write->rootResultRelInfo->ri_RelationDesc : NULL;
	Routing    *routing;

	if (table == NULL || table->rd_rel->relkind != RELKIND_PARTITIONED_TABLE ||
		shard_rows_of(RelationGetRelid(table)).kind != ROWS_SHARDED || has_told_all())
		return;
	routing = MemoryContextAlloc(plan->state->es_query_cxt, sizeof(Routing));
	*routing = (Routing) {write};
	shard_wrap_node(outerPlanState(write), next_routed_row, routing);
}

/*
 * When the executor has started.  The events of a foreign key's action fire in the outer
 * execution, which lacks our copies.  An INSERT opens partitions only when their rows come.
 * And a parent has no link trigger for an action that a replica's session leaves out.
 */
void
shard_watch_links(QueryDesc *query)
{
	EState	   *state = query->estate;

	if (likely(state->es_opened_result_relations == NIL) || (state->es_top_eflags & EXEC_FLAG_EXPLAIN_ONLY) != 0 || !may_mislead())
		return;
	foreach_ptr(ResultRelInfo, table, state->es_opened_result_relations)
	{
		bool		fires_here = (state->es_top_eflags & EXEC_FLAG_SKIP_TRIGGERS) == 0;
		int			count = fires_here && table->ri_TrigDesc != NULL ? table->ri_TrigDesc->numtriggers : 0;

		if (!fires_here || table->ri_RelationDesc->rd_rel->relkind == RELKIND_PARTITIONED_TABLE ||
			SessionReplicationRole == SESSION_REPLICATION_ROLE_REPLICA)
			shard_note_unwatched_links(table->ri_RelationDesc);
		for (int i = 0; i < count; i++)
		{
			Trigger    *trigger = &table->ri_TrigDesc->triggers[i];

			if (is_put_off(trigger) && trigger->tgisinternal && trigger->tgnargs == LINK_ARGUMENTS &&
				(strcmp(trigger->tgargs[LINK_ROLE], "child") == 0 || strcmp(trigger->tgargs[LINK_ROLE], "parent") == 0))
				shard_add_immediate_copy(state, table, *trigger, look_early);
		}
	}
	watch_routed_rows(query->planstate);
	foreach_ptr(PlanState, plan, state->es_auxmodifytables)
	{
		if (plan != query->planstate)
			watch_routed_rows(plan);
	}
}
