/*-------------------------------------------------------------------------
 *
 * awaited_parents.c
 *	  Reserve a missing parent's unique value for the key of the rows that refer to it.
 *
 * Under session_replication_role = replica, a row may commit before its parent.
 * Shards rely on the two having equal keys, so the row's shard records the value
 * in quorate.awaited_parents.  The record then takes part in probes as the parent
 * would: the value is probed when the record is written, and a search (search.c)
 * finds it.  So neither the parent nor another row that refers to it can get a
 * different key, whichever session writes them.  The parent's arrival removes the
 * record.
 *
 * A record is only a hint, because the rows may have been deleted or moved since.
 * Before anything is refused, we look for such a row.  Therefore records can be
 * copied to any shard, which the switch of a move or a reshard does.
 *
 * Runs in all backends of a shard.  Locks: AccessShareLock on the tables that it
 * reads.  A writer waits for open transactions that give the value another key.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/heapam.h"
#include "access/htup_details.h"
#include "access/relscan.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/index.h"
#include "catalog/indexing.h"
#include "catalog/partition.h"
#include "catalog/pg_am.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_type.h"
#include "commands/trigger.h"
#include "common/hashfn.h"
#include "miscadmin.h"
#include "nodes/miscnodes.h"
#include "parser/parse_coerce.h"
#include "storage/bufmgr.h"
#include "storage/lmgr.h"
#include "utils/array.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/typcache.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/placement/placement.h"
#include "sharding/unique/unique.h"

/* The columns of quorate.awaited_parents */
enum
{
	AWAITED_PARENT = 1, AWAITED_FIRST, AWAITED_HASH, AWAITED_REFERENCED, AWAITED_CHILD, AWAITED_COLUMNS, AWAITED_KEY_HASH
};

/* One value of a unique index that foreign keys may refer to */
typedef struct Parent
{
	Relation	table;
	const UniqueIndex *index;
	Datum	   *values;
	Oid			root;			/* the table, or the partitioned table that it belongs to */
	AttrNumber	referenced[INDEX_MAX_KEYS]; /* the index's columns in the root */
	int64		first;			/* the first column if that is an integer, for marks */
	int64		hash;
} Parent;

typedef struct Record
{
	ItemPointerData place;
	bool		is_settled;		/* no other transaction is writing or deleting it */
	Oid			child;
	AttrNumber	columns[INDEX_MAX_KEYS];	/* of the child, in the order of the parent's index */
	int64		key_hash;
} Record;

/* What a table has with one value */
typedef struct Found
{
	Presence	with_other_key;
	TransactionId holder;		/* for VALUE_OPEN.  Invalid if the table is locked. */
	bool		has_own_key;	/* in a row that is committed, or is our own */
} Found;

/* InvalidOid until an update has made it */
static Oid
records_table(void)
{
	return get_relname_relid("awaited_parents", this_shard.schema);
}

static Oid
records_index(void)
{
	return get_relname_relid("awaited_parents_by_value", this_shard.schema);
}

static Oid
root_of(Relation table)
{
	List	   *ancestors = table->rd_rel->relispartition ? get_partition_ancestors(RelationGetRelid(table)) : NIL;

	return ancestors != NIL ? llast_oid(ancestors) : RelationGetRelid(table);
}

static Form_pg_attribute
column_of(Relation table, AttrNumber number)
{
	return TupleDescAttr(RelationGetDescr(table), number - 1);
}

static int
position_of(AttrNumber column, const AttrNumber *columns, int count)
{
	for (int i = 0; i < count; i++)
	{
		if (columns[i] == column)
			return i;
	}
	return -1;
}

static bool
can_be_referenced(const UniqueIndex *index)
{
	return index->is_plain && index->is_valid && !index->is_deferrable;
}

