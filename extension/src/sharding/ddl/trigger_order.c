/*-------------------------------------------------------------------------
 *
 * trigger_order.c
 *	  Let the triggers of foreign keys fire in the same order on all shards.
 *
 * Triggers fire in the order of their names.  PostgreSQL ends these with their
 * ids, which differ between shards: 100000 comes before 99999.  So a new one
 * gets a name that ends with "n" and the next number of its table.  That comes
 * after all ids, and after the numbers that a new shard gives to its copies of
 * home's triggers (lib/control/src/shards/copy-database.ts).
 *
 * Runs in client backends of a shard.  Locks: those of the definition.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/indexing.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "utils/builtins.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/state/state.h"

#define PREFIX_LENGTH	((int) sizeof("RI_ConstraintTrigger_a_") - 1)

#define form_of(row)	((Form_pg_trigger) GETSTRUCT((HeapTuple) (row)))

/* In TopTransactionContext.  A rollback to a savepoint may have removed some. */
static List *created = NIL;
ENDS_WITH_TRANSACTION(created);

void
shard_note_new_trigger(Oid trigger)
{
	MemoryContext old = MemoryContextSwitchTo(TopTransactionContext);

	created = lappend_oid(created, trigger);
	MemoryContextSwitchTo(old);
}

/* Copies of the triggers of foreign keys that have this value */
static List *
triggers_with(Oid index, AttrNumber column, Oid value)
{
	List	   *rows = NIL;

	foreach_ptr(HeapTupleData, row, shard_catalog_rows(TriggerRelationId, index, column, value))
	{
		if (form_of(row)->tgisinternal && RI_FKey_trigger_type(form_of(row)->tgfoid) != RI_TRIGGER_NONE)
			rows = lappend(rows, row);
	}
	return rows;
}

static void
give_next_number(Relation catalog, HeapTuple row)
{
	Form_pg_trigger trigger = form_of(row);
	int			last = 0;

	foreach_ptr(HeapTupleData, other, triggers_with(TriggerRelidNameIndexId, Anum_pg_trigger_tgrelid, trigger->tgrelid))
	{
		const char *end = NameStr(form_of(other)->tgname) + PREFIX_LENGTH;

		if (end[0] == 'n')
			last = Max(last, atoi(end + 1));
		heap_freetuple(other);
	}
	namestrcpy(&trigger->tgname, psprintf("%.*sn%09d", PREFIX_LENGTH, NameStr(trigger->tgname), last + 1));
	CatalogTupleUpdate(catalog, &row->t_self, row);
	CacheInvalidateRelcacheByRelid(trigger->tgrelid);
	CommandCounterIncrement();
}

/* The ids of types are the same on all shards, and rise as tables are made. */
static int
compare_foreign_keys(const ListCell *one_cell, const ListCell *other_cell)
{
	Form_pg_trigger one = form_of(lfirst(one_cell));
	Form_pg_trigger other = form_of(lfirst(other_cell));

	if (one->tgconstrrelid != other->tgconstrrelid)
		return get_rel_type_id(one->tgconstrrelid) < get_rel_type_id(other->tgconstrrelid) ? -1 : 1;
	return strcmp(get_constraint_name(one->tgconstraint), get_constraint_name(other->tgconstraint));
}

static bool
changes_type(Node *statement)
{
	foreach_node(AlterTableCmd, command, IsA(statement, AlterTableStmt) ? ((AlterTableStmt *) statement)->cmds : NIL)
	{
		if (command->subtype == AT_AlterColumnType)
			return true;
	}
	return false;
}

/* After a statement.  PostgreSQL copies a parent's triggers, and makes them again, in the order of a catalog's pages. */
void
shard_number_triggers(Node *statement)
{
	List	   *ids = created;
	List	   *ordered = NIL;
	List	   *unordered = NIL;
	Relation	catalog;

	created = NIL;
	if (likely(ids == NIL))
		return;
	CommandCounterIncrement();
	catalog = table_open(TriggerRelationId, RowExclusiveLock);
	foreach_oid(id, ids)
	{
		foreach_ptr(HeapTupleData, row, triggers_with(TriggerOidIndexId, Anum_pg_trigger_oid, id))
		{
			if (changes_type(statement) ||
				(OidIsValid(form_of(row)->tgparentid) && RI_FKey_trigger_type(form_of(row)->tgfoid) == RI_TRIGGER_PK))
				unordered = lappend(unordered, row);
			else
				ordered = lappend(ordered, row);
		}
	}
	list_sort(unordered, compare_foreign_keys);
	foreach_ptr(HeapTupleData, row, list_concat(unordered, ordered))
		give_next_number(catalog, row);
	table_close(catalog, RowExclusiveLock);
}
