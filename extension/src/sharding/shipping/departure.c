/*-------------------------------------------------------------------------
 *
 * departure.c
 *	  Delete rows and their followers, and pack them for their shards.
 *
 * A row is deleted as one that changes its partition.  So a writer that waits for
 * it gets 40001, where a plain delete would make it skip the row.  The delete also
 * waits for those who are inserting a child, and keeps later ones out.
 *
 * If the new key is on this shard, a row without links or followers stays as it is.
 * Any other is deleted and inserted again.  That gives it the same locks, and the
 * streams of a workflow rely on it: to them, no follower ever gets another key.
 *
 * A shipment is a series of sections, one for each group of rows of one table:
 *
 *	schema, table, role		an empty role is the table's owner
 *	schema, table, byte		whose policies rows may owe, and whether those for SELECT count
 *	count, columns			by their names
 *	count, rows				flags, a count and the changed columns of foreign keys, values
 *
 * Runs in backends of a shard.  Locks: RowExclusiveLock on the tables of children,
 * and those of deleting the rows.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "executor/executor.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/datum.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"
#include "sharding/shipping/shipping.h"
#include "sharding/unique/unique.h"

/* Rows of one table that go to one shard */
typedef struct RowGroup
{
	const char *shard;
	List	   *rows;			/* of ChangedRow */
} RowGroup;

/* Where the rows of a table go, while that is being found out */
typedef struct Sorting
{
	Relation	table;
	Rows		placing;
	bool		follows;		/* now, or on the other side of a move */
	bool		has_other_links;
	TupleTableSlot *row;
	TupleTableSlot *old;
	List	   *groups;
	List	   *unplaced;		/* the rows whose parent isn't here ... */
	List	   *parents;		/* ... and the text of each one's parent */
} Sorting;

typedef struct Departure
{
	StringInfoData local;		/* the shipment for this shard */
	List	   *linked;			/* see parted.c */
} Departure;

static bool
is_here(const char *shard)
{
	return namestrcmp(&this_shard.name, shard) == 0;
}

/* Follows the updates of this transaction.  Returns false if it has deleted the row. */
bool
shard_fetch_latest(Relation table, ItemPointerData place, TupleTableSlot *row)
{
	TableScanDesc scan;
	bool		is_valid;

	if (ItemPointerGetBlockNumber(&place) >= RelationGetNumberOfBlocks(table))
		return false;
	if (table_tuple_fetch_row_version(table, &place, SnapshotSelf, row))
		return true;
	scan = table_beginscan_tid(table, SnapshotSelf);
	is_valid = table_tuple_tid_valid(scan, &place);
	if (is_valid)
		table_tuple_get_latest_tid(scan, &place);
	table_endscan(scan);
	return is_valid && table_tuple_fetch_row_version(table, &place, SnapshotSelf, row);
}

/*
 * Packing
 */

/* The columns that haven't been dropped, and their numbers in the table */
TupleDesc
shard_stored_columns(Relation table, AttrNumber **numbers)
{
	TupleDesc	all = RelationGetDescr(table);
	TupleDesc	stored;
	int			count = 0;

	*numbers = palloc_array(AttrNumber, all->natts);
	for (int i = 0; i < all->natts; i++)
	{
		if (!TupleDescAttr(all, i)->attisdropped)
			(*numbers)[count++] = i + 1;
	}
	stored = CreateTemplateTupleDesc(count);
	for (int i = 0; i < count; i++)
		TupleDescCopyEntry(stored, i + 1, all, (*numbers)[i]);
	return stored;
}

static void
write_name(StringInfo into, const char *name)
{
	appendBinaryStringInfo(into, name, strlen(name) + 1);
}

static void
write_table(StringInfo into, Oid table)
{
	write_name(into, OidIsValid(table) ? get_namespace_name(get_rel_namespace(table)) : "");
	write_name(into, OidIsValid(table) ? get_rel_name(table) : "");
}

static Bitmapset *
referring_columns(Relation table)
{
	Bitmapset  *columns = NULL;

	foreach_node(ForeignKeyCacheInfo, key, RelationGetFKeyList(table))
	{
		for (int i = 0; i < key->nkeys; i++)
			columns = bms_add_member(columns, key->conkey[i]);
	}
	return columns;
}