/* The hash of an enum's label differs between shards, so that is left out, as are types without one. */
static Parent
describe_parent(Relation table, const UniqueIndex *index, Datum *values)
{
	Parent		parent = {table, index, values, root_of(table)};

	for (int i = 0; i < index->count; i++)
	{
		Form_pg_attribute column = column_of(table, index->columns[i]);
		FmgrInfo   *hash = &lookup_type_cache(index->types[i], TYPECACHE_HASH_EXTENDED_PROC_FINFO)->hash_extended_proc_finfo;

		parent.referenced[i] = get_attnum(parent.root, NameStr(column->attname));
		if (OidIsValid(hash->fn_oid) && !type_is_enum(index->types[i]))
			parent.hash = hash_combine64(parent.hash,
										 DatumGetUInt64(FunctionCall2Coll(hash, column->attcollation, values[i], UInt64GetDatum(0))));
	}
	if (shard_is_integer(index->types[0]))
		parent.first = shard_integer_of(values[0], index->types[0]);
	return parent;
}

/*
 * Reads a row's column as a value of the parent's type.  False: no parent can have it.
 * The conversion goes through text, because a cast may be a function of any user.
 */
static bool
read_as(TupleTableSlot *row, AttrNumber column, Oid wanted, Datum *value)
{
	Oid			type = getBaseType(TupleDescAttr(row->tts_tupleDescriptor, column - 1)->atttypid);
	ErrorSaveContext errors = {T_ErrorSaveContext};
	FmgrInfo	input;
	Oid			function;
	Oid			parameter;
	bool		flag;
	char	   *text;

	*value = slot_getattr(row, column, &flag);
	if (flag || IsBinaryCoercible(type, wanted))
		return !flag;
	getTypeOutputInfo(type, &function, &flag);
	text = OidOutputFunctionCall(function, *value);
	getTypeInputInfo(wanted, &function, &parameter);
	fmgr_info(function, &input);
	return InputFunctionCallSafe(&input, text, parameter, -1, (Node *) &errors, value);
}

/*
 * Rows
 */

static bool
has_value(TupleTableSlot *row, const AttrNumber *columns, Parent *parent)
{
	for (int i = 0; i < parent->index->count; i++)
	{
		Oid			type = parent->index->types[i];
		Datum		value;

		if (!read_as(row, columns[i], type, &value) ||
			!DatumGetBool(FunctionCall2Coll(&lookup_type_cache(type, TYPECACHE_EQ_OPR_FINFO)->eq_opr_finfo,
											column_of(parent->table, parent->index->columns[i])->attcollation, value, parent->values[i])))
			return false;
	}
	return true;
}

/* Sets conditions for the leading columns of this index of a table, and returns their number. */
static int
set_conditions(Relation table, Relation index, const AttrNumber *columns, Parent *parent, ScanKey conditions)
{
	int			count = 0;

	if (index->rd_rel->relam != BTREE_AM_OID || !index->rd_index->indisvalid ||
		!heap_attisnull(index->rd_indextuple, Anum_pg_index_indpred, NULL))
		return 0;
	for (; count < IndexRelationGetNumberOfKeyAttributes(index); count++)
	{
		AttrNumber	column = index->rd_index->indkey.values[count];
		int			at = position_of(column, columns, parent->index->count);
		Oid			type;
		Oid			collation;
		Oid			equals;

		if (at < 0 || position_of(column, index->rd_index->indkey.values, count) >= 0)
			break;
		type = parent->index->types[at];
		if (type == getBaseType(column_of(table, column)->atttypid) || IsBinaryCoercible(type, index->rd_opcintype[count]))
			type = index->rd_opcintype[count];
		collation = column_of(parent->table, parent->index->columns[at])->attcollation;
		equals = get_opfamily_member(index->rd_opfamily[count], index->rd_opcintype[count], type, BTEqualStrategyNumber);
		if (!OidIsValid(equals) ||
			(OidIsValid(collation) && collation != index->rd_indcollation[count] && !get_collation_isdeterministic(collation)))
			break;
		ScanKeyEntryInitialize(&conditions[count], 0, column, BTEqualStrategyNumber, type, index->rd_indcollation[count],
							   get_opcode(equals), parent->values[at]);
	}
	return count;
}

