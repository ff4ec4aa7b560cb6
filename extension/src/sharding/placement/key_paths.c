/*-------------------------------------------------------------------------
 *
 * key_paths.c
 *	  Find the key of a row that follows its parents.
 *
 * Keys are compared by their hashes, because those alone decide where rows are.
 * Parents are read past rights and policies, as a foreign key does it.
 *
 * Runs in all backends of a shard.  Locks: AccessShareLock on the parents.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/tableam.h"
#include "access/xact.h"
#include "catalog/pg_am.h"
#include "catalog/pg_index.h"
#include "catalog/pg_type.h"
#include "miscadmin.h"
#include "nodes/miscnodes.h"
#include "storage/bufmgr.h"
#include "storage/lmgr.h"
#include "storage/proc.h"
#include "utils/acl.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/gateway/gateway.h"
#include "sharding/placement/placement.h"
#include "sharding/state/state.h"
#include "sharding/transaction/transaction.h"

/* A gateway may ask outside of its transaction, where nobody would find a deadlock. */
#define LOOKUP_LOCK_TIMEOUT_MS	30000

PG_FUNCTION_INFO_V1(quorate_sql_find_parents);
PG_FUNCTION_INFO_V1(quorate_sql_find_parent);

static bool has_led_elsewhere(const KeyPath *path, int step, Datum value, Oid type, int64 hash);

/* "key", or "column parent referenced" for each step and then "key".  See quorate.key_path(). */
void
shard_read_key_path(KeyPath *path, const char *text)
{
	char	   *rest;

	path->steps = 0;
	path->columns[0] = strtol(text, &rest, 10);
	while (*rest != '\0')
	{
		if (path->steps == MAX_KEY_STEPS)
			elog(ERROR, "\"%s\" leads to no key", text);
		path->parents[path->steps] = strtoul(rest, &rest, 10);
		path->referenced[path->steps] = strtol(rest, &rest, 10);
		path->columns[++path->steps] = strtol(rest, &rest, 10);
	}
}

/* Fails if the table has no such column. */
Form_pg_attribute
shard_attribute_of(Relation table, AttrNumber number)
{
	if (number < 1 || number > RelationGetNumberOfAttributes(table))
		elog(ERROR, "\"%s\" has no column %d", RelationGetRelationName(table), number);
	return TupleDescAttr(RelationGetDescr(table), number - 1);
}

/* Gives the unique index of that column, and its condition.  A column that follows may have another size of integer. */
Oid
shard_unique_index_for(Relation table, AttrNumber column, Datum value, Oid type, ScanKey condition)
{
	type = getBaseType(type) == VARCHAROID ? TEXTOID : getBaseType(type);
	foreach_oid(id, RelationGetIndexList(table))
	{
		Relation	index = index_open(id, AccessShareLock);
		Oid			operator = InvalidOid;

		if (index->rd_rel->relam == BTREE_AM_OID && index->rd_index->indisunique && index->rd_index->indisvalid &&
			index->rd_index->indnkeyatts == 1 && index->rd_index->indkey.values[0] == column &&
			heap_attisnull(index->rd_indextuple, Anum_pg_index_indpred, NULL))
			operator = get_opfamily_member(index->rd_opfamily[0], index->rd_opcintype[0], type, BTEqualStrategyNumber);
		if (OidIsValid(operator))
			ScanKeyEntryInitialize(condition, 0, column, BTEqualStrategyNumber, type, index->rd_indcollation[0],
								   get_opcode(operator), value);
		index_close(index, NoLock);
		if (OidIsValid(operator))
			return id;
	}
	ereport(ERROR,
			(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
			 errmsg("a table follows \"%s\" by its column \"%s\", which has no unique index",
					RelationGetRelationName(table), NameStr(shard_attribute_of(table, column)->attname)),
			 errhint("Add the foreign key of that table again.")));
}

static bool
is_replaced_by_us(SysScanDesc scan, HeapTuple row)
{
	Buffer		buffer = ((BufferHeapTupleTableSlot *) scan->slot)->buffer;
	bool		result;

	LockBuffer(buffer, BUFFER_LOCK_SHARE);
	result = (row->t_data->t_infomask & HEAP_XMAX_INVALID) == 0 && !HEAP_XMAX_IS_LOCKED_ONLY(row->t_data->t_infomask) &&
		TransactionIdIsCurrentTransactionId(HeapTupleHeaderGetUpdateXid(row->t_data));
	LockBuffer(buffer, BUFFER_LOCK_UNLOCK);
	return result;
}

