/*-------------------------------------------------------------------------
 *
 * deleted_parents.c
 *	  Keep the id of a parent that a replica's session has deleted for its children.
 *
 * Under session_replication_role = replica, a parent can be deleted, or get another
 * id, while rows still refer to it.  If a row with another key then took that id,
 * the planners would look for the children on the wrong shard.  So they reserve the
 * id, like rows that were loaded before their parent (awaited_parents.c).
 *
 * The plan gets a copy of each trigger that PostgreSQL leaves out, which only notes
 * the old value.  We look for children at the commit, so that a transaction may give
 * a parent and its children another key in any order.  Until then, other writers of
 * the value wait for the transaction, and its own reads don't rely on the foreign key
 * (orphans/loose_links.c).  The values stay when a savepoint is rolled back, because the
 * parent is then found again.
 *
 * Runs in all backends of a shard.  Locks: AccessShareLock on the children's tables.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_inherits.h"
#include "commands/trigger.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/resowner.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"
#include "utils/tuplestore.h"

#include "sharding/catalog/catalog.h"
#include "sharding/placement/placement.h"
#include "sharding/state/state.h"
#include "sharding/unique/unique.h"

/* The values that one table or partition has lost, for one foreign key that refers to it */
typedef struct Deleted
{
	Oid			table;
	Oid			constraint;
	Reference	reference;		/* only its count and its referenced columns are used */
	TupleDesc	columns;
	Tuplestorestate *values;
} Deleted;

/* In the memory of the transaction */
static List *pending = NIL;
ENDS_WITH_TRANSACTION(pending);

/* A client has switched the checks off with session_replication_role. */
bool
shard_loads_as_replica(void)
{
	const char *applying;

	if (likely(SessionReplicationRole != SESSION_REPLICATION_ROLE_REPLICA) || shard_in_own_code)
		return false;
	applying = GetConfigOption("quorate_stream.applying", true, false);
	return applying == NULL || strcmp(applying, "on") != 0;
}

static Reference
reference_of(Oid constraint)
{
	HeapTuple	row = SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(constraint));
	Reference	reference = {((Form_pg_constraint) GETSTRUCT(row))->confrelid};

	DeconstructFkConstraintRow(row, &reference.count, reference.columns, reference.referenced, NULL, NULL, NULL, NULL, NULL);
	return reference;
}

/* A foreign key that was dropped and added meanwhile has checked all rows. */
static void
reserve(Deleted *deleted)
{
	Form_pg_constraint key = shard_declared_key(deleted->constraint);
	TupleTableSlot *values;
	Reference	declared;
	Relation	table;

	if (key == NULL || !key->convalidated || shard_rows_of(key->conrelid).kind != ROWS_SHARDED)
		return;
	declared = reference_of(key->oid);
	table = table_open(deleted->table, AccessShareLock);
	values = MakeSingleTupleTableSlot(deleted->columns, &TTSOpsMinimalTuple);
	foreach_oid(each, get_rel_relkind(key->conrelid) == RELKIND_PARTITIONED_TABLE ?
				find_all_inheritors(key->conrelid, AccessShareLock, NULL) : list_make1_oid(key->conrelid))
	{
		Relation	child = table_open(each, AccessShareLock);
		Reference	reference = declared;

		for (int i = 0; i < reference.count; i++)
			reference.columns[i] = get_attnum(each, get_attname(key->conrelid, declared.columns[i], false));
		if (child->rd_rel->relkind == RELKIND_RELATION)
			shard_await_deleted_parents(table, child, &reference, deleted->values, values);
		table_close(child, NoLock);
	}
	ExecDropSingleTupleTableSlot(values);
	table_close(table, NoLock);
}

/* At the commit, or before it, when a gateway has the deferred triggers run.  The probes follow, as they do those triggers. */
void
shard_reserve_deleted_parents(void)
{
	List	   *all = pending;

	if (likely(all == NIL))
		return;
	pending = NIL;
	CommandCounterIncrement();
	PushActiveSnapshot(GetTransactionSnapshot());
	foreach_ptr(Deleted, deleted, all)
	{
		reserve(deleted);
		tuplestore_end(deleted->values);
	}
	PopActiveSnapshot();
}