static void
write_changed_columns(StringInfo into, Bitmapset *referring, AttrNumber *numbers, TupleTableSlot *packed, TupleTableSlot *old)
{
	List	   *changed = NIL;

	for (int i = 0; !TupIsNull(old) && i < packed->tts_tupleDescriptor->natts; i++)
	{
		Form_pg_attribute column = TupleDescAttr(packed->tts_tupleDescriptor, i);
		bool		was_null;
		Datum		value = slot_getattr(old, numbers[i], &was_null);

		if (bms_is_member(numbers[i], referring) && !packed->tts_isnull[i] &&
			(was_null || !datum_image_eq(value, packed->tts_values[i], column->attbyval, column->attlen)))
			changed = lappend_int(changed, i);
	}
	pq_sendint16(into, list_length(changed));
	foreach_int(position, changed)
		pq_sendint16(into, position);
}

static void
fetch_version(Relation table, ItemPointer place, TupleTableSlot *row)
{
	ExecClearTuple(row);
	if (ItemPointerIsValid(place) && !table_tuple_fetch_row_version(table, place, SnapshotAny, row))
		elog(ERROR, "could not fetch a row of \"%s\" that changes its key", RelationGetRelationName(table));
}

static bool
is_of_earlier_transaction(TupleTableSlot *version)
{
	return !TupIsNull(version) && !slot_is_current_xact_tuple(version);
}

/* "changed" is NULL for rows that only follow their parents. */
static void
write_section(StringInfo into, Relation table, List *rows, const ChangedRows *changed)
{
	RTEPermissionInfo *target = changed != NULL ? changed->target : NULL;
	AttrNumber *numbers;
	TupleDesc	columns = shard_stored_columns(table, &numbers);
	RowCoder   *coder = shard_row_coder(columns, true);
	Bitmapset  *referring = referring_columns(table);
	TupleTableSlot *packed = MakeSingleTupleTableSlot(columns, &TTSOpsVirtual);
	TupleTableSlot *stored = table_slot_create(table, NULL);
	TupleTableSlot *old = table_slot_create(table, NULL);
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate shipped row", ALLOCSET_DEFAULT_SIZES);
	int			level = shard_write_exactly();

	RestrictSearchPath();		/* a regclass must have its schema */
	write_table(into, RelationGetRelid(table));
	write_name(into, changed != NULL ? GetUserNameFromId(GetUserId(), false) : "");
	write_table(into, target != NULL ? target->relid : InvalidOid);
	pq_sendbyte(into, target != NULL && (target->requiredPerms & ACL_SELECT) != 0);
	pq_sendint16(into, columns->natts);
	for (int i = 0; i < columns->natts; i++)
		write_name(into, NameStr(TupleDescAttr(columns, i)->attname));
	pq_sendint32(into, list_length(rows));
	foreach_ptr(ChangedRow, row, rows)
	{
		MemoryContext outer = MemoryContextSwitchTo(memory);
		TupleTableSlot *before;

		CHECK_FOR_INTERRUPTS();
		fetch_version(table, &row->place, stored);
		fetch_version(table, &row->old, old);
		ExecClearTuple(packed);
		for (int i = 0; i < columns->natts; i++)
			packed->tts_values[i] = slot_getattr(stored, numbers[i], &packed->tts_isnull[i]);
		ExecStoreVirtualTuple(packed);
		before = changed != NULL ? old : stored;
		pq_sendbyte(into, row->flags | (is_of_earlier_transaction(before) || shard_is_carried(table, before) ? ROW_IS_OLD : 0));
		write_changed_columns(into, referring, numbers, packed, old);
		shard_write_row(coder, packed, into);
		shard_check_shipment_size(into);
		MemoryContextSwitchTo(outer);
		MemoryContextReset(memory);
	}
	AtEOXact_GUC(true, level);
	MemoryContextDelete(memory);
	ExecDropSingleTupleTableSlot(old);
	ExecDropSingleTupleTableSlot(stored);
	ExecDropSingleTupleTableSlot(packed);
}

/* While a workflow holds a table, it also follows the parent that it has on the other side.  That one doesn't place it yet. */
static bool
is_placed_by(Relation child, Relation parent)
{
	Rows		rows = shard_rows_of(RelationGetRelid(child));

	return rows.kind == ROWS_SHARDED && rows.follows != InvalidAttrNumber && rows.parent == RelationGetRelid(parent);
}