/* Without a fitting index it reads the whole table, as PostgreSQL's own checks do. */
static SysScanDesc
begin_rows(Relation table, const AttrNumber *columns, Parent *parent, Snapshot snapshot)
{
	ScanKey		best = NULL;
	Oid			best_index = InvalidOid;
	int			most = 0;

	foreach_oid(each, RelationGetIndexList(table))
	{
		ScanKey		conditions;
		Relation	index;
		int			count;

		if (!ConditionalLockRelationOid(each, AccessShareLock) || (index = try_index_open(each, NoLock)) == NULL)
			continue;
		conditions = palloc_array(ScanKeyData, IndexRelationGetNumberOfKeyAttributes(index));
		count = set_conditions(table, index, columns, parent, conditions);
		index_close(index, NoLock);
		if (count > most)
		{
			best = conditions;
			best_index = each;
			most = count;
		}
	}
	return systable_beginscan(table, best_index, most > 0, snapshot, most, best);
}

/* A row has no key while the parent that it follows is missing. */
static bool
may_be_one_key(int64 hash, int64 other)
{
	return hash == other || hash == NO_PARENT || other == NO_PARENT;
}

/*
 * Looks for the rows that have the parent's value in these columns, also uncommitted ones.  With ANY_KEY_HERE, all
 * keys count as other ones.  Such a scan can miss a row that an update moves meanwhile.  If "is_expected", a second
 * scan makes sure that there is none.
 */
static Found
find_rows(Relation table, const AttrNumber *columns, Parent *parent, int64 key_hash, bool is_expected)
{
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate awaiting rows", ALLOCSET_SMALL_SIZES);
	Found		found = {VALUE_FREE};

	for (int pass = 0; pass <= is_expected && found.with_other_key == VALUE_FREE && !found.has_own_key; pass++)
	{
		SnapshotData dirty = {.snapshot_type = SNAPSHOT_DIRTY};
		Snapshot	snapshot = pass == 0 ? &dirty : RegisterSnapshot(GetLatestSnapshot());
		SysScanDesc scan = begin_rows(table, columns, parent, snapshot);

		while (found.with_other_key != VALUE_TAKEN && systable_getnext(scan) != NULL)
		{
			TransactionId holder = TransactionIdIsValid(dirty.xmin) ? dirty.xmin : dirty.xmax;
			MemoryContext old = MemoryContextSwitchTo(memory);

			CHECK_FOR_INTERRUPTS();
			if (has_value(scan->slot, columns, parent))
			{
				if (key_hash != ANY_KEY_HERE && may_be_one_key(shard_hash_of_row(table, scan->slot), key_hash))
					found.has_own_key |= !TransactionIdIsValid(holder);
				else
				{
					found.with_other_key = TransactionIdIsValid(holder) ? VALUE_OPEN : VALUE_TAKEN;
					found.holder = holder;
				}
			}
			MemoryContextSwitchTo(old);
			MemoryContextReset(memory);
		}
		systable_endscan(scan);
		if (pass > 0)
			UnregisterSnapshot(snapshot);
	}
	MemoryContextDelete(memory);
	return found;
}

static bool
has_foreign_key(Relation child, const AttrNumber *columns, int count)
{
	foreach_node(ForeignKeyCacheInfo, key, RelationGetFKeyList(child))
	{
		bool		has_all = true;

		for (int i = 0; i < count; i++)
			has_all &= position_of(columns[i], key->conkey, key->nkeys) >= 0;
		if (has_all)
			return true;
	}
	return false;
}

/* The rows that a record stands for.  It doesn't wait for a lock. */
static Found
find_children(Record *record, Parent *parent, int64 key_hash)
{
	Found		found = {VALUE_FREE};
	Relation	child;

	if (!ConditionalLockRelationOid(record->child, AccessShareLock))
		return (Found) {VALUE_OPEN};
	if ((child = try_table_open(record->child, NoLock)) == NULL)
		return found;
	if (shard_rows_of(record->child).kind == ROWS_SHARDED && has_foreign_key(child, record->columns, parent->index->count))
		found = find_rows(child, record->columns, parent, key_hash, true);
	table_close(child, NoLock);
	return found;
}

/*
 * Records
 */

static bool
read_numbers(HeapTuple row, Relation table, int column, AttrNumber *numbers, int count)
{
	ArrayType  *array = DatumGetArrayTypeP(shard_column(row, RelationGetDescr(table), column));

	if (ARR_NDIM(array) != 1 || ARR_DIMS(array)[0] != count || ARR_HASNULL(array))
		return false;
	memcpy(numbers, ARR_DATA_PTR(array), count * sizeof(AttrNumber));
	return true;
}