static Deleted *
deleted_for(TriggerData *event)
{
	ResourceOwner owner = CurrentResourceOwner;
	Reference	reference;
	MemoryContext old;
	Deleted    *deleted;

	foreach_ptr(Deleted, each, pending)
	{
		if (each->constraint == event->tg_trigger->tgconstraint)
			return each;
	}
	reference = reference_of(event->tg_trigger->tgconstraint);
	old = MemoryContextSwitchTo(TopTransactionContext);
	deleted = palloc_object(Deleted);
	*deleted = (Deleted) {RelationGetRelid(event->tg_relation), event->tg_trigger->tgconstraint, reference, CreateTemplateTupleDesc(reference.count)};
	for (int i = 0; i < reference.count; i++)
		TupleDescCopyEntry(deleted->columns, i + 1, RelationGetDescr(event->tg_relation), reference.referenced[i]);
	CurrentResourceOwner = TopTransactionResourceOwner;
	deleted->values = tuplestore_begin_heap(false, false, work_mem);
	CurrentResourceOwner = owner;
	tuplestore_set_eflags(deleted->values, EXEC_FLAG_REWIND);
	pending = lappend(pending, deleted);
	MemoryContextSwitchTo(old);
	return deleted;
}

/* The function of the copies.  As for the originals, an update that keeps the value doesn't fire it. */
static Datum
note_old_value(PG_FUNCTION_ARGS)
{
	TriggerData *event = (TriggerData *) fcinfo->context;
	Deleted    *deleted = deleted_for(event);
	Datum		values[INDEX_MAX_KEYS];
	bool		nulls[INDEX_MAX_KEYS];

	for (int i = 0; i < deleted->reference.count; i++)
	{
		values[i] = slot_getattr(event->tg_trigslot, deleted->reference.referenced[i], &nulls[i]);
		if (nulls[i])
			return PointerGetDatum(NULL);
		/* The table may be truncated before the commit. */
		if (TupleDescAttr(deleted->columns, i)->attlen == -1)
			values[i] = PointerGetDatum(PG_DETOAST_DATUM(values[i]));
	}
	tuplestore_putvalues(deleted->values, deleted->columns, values, nulls);
	return PointerGetDatum(NULL);
}

/* A value of an index that has the key can't come back with another key. */
static bool
lacks_key(Relation table, Oid index)
{
	foreach_ptr(UniqueIndex, each, shard_unique_indexes(table))
	{
		if (each->oid == index)
			return true;
	}
	return false;
}

/* The executor has opened these tables, which are of ResultRelInfo. */
void
shard_watch_parents(EState *state, List *tables)
{
	if (likely(!shard_loads_as_replica()) || (state->es_top_eflags & (EXEC_FLAG_EXPLAIN_ONLY | EXEC_FLAG_SKIP_TRIGGERS)) != 0)
		return;
	foreach_ptr(ResultRelInfo, table, tables)
	{
		int			count = table->ri_TrigDesc != NULL ? table->ri_TrigDesc->numtriggers : 0;

		for (int i = 0; i < count; i++)
		{
			Trigger		copy = table->ri_TrigDesc->triggers[i];

			if (RI_FKey_trigger_type(copy.tgfoid) != RI_TRIGGER_PK || copy.tgenabled != TRIGGER_FIRES_ON_ORIGIN ||
				!lacks_key(table->ri_RelationDesc, copy.tgconstrindid) || shard_is_far(copy.tgconstraint))
				continue;
			copy.tgenabled = TRIGGER_FIRES_ALWAYS;
			/* Otherwise it wouldn't fire for a row that changes its partition. */
			copy.tgisclone = false;
			shard_add_immediate_copy(state, table, copy, note_old_value);
		}
	}
}