/* Packs rows that have been deleted, and then takes their followers along. */
static void
pack_group(Departure *departure, Relation table, RowGroup group, const ChangedRows *changed)
{
	check_stack_depth();
	if (group.rows == NIL)
		return;
	/* A publication without a replica identity would get a delete that names no row. */
	CheckCmdReplicaIdentity(table, CMD_DELETE);
	write_section(is_here(group.shard) ? &departure->local : shard_shipment_for(group.shard, table), table, group.rows, changed);
	foreach_ptr(Referrer, referrer, shard_referrers_of(table))
	{
		Relation	child = table_open(referrer->table, RowExclusiveLock);
		List	   *children = shard_take_children(table, group.rows, child, referrer);

		if (referrer->follows)
			pack_group(departure, child, (RowGroup) {is_placed_by(child, table) ? group.shard : NameStr(this_shard.name), children}, NULL);
		foreach_ptr(ChangedRow, row, referrer->follows ? NIL : children)
			departure->linked = lappend(departure->linked, shard_linked_row(child, referrer->constraint, &row->place));
		table_close(child, NoLock);
	}
}

/* Returns the rows that were still there.  A row may be in the list twice, or may have gone as a follower. */
static List *
delete_rows(Relation table, List *rows)
{
	TupleTableSlot *slot = table_slot_create(table, NULL);
	List	   *deleted = NIL;

	foreach_ptr(ChangedRow, row, rows)
	{
		TM_FailureData failure;

		CHECK_FOR_INTERRUPTS();
		if (!table_tuple_fetch_row_version(table, &row->place, SnapshotSelf, slot))
			continue;
		if (table_tuple_delete(table, &row->place, GetCurrentCommandId(true), InvalidSnapshot, InvalidSnapshot, true, &failure, true) != TM_Ok)
			elog(ERROR, "could not delete a row of \"%s\" that changes its key", RelationGetRelationName(table));
		deleted = lappend(deleted, row);
	}
	ExecDropSingleTupleTableSlot(slot);
	return deleted;
}

/*
 * Where a row goes
 */

static void
add_to_group(Sorting *sorting, const char *shard, ChangedRow *row)
{
	RowGroup	   *group = NULL;

	foreach_ptr(RowGroup, each, sorting->groups)
		group = strcmp(each->shard, shard) == 0 ? each : group;
	if (group == NULL)
	{
		group = palloc_object(RowGroup);
		*group = (RowGroup) {pstrdup(shard), NIL};
		sorting->groups = lappend(sorting->groups, group);
	}
	group->rows = lappend(group->rows, row);
}

static bool
has_follower_trigger(Relation table)
{
	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
	{
		if (shard_is_link_trigger(&table->trigdesc->triggers[i], "follower"))
			return true;
	}
	return false;
}

/* For a row with a new parent.  If that isn't here, the row's trigger will refuse it. */
static bool
gets_other_key(Sorting *sorting, ChangedRow *row)
{
	KeyPath		path;
	Oid			type;
	bool		is_null;
	Datum		value;
	int64		hash;

	shard_read_key_path(&path, row->follower->tgargs[LINK_CHILD_KEY]);
	type = TupleDescAttr(RelationGetDescr(sorting->table), path.columns[0] - 1)->atttypid;
	value = slot_getattr(sorting->row, path.columns[0], &is_null);
	if (is_null)
		return sorting->has_other_links;
	hash = shard_hash_by_path(&path, value, type);
	if (hash == NO_PARENT)
		return false;
	fetch_version(sorting->table, &row->old, sorting->old);
	value = slot_getattr(sorting->old, path.columns[0], &is_null);
	return is_null || shard_has_led_elsewhere(&path, value, type, hash);
}