static Datum
as_array(const AttrNumber *numbers, int count)
{
	Datum		values[INDEX_MAX_KEYS];

	for (int i = 0; i < count; i++)
		values[i] = Int16GetDatum(numbers[i]);
	return PointerGetDatum(construct_array_builtin(values, count, INT2OID));
}

/* Also the uncommitted ones */
static List *
records_of(Parent *parent)
{
	Relation	table = table_open(records_table(), AccessShareLock);
	SnapshotData dirty = {.snapshot_type = SNAPSHOT_DIRTY};
	int			count = parent->index->count;
	List	   *records = NIL;
	ScanKeyData keys[3];
	SysScanDesc scan;
	HeapTuple	row;

	ScanKeyInit(&keys[0], AWAITED_PARENT, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(parent->root));
	ScanKeyInit(&keys[1], AWAITED_FIRST, BTEqualStrategyNumber, F_INT8EQ, Int64GetDatum(parent->first));
	ScanKeyInit(&keys[2], AWAITED_HASH, BTEqualStrategyNumber, F_INT8EQ, Int64GetDatum(parent->hash));
	scan = systable_beginscan(table, records_index(), true, &dirty, lengthof(keys), keys);
	while ((row = systable_getnext(scan)) != NULL)
	{
		Record	   *record = palloc_object(Record);
		AttrNumber	referenced[INDEX_MAX_KEYS];

		*record = (Record) {
			.place = row->t_self,
			.is_settled = !TransactionIdIsValid(dirty.xmin) && !TransactionIdIsValid(dirty.xmax),
			.child = DatumGetObjectId(shard_column(row, RelationGetDescr(table), AWAITED_CHILD)),
			.key_hash = DatumGetInt64(shard_column(row, RelationGetDescr(table), AWAITED_KEY_HASH)),
		};
		if (read_numbers(row, table, AWAITED_COLUMNS, record->columns, count) &&
			read_numbers(row, table, AWAITED_REFERENCED, referenced, count) &&
			memcmp(referenced, parent->referenced, count * sizeof(AttrNumber)) == 0)
			records = lappend(records, record);
	}
	systable_endscan(scan);
	table_close(table, AccessShareLock);
	return records;
}

static void
add_record(Parent *parent, Oid child, const AttrNumber *columns, int64 key_hash)
{
	int			count = parent->index->count;
	Relation	table;

	foreach_ptr(Record, record, records_of(parent))
	{
		if (record->is_settled && record->child == child && record->key_hash == key_hash &&
			memcmp(record->columns, columns, count * sizeof(AttrNumber)) == 0)
			return;
	}
	table = table_open(records_table(), RowExclusiveLock);
	CatalogTupleInsert(table, heap_form_tuple(RelationGetDescr(table), (Datum[]) {
		ObjectIdGetDatum(parent->root), Int64GetDatum(parent->first), Int64GetDatum(parent->hash), as_array(parent->referenced, count),
		ObjectIdGetDatum(child), as_array(columns, count), Int64GetDatum(key_hash)
	}, (bool[AWAITED_KEY_HASH]) {false}));
	table_close(table, NoLock);
}

/* If another transaction is removing it too, we leave it to that one. */
static void
remove_record(Record *record)
{
	Relation	table = table_open(records_table(), RowExclusiveLock);
	TM_FailureData failure;

	CommandCounterIncrement();
	(void) heap_delete(table, &record->place, GetCurrentCommandId(true), InvalidSnapshot, false, &failure, false);
	table_close(table, NoLock);
}

/*
 * Writers
 */

void
shard_raise_other_key(const UniqueIndex *unique, Datum *values, bool *nulls)
{
	char	   *key = BuildIndexValueDescription(index_open(unique->oid, AccessShareLock), values, nulls);

	ereport(ERROR,
			(errcode(ERRCODE_FOREIGN_KEY_VIOLATION),
			 errmsg("a row of \"%s\" and the rows that refer to it would have different shard keys", get_rel_name(unique->table)),
			 key != NULL ? errdetail("The value %s belongs to another shard key.", key) : 0,
			 errhint("In a sharded database, a row and the row that it refers to must have equal keys, also if they are loaded with session_replication_role.")));
}