/* Copies of the rows with that value.  "former": the versions that this transaction has deleted or updated, instead. */
List *
shard_rows_with(Relation table, AttrNumber column, Datum value, Oid type, bool former)
{
	ScanKeyData condition;
	Relation	index = index_open(shard_unique_index_for(table, column, value, type, &condition), NoLock);
	Snapshot	snapshot = former ? SnapshotAny : RegisterSnapshot(GetLatestSnapshot());
	SysScanDesc scan;
	List	   *rows = NIL;
	HeapTuple	row;

	shard_await_rows_by(snapshot, index);
	scan = systable_beginscan(table, RelationGetRelid(index), true, snapshot, 1, &condition);
	while ((row = systable_getnext(scan)) != NULL)
	{
		if (!former || is_replaced_by_us(scan, row))
			rows = lappend(rows, heap_copytuple(row));
	}
	systable_endscan(scan);
	index_close(index, NoLock);
	if (!former)
		UnregisterSnapshot(snapshot);
	return rows;
}

/* "value": of the column with which that step begins. */
static int64
hash_from(const KeyPath *path, int step, Datum value, Oid type)
{
	for (; step < path->steps; step++)
	{
		Relation	parent = table_open(path->parents[step], AccessShareLock);
		List	   *rows = shard_rows_with(parent, path->referenced[step], value, type, false);
		bool		is_null = rows == NIL;

		type = shard_attribute_of(parent, path->columns[step + 1])->atttypid;
		if (rows != NIL)
			value = heap_getattr((HeapTuple) linitial(rows), path->columns[step + 1], RelationGetDescr(parent), &is_null);
		table_close(parent, NoLock);
		if (is_null)
			return rows == NIL ? NO_PARENT : NULL_KEY_HASH;
	}
	return shard_hash_of_key(value, type);
}

/* The hash of the key of a row that has this value in the path's first column, or NO_PARENT */
int64
shard_hash_by_path(const KeyPath *path, Datum value, Oid type)
{
	return hash_from(path, 0, value, type);
}

/* The same for a row of a sharded table, by the present map */
int64
shard_hash_of_row(Relation table, TupleTableSlot *row)
{
	KeyPath		path = {0};
	Rows		rows = shard_rows_of(RelationGetRelid(table));
	bool		is_null;
	Datum		value;

	for (; rows.follows != InvalidAttrNumber && path.steps < MAX_KEY_STEPS; rows = shard_rows_of(rows.parent))
	{
		path.columns[path.steps] = rows.follows;
		path.parents[path.steps] = rows.parent;
		path.referenced[path.steps++] = rows.referenced;
	}
	path.columns[path.steps] = rows.key;
	value = slot_getattr(row, shard_attribute_of(table, path.columns[0])->attnum, &is_null);
	return is_null ? NULL_KEY_HASH : hash_from(&path, 0, value, shard_attribute_of(table, path.columns[0])->atttypid);
}

/* Does any of these rows lead to a key with another hash?  They are of the table in which that step begins. */
bool
shard_any_has_other_key(const KeyPath *path, int step, Relation table, List *rows, int64 hash)
{
	foreach_ptr(HeapTupleData, row, rows)
	{
		Oid			type = shard_attribute_of(table, path->columns[step])->atttypid;
		bool		is_null;
		Datum		value = heap_getattr(row, path->columns[step], RelationGetDescr(table), &is_null);

		if (is_null ? hash != NULL_KEY_HASH : has_led_elsewhere(path, step, value, type, hash))
			return true;
	}
	return false;
}

/* Whether the value leads to another key, or has done so at some time in this transaction */
static bool
has_led_elsewhere(const KeyPath *path, int step, Datum value, Oid type, int64 hash)
{
	Relation	parent;
	List	   *rows;
	bool		result;

	if (step == path->steps)
		return shard_hash_of_key(value, type) != hash;
	parent = table_open(path->parents[step], AccessShareLock);
	rows = list_concat(shard_rows_with(parent, path->referenced[step], value, type, false),
					   shard_rows_with(parent, path->referenced[step], value, type, true));
	result = shard_any_has_other_key(path, step + 1, parent, rows, hash);
	table_close(parent, NoLock);
	return result;
}

bool
shard_has_led_elsewhere(const KeyPath *path, Datum value, Oid type, int64 hash)
{
	return has_led_elsewhere(path, 0, value, type, hash);
}