static void
sort_row(Sorting *sorting, ChangedRow *row)
{
	Rows	   *placing = &sorting->placing;
	AttrNumber	column = placing->follows != InvalidAttrNumber ? placing->follows : placing->key;
	bool		is_null = true;
	Datum		value = placing->kind == ROWS_SHARDED ? slot_getattr(sorting->row, column, &is_null) : (Datum) 0;
	Oid			type = is_null ? InvalidOid : TupleDescAttr(RelationGetDescr(sorting->table), column - 1)->atttypid;

	row->place = sorting->row->tts_tid;
	if (is_null ? shard_nulls_are_elsewhere(sorting->table) : placing->follows == InvalidAttrNumber && !shard_key_is_here(value, type))
	{
		/* Otherwise the table's guard refuses it. */
		if (shard_can_ship())
			add_to_group(sorting, shard_of_hash(is_null ? NULL_KEY_HASH : shard_hash_of_key(value, type)), row);
	}
	else if (!is_null && placing->follows != InvalidAttrNumber && shard_hash_of_row(sorting->table, sorting->row) == NO_PARENT)
	{
		sorting->unplaced = lappend(sorting->unplaced, row);
		sorting->parents = lappend(sorting->parents, shard_output_text(value, type));
	}
	else if ((row->flags & ROW_OWES_POLICY) != 0 || (row->follower != NULL ? gets_other_key(sorting, row) : sorting->follows || sorting->has_other_links))
		add_to_group(sorting, NameStr(this_shard.name), row);
}

static List *
sort_rows(ChangedRows *changed)
{
	Relation	table = changed->table;
	Sorting		sorting = {table, shard_rows_of(RelationGetRelid(table)), has_follower_trigger(table), shard_has_other_links(table),
	table_slot_create(table, NULL), table_slot_create(table, NULL)};
	List	   *shards;

	foreach_ptr(ChangedRow, row, changed->rows)
	{
		CHECK_FOR_INTERRUPTS();
		if (shard_fetch_latest(table, row->place, sorting.row))
			sort_row(&sorting, row);
	}
	ExecDropSingleTupleTableSlot(sorting.row);
	ExecDropSingleTupleTableSlot(sorting.old);
	shards = shard_find_parents_elsewhere(table, sorting.parents);
	foreach_ptr(ChangedRow, row, sorting.unplaced)
	{
		char	   *shard = list_nth(shards, foreach_current_index(row));

		/* A row without a parent stays for its trigger to refuse.  But PostgreSQL checks the policies first. */
		if (shard != NULL || (row->flags & ROW_OWES_POLICY) != 0)
			add_to_group(&sorting, shard != NULL ? shard : NameStr(this_shard.name), row);
	}
	return sorting.groups;
}

static int
count_parents(const ChangedRows *changed)
{
	int			count = 0;

	for (Rows rows = shard_rows_of(RelationGetRelid(changed->table)); rows.follows != InvalidAttrNumber && count < MAX_KEY_STEPS;
		 rows = shard_rows_of(rows.parent))
		count++;
	return count;
}

static int
parents_first(const ListCell *one, const ListCell *other)
{
	return count_parents(lfirst(one)) - count_parents(lfirst(other));
}

/*
 * "changes" is a list of ChangedRows.  The rows for other shards go into the outbox.  Those
 * that stay are inserted at once, and their checks join the triggers of the running query.
 */
void
shard_pack_rows(List *changes)
{
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate departure", ALLOCSET_DEFAULT_SIZES);
	MemoryContext old = MemoryContextSwitchTo(memory);
	Departure	departure = {0};

	initStringInfo(&departure.local);
	list_sort(changes, parents_first);
	PushActiveSnapshot(GetTransactionSnapshot());
	foreach_ptr(ChangedRows, changed, changes)
	{
		List	   *groups;

		CommandCounterIncrement();
		groups = sort_rows(changed);
		/* All go first, so that none of them is taken for a child that stays. */
		foreach_ptr(RowGroup, group, groups)
			group->rows = delete_rows(changed->table, group->rows);
		foreach_ptr(RowGroup, group, groups)
			pack_group(&departure, changed->table, *group, changed);
	}
	shard_note_freeing();
	CommandCounterIncrement();
	if (departure.local.len > 0)
	{
		EState	   *state = CreateExecutorState();

		departure.linked = list_concat(departure.linked, shard_insert_shipment(&departure.local, state));
		shard_free_arrival_state(state);
	}
	shard_add_linked_rows(departure.linked);
	PopActiveSnapshot();
	MemoryContextSwitchTo(old);
	MemoryContextDelete(memory);
}