/* True: we have waited for a transaction that gives the value another key, so the caller must look again. */
static bool
waits_for_other_key(Found found, Parent *parent)
{
	if (found.with_other_key == VALUE_TAKEN)
		shard_raise_other_key(parent->index, parent->values, (bool[INDEX_MAX_KEYS]) {false});
	if (found.with_other_key == VALUE_OPEN)
		XactLockTableWait(found.holder, parent->table, NULL, XLTW_None);
	return found.with_other_key == VALUE_OPEN;
}

/* No row on this shard may await the parent with another key.  If the parent has come, its records go. */
static void
check_children(Parent *parent, int64 key_hash, bool has_come)
{
	bool		has_waited;

	do
	{
		has_waited = false;
		foreach_ptr(Record, record, records_of(parent))
		{
			Found		found = {VALUE_FREE, .has_own_key = true};

			if (record->key_hash != key_hash)
			{
				LockRelationOid(record->child, AccessShareLock);
				found = find_children(record, parent, key_hash);
			}
			if ((has_waited = waits_for_other_key(found, parent)))
				break;
			if (record->is_settled && (has_come || !found.has_own_key))
				remove_record(record);
		}
	} while (has_waited);
}

/* True: the parent is on this shard after all, with that key. */
static bool
check_parent(Parent *parent, int64 key_hash)
{
	Found		found;

	do
		found = find_rows(parent->table, parent->index->columns, parent, key_hash, false);
	while (waits_for_other_key(found, parent));
	return found.has_own_key;
}

/* Finds the index that has exactly these columns of "named", and puts the child's columns into its order. */
static UniqueIndex *
referenced_index(Relation table, Oid named, const Reference *reference, AttrNumber *columns)
{
	foreach_ptr(UniqueIndex, index, shard_unique_indexes(table))
	{
		bool		fits = can_be_referenced(index) && index->count == reference->count;

		for (int i = 0; fits && i < index->count; i++)
		{
			int			at = position_of(get_attnum(named, NameStr(column_of(table, index->columns[i])->attname)),
										 reference->referenced, reference->count);

			fits = at >= 0;
			columns[i] = fits ? reference->columns[at] : InvalidAttrNumber;
		}
		if (fits)
			return index;
	}
	return NULL;
}

static void await_parent(Relation child, TupleTableSlot *row, const Reference *reference, bool goes_further);

/* A parent isn't probed if its value refers to a further row (indexes.c).  Then that row decides its key. */
static void
await_grandparents(Relation child, TupleTableSlot *row, Parent *parent, const AttrNumber *columns)
{
	foreach_node(ForeignKeyCacheInfo, key, copyObject(RelationGetFKeyList(parent->table)))
	{
		Reference	further = {key->confrelid, key->nkeys};
		bool		has_all = shard_rows_of(key->confrelid).kind == ROWS_SHARDED && !shard_is_far(key->conoid);

		for (int i = 0; has_all && i < key->nkeys; i++)
		{
			int			at = position_of(key->conkey[i], parent->index->columns, parent->index->count);

			has_all = at >= 0;
			further.columns[i] = has_all ? columns[at] : InvalidAttrNumber;
			further.referenced[i] = key->confkey[i];
		}
		if (has_all)
			await_parent(child, row, &further, false);
	}
}