static Relation
open_briefly(Oid relation)
{
	with_override(LockTimeout, LockTimeout == 0 ? LOOKUP_LOCK_TIMEOUT_MS : LockTimeout, LockRelationOid(relation, AccessShareLock));
	return table_open(relation, NoLock);
}

static void
require_insert(Oid child, AttrNumber column)
{
	if (pg_class_aclcheck(child, GetUserId(), ACL_INSERT) != ACLCHECK_OK &&
		pg_attribute_aclcheck(child, column, GetUserId(), ACL_INSERT) != ACLCHECK_OK)
		aclcheck_error(ACLCHECK_NO_PRIV, OBJECT_TABLE, get_rel_name(child));
}

/* The foreign key would tell the same to whoever may write its column. */
bool
shard_may_find_parents(Oid child)
{
	return pg_class_aclcheck(child, GetUserId(), ACL_INSERT | ACL_UPDATE) == ACLCHECK_OK ||
		pg_attribute_aclcheck(child, shard_rows_of(child).follows, GetUserId(), ACL_INSERT | ACL_UPDATE) == ACLCHECK_OK;
}

/* (table, value): if this shard has that parent, its first hash and the value.  See executor/new_rows.c. */
Datum
quorate_sql_find_parent(PG_FUNCTION_ARGS)
{
	Rows		rows = shard_rows_of(PG_GETARG_OID(0));
	Oid			type = get_fn_expr_argtype(fcinfo->flinfo, 1);
	Relation	parent;
	bool		is_here;

	if (rows.follows == InvalidAttrNumber || type != get_atttype(PG_GETARG_OID(0), rows.follows))
		PG_RETURN_NULL();
	require_insert(PG_GETARG_OID(0), rows.follows);
	/* The statement may have inserted it. */
	CommandCounterIncrement();
	parent = table_open(rows.parent, AccessShareLock);
	is_here = shard_rows_with(parent, rows.referenced, PG_GETARG_DATUM(1), type, false) != NIL;
	table_close(parent, NoLock);
	if (!is_here)
		PG_RETURN_NULL();
	PG_RETURN_TEXT_P(cstring_to_text(psprintf(INT64_FORMAT " %s", this_shard.low, shard_output_text(PG_GETARG_DATUM(1), type))));
}

/*
 * (table, values): for each value "1" if this shard has the row that it would
 * follow, else "0".  For whoever may insert or update it.
 * The answer only chooses a shard, and the insert compares the maps.
 */
Datum
quorate_sql_find_parents(PG_FUNCTION_ARGS)
{
	Oid			child = PG_GETARG_OID(0);
	Rows		rows = shard_rows_of(child);
	ArrayIterator values = array_create_iterator(PG_GETARG_ARRAYTYPE_P(1), 0, NULL);
	MemoryContext memory = AllocSetContextCreate(CurrentMemoryContext, "quorate parents", ALLOCSET_DEFAULT_SIZES);
	StringInfoData answer;
	Relation	parent;
	Oid			type;
	Oid			input;
	Oid			parameter;
	FmgrInfo	reader;
	Datum		value;
	bool		is_null;

	if (rows.follows == InvalidAttrNumber)
		PG_RETURN_NULL();
	if (!shard_may_find_parents(child))
		require_insert(child, rows.follows);
	parent = open_briefly(rows.parent);
	type = getBaseType(shard_attribute_of(parent, rows.referenced)->atttypid);
	getTypeInputInfo(type, &input, &parameter);
	fmgr_info(input, &reader);
	initStringInfo(&answer);
	while (array_iterate(values, &value, &is_null))
	{
		MemoryContext old = MemoryContextSwitchTo(memory);
		ErrorSaveContext errors = {T_ErrorSaveContext};
		bool		is_here = !is_null &&
			InputFunctionCallSafe(&reader, TextDatumGetCString(value), parameter, -1, (Node *) &errors, &value) &&
			shard_rows_with(parent, rows.referenced, value, type, false) != NIL;

		MemoryContextSwitchTo(old);
		MemoryContextReset(memory);
		appendStringInfoChar(&answer, is_here ? '1' : '0');
		CHECK_FOR_INTERRUPTS();
	}
	table_close(parent, NoLock);
	PG_RETURN_TEXT_P(cstring_to_text(answer.data));
}

bool
shard_has_left(Relation table, TupleTableSlot *row)
{
	return TTS_IS_BUFFERTUPLE(row) && HeapTupleHeaderIndicatesMovedPartitions(((BufferHeapTupleTableSlot *) row)->base.tuple->t_data) &&
		!table_tuple_satisfies_snapshot(table, row, SnapshotSelf);
}
