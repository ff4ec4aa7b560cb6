/*-------------------------------------------------------------------------
 *
 * children.c
 *	  Find and lock the rows that refer to departing rows.
 *
 * The parents have been deleted, so no further child can come.  We read the children
 * as a foreign key's action does: as their table's owner, and with the latest
 * snapshot.  Above READ COMMITTED it is an error if the transaction's snapshot shows
 * other children, because the transaction would then see rows come or go.
 *
 * The triggers of links say which foreign keys count, so that a table which a
 * workflow holds is treated as on both of its sides (sql/quorate_sharding/37-links.sql).
 *
 * Runs in backends of a shard.  Locks: AccessShareLock on the tables that refer to
 * the parent; exclusive locks on the children's rows.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/tableam.h"
#include "access/xact.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/tuplestore.h"

#include "sharding/catalog/catalog.h"
#include "sharding/shipping/shipping.h"

/* The query for the children of some parents, whose values it reads from the relation "parents" */
typedef struct Search
{
	Oid			owner;
	char	   *sql;
	EphemeralNamedRelationData parents;
} Search;

static void
store_parents(Search *search, Relation parent, List *parents, AttrNumber *referenced)
{
	TupleDesc	columns = search->parents.md.tupdesc;
	TupleTableSlot *slot = table_slot_create(parent, NULL);
	Datum		values[INDEX_MAX_KEYS];
	bool		nulls[INDEX_MAX_KEYS];

	search->parents.reldata = tuplestore_begin_heap(false, false, work_mem);
	search->parents.md.enrtuples = list_length(parents);
	foreach_ptr(ChangedRow, row, parents)
	{
		if (!table_tuple_fetch_row_version(parent, &row->place, SnapshotAny, slot))
			elog(ERROR, "could not fetch a row of \"%s\" that changes its key", RelationGetRelationName(parent));
		for (int i = 0; i < columns->natts; i++)
			values[i] = slot_getattr(slot, referenced[i], &nulls[i]);
		tuplestore_putvalues(search->parents.reldata, columns, values, nulls);
	}
	ExecDropSingleTupleTableSlot(slot);
}

static void
begin_search(Search *search, Relation parent, List *parents, Relation child, Oid constraint)
{
	ForeignKey *key = shard_read_foreign_key(constraint);
	AttrNumber	referenced[INDEX_MAX_KEYS];

	*search = (Search) {child->rd_rel->relowner,.parents.md = {"parents",.tupdesc = CreateTemplateTupleDesc(key->count),.enrtype = ENR_NAMED_TUPLESTORE}};
	search->sql = psprintf("SELECT c.ctid FROM %s c WHERE EXISTS (SELECT FROM parents p WHERE %s)", shard_table_sql(RelationGetRelid(child)),
						   shard_match_sql(key, (KeySide) {false, "c"}, (KeySide) {true, "p"}));
	for (int i = 0; i < key->count; i++)
	{
		/* The foreign key names the partitioned table, whose columns may have other numbers. */
		referenced[i] = get_attnum(RelationGetRelid(parent), get_attname(key->form->confrelid, key->referenced[i], false));
		TupleDescCopyEntry(search->parents.md.tupdesc, i + 1, RelationGetDescr(parent), referenced[i]);
	}
	store_parents(search, parent, parents, referenced);
}

/* The query fires no triggers, by which the guards know it for that of a foreign key. */
static List *
find_children(Search *search, Snapshot snapshot)
{
	MemoryContext outer = CurrentMemoryContext;
	List	   *children = NIL;
	SPIPlanPtr	plan;
	Oid			user;
	int			security;

	GetUserIdAndSecContext(&user, &security);
	SetUserIdAndSecContext(search->owner, security | SECURITY_LOCAL_USERID_CHANGE | SECURITY_NOFORCE_RLS | SECURITY_RESTRICTED_OPERATION);
	snapshot = RegisterSnapshot(snapshot);
	SPI_connect();
	SPI_register_relation(&search->parents);
	plan = SPI_prepare(search->sql, 0, NULL);
	if (plan == NULL || SPI_execute_snapshot(plan, NULL, NULL, snapshot, InvalidSnapshot, true, false, 0) != SPI_OK_SELECT)
		elog(ERROR, "could not run \"%s\"", search->sql);
	MemoryContextSwitchTo(outer);
	for (uint64 i = 0; i < SPI_processed; i++)
	{
		ChangedRow *row = palloc0_object(ChangedRow);

		row->place = *DatumGetItemPointer(SPI_getbinval(SPI_tuptable->vals[i], SPI_tuptable->tupdesc, 1, &(bool) {false}));
		children = lappend(children, row);
	}
	SPI_finish();
	UnregisterSnapshot(snapshot);
	SetUserIdAndSecContext(user, security);
	return children;
}

static TM_Result
take_child(Relation child, ItemPointer place, bool deletes, TupleTableSlot *slot)
{
	Snapshot	own = IsolationUsesXactSnapshot() ? GetTransactionSnapshot() : InvalidSnapshot;
	TM_FailureData failure;
	TM_Result	result;

	if (deletes)
		return table_tuple_delete(child, place, GetCurrentCommandId(true), InvalidSnapshot, own, true, &failure, true);
	result = table_tuple_lock(child, place, GetActiveSnapshot(), slot, GetCurrentCommandId(true), LockTupleExclusive, LockWaitBlock, 0, &failure);
	return result == TM_Ok && own != InvalidSnapshot && !table_tuple_satisfies_snapshot(child, slot, own) ? TM_Updated : result;
}

/* Returns the children of these rows.  They have been deleted if they follow, and are locked otherwise. */
List *
shard_take_children(Relation parent, List *parents, Relation child, Referrer *referrer)
{
	TupleTableSlot *slot = table_slot_create(child, NULL);
	List	   *taken = NIL;
	Search		search;
	bool		has_missed;

	begin_search(&search, parent, parents, child, referrer->constraint);
	do
	{
		List	   *found = find_children(&search, GetLatestSnapshot());

		if (IsolationUsesXactSnapshot())
			found = list_concat(found, find_children(&search, GetTransactionSnapshot()));
		has_missed = false;
		foreach_ptr(ChangedRow, row, found)
		{
			TM_Result	result;

			CHECK_FOR_INTERRUPTS();
			result = take_child(child, &row->place, referrer->follows, slot);
			if (result == TM_Ok)
				taken = lappend(taken, row);
			else if (result != TM_SelfModified)
				has_missed = true;
			if (has_missed && IsolationUsesXactSnapshot())
				ereport(ERROR,
						(errcode(ERRCODE_T_R_SERIALIZATION_FAILURE),
						 errmsg("could not serialize access due to concurrent update")));
		}
	} while (has_missed);
	tuplestore_end(search.parents.reldata);
	ExecDropSingleTupleTableSlot(slot);
	return taken;
}