/* Each partition of the parent's table has its own index, and any of them may get the row. */
static void
await_parent(Relation child, TupleTableSlot *row, const Reference *reference, bool goes_further)
{
	int64		key_hash = shard_hash_of_row(child, row);
	bool		is_done = false;

	foreach_oid(each, get_rel_relkind(reference->parent) == RELKIND_PARTITIONED_TABLE ?
				find_all_inheritors(reference->parent, AccessShareLock, NULL) : list_make1_oid(reference->parent))
	{
		Relation	table = table_open(each, AccessShareLock);
		AttrNumber	columns[INDEX_MAX_KEYS];
		UniqueIndex *index = is_done ? NULL : referenced_index(table, reference->parent, reference, columns);
		IndexReader *reader = index != NULL ? shard_index_reader(index) : NULL;

		for (int i = 0; reader != NULL && i < index->count; i++)
			is_done |= !read_as(row, columns[i], index->types[i], &reader->values[i]);
		if (reader != NULL && !is_done)
		{
			Parent		parent = describe_parent(table, index, reader->values);

			/* The transaction may have changed or deleted the row since it wrote it. */
			is_done = (!table_tuple_satisfies_snapshot(child, row, SnapshotSelf) &&
					   !find_rows(child, columns, &parent, key_hash, false).has_own_key) ||
				(!goes_further && check_parent(&parent, key_hash));
			if (!is_done)
			{
				/* A rival writes before it looks, too.  So one of us sees the other. */
				add_record(&parent, RelationGetRelid(child), columns, key_hash);
				check_children(&parent, key_hash, check_parent(&parent, key_hash));
				shard_collect_awaited(reader);
				if (goes_further)
					await_grandparents(child, row, &parent, columns);
			}
		}
		table_close(table, NoLock);
	}
}

/* In a trigger of "child": this shard lacks the row that "row" refers to. */
void
shard_await_parent(Relation child, TupleTableSlot *row, const Reference *reference)
{
	if (OidIsValid(records_table()))
		await_parent(child, row, reference, true);
}

/* Of the parent that this row of a child refers to.  False: it can't have one. */
static bool
read_parent(TupleTableSlot *row, const AttrNumber *columns, const UniqueIndex *index, Datum *values)
{
	for (int i = 0; i < index->count; i++)
	{
		if (!read_as(row, columns[i], index->types[i], &values[i]))
			return false;
	}
	return true;
}

/*
 * This transaction has taken "deleted" out of "table".  Those values are in the order of the
 * foreign key, and "slot" fits them.  Each one that "child" still refers to is reserved.
 * If that table has no index for them, it is read once for all.
 */
void
shard_await_deleted_parents(Relation table, Relation child, const Reference *reference, Tuplestorestate *deleted, TupleTableSlot *slot)
{
	AttrNumber	columns[INDEX_MAX_KEYS];
	Datum		values[INDEX_MAX_KEYS];
	UniqueIndex *index = OidIsValid(records_table()) ? referenced_index(table, reference->parent, reference, columns) : NULL;
	MemoryContext memory;
	MemoryContext old;
	Snapshot	snapshot;
	SysScanDesc scan;
	HTAB	   *unsought;

	if (index == NULL)
		return;
	unsought = hash_create("quorate deleted parents", 64,
						   &(HASHCTL) {.keysize = sizeof(int64),.entrysize = sizeof(int64),.hcxt = CurrentMemoryContext},
						   HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
	snapshot = RegisterSnapshot(GetLatestSnapshot());
	memory = AllocSetContextCreate(CurrentMemoryContext, "quorate deleted parent", ALLOCSET_DEFAULT_SIZES);
	tuplestore_rescan(deleted);
	while (tuplestore_gettupleslot(deleted, true, false, slot))
	{
		Parent		parent;
		bool		is_found = false;

		CHECK_FOR_INTERRUPTS();
		old = MemoryContextSwitchTo(memory);
		slot_getallattrs(slot);
		for (int i = 0; i < index->count; i++)
			values[i] = slot->tts_values[position_of(get_attnum(reference->parent, NameStr(column_of(table, index->columns[i])->attname)),
													 reference->referenced, reference->count)];
		parent = describe_parent(table, index, values);
		scan = begin_rows(child, columns, &parent, snapshot);
		if (scan->irel == NULL)
			(void) hash_search(unsought, &parent.hash, HASH_ENTER, NULL);
		while (scan->irel != NULL && !is_found && systable_getnext(scan) != NULL)
			is_found = has_value(scan->slot, columns, &parent);
		if (is_found)
			await_parent(child, scan->slot, reference, true);
		systable_endscan(scan);
		MemoryContextSwitchTo(old);
		MemoryContextReset(memory);
	}

	/* A row whose value only has the same hash finds its parent, and reserves nothing. */
	scan = systable_beginscan(child, InvalidOid, false, snapshot, 0, NULL);
	while (hash_get_num_entries(unsought) > 0 && systable_getnext(scan) != NULL)
	{
		CHECK_FOR_INTERRUPTS();
		old = MemoryContextSwitchTo(memory);
		if (read_parent(scan->slot, columns, index, values) &&
			hash_search(unsought, &(int64) {describe_parent(table, index, values).hash}, HASH_FIND, NULL) != NULL)
			await_parent(child, scan->slot, reference, true);
		MemoryContextSwitchTo(old);
		MemoryContextReset(memory);
	}
	systable_endscan(scan);
	UnregisterSnapshot(snapshot);
	MemoryContextDelete(memory);
	hash_destroy(unsought);
}

/* A quick test.  The answer holds for the rows and probes that were written before it. */
bool
shard_may_be_awaited(Relation table)
{
	bool		is_referenced = false;
	Relation	records;
	bool		has_records;

	for (int i = 0; table->trigdesc != NULL && i < table->trigdesc->numtriggers; i++)
		is_referenced |= RI_FKey_trigger_type(table->trigdesc->triggers[i].tgfoid) == RI_TRIGGER_PK;
	if (!is_referenced || !OidIsValid(records_table()))
		return false;
	records = table_open(records_table(), AccessShareLock);
	has_records = RelationGetNumberOfBlocks(records) > 0;
	table_close(records, AccessShareLock);
	return has_records;
}

/* This row has been written, and rows on this shard may have awaited it. */
void
shard_check_awaiting_rows(Relation table, TupleTableSlot *row)
{
	foreach_ptr(UniqueIndex, index, shard_unique_indexes(table))
	{
		Datum		values[INDEX_MAX_KEYS];
		bool		is_skipped = !can_be_referenced(index);
		Parent		parent;

		for (int i = 0; !is_skipped && i < index->count; i++)
			values[i] = slot_getattr(row, index->columns[i], &is_skipped);
		if (is_skipped)
			continue;
		parent = describe_parent(table, index, values);
		if (records_of(&parent) != NIL)
			check_children(&parent, shard_hash_of_row(table, row), true);
	}
}

/*
 * Searches
 */

/* Whether rows on this shard await a parent with this value.  With VALUE_OPEN, "holder" may be invalid. */
Presence
shard_find_awaiting_rows(Relation table, const UniqueIndex *index, Datum *values, bool *nulls, TransactionId *holder)
{
	Presence	presence = VALUE_FREE;
	Parent		parent;

	if (!can_be_referenced(index) || memchr(nulls, true, index->count) != NULL)
		return VALUE_FREE;
	parent = describe_parent(table, index, values);
	foreach_ptr(Record, record, records_of(&parent))
	{
		Found		found = find_children(record, &parent, ANY_KEY_HERE);

		if (found.with_other_key == VALUE_TAKEN)
			return VALUE_TAKEN;
		if (found.with_other_key == VALUE_OPEN)
		{
			presence = VALUE_OPEN;
			*holder = found.holder;
		}
	}
	return presence;
}

/* Widens the bounds of a new mark (marks.c) by the awaited values on one side of a drawn one. */
void
shard_add_awaited_bounds(Relation table, StrategyNumber side, int64 drawn, int64 *min, int64 *max)
{
	Relation	records = table_open(records_table(), AccessShareLock);
	Relation	index = index_open(records_index(), AccessShareLock);

	for (int end = 0; end < 2; end++)
	{
		ScanKeyData keys[2];
		SysScanDesc scan;
		HeapTuple	row;

		ScanKeyInit(&keys[0], AWAITED_PARENT, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(root_of(table)));
		ScanKeyInit(&keys[1], AWAITED_FIRST, side, side == BTGreaterStrategyNumber ? F_INT8GT : F_INT8LE, Int64GetDatum(drawn));
		scan = systable_beginscan_ordered(records, index, SnapshotAny, lengthof(keys), keys);
		if ((row = systable_getnext_ordered(scan, end == 0 ? ForwardScanDirection : BackwardScanDirection)) != NULL)
		{
			int64		value = DatumGetInt64(shard_column(row, RelationGetDescr(records), AWAITED_FIRST));

			*min = Min(*min, value);
			*max = Max(*max, value);
		}
		systable_endscan_ordered(scan);
	}
	index_close(index, AccessShareLock);
	table_close(records, AccessShareLock);
}
