/*-------------------------------------------------------------------------
 *
 * objects.c
 *	  Questions about PostgreSQL's own catalogs, and about the rows of a table.
 *
 * The answers aren't cached, and don't depend on the transaction's snapshot.
 *
 * Runs in backends.  Locks: AccessShareLock on what is read;
 * AccessExclusiveLock on a table whose rows are all counted.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/table.h"
#include "access/tableam.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_am.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_db_role_setting.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_index.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_policy.h"
#include "catalog/pg_rewrite.h"
#include "catalog/pg_trigger.h"
#include "miscadmin.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"

PG_FUNCTION_INFO_V1(quorate_sql_is_new);

/* Returns copies of the rows of a catalog that have this OID in the column.  "index" begins with it, or is InvalidOid. */
List *
shard_catalog_rows(Oid catalog, Oid index, AttrNumber column, Oid value)
{
	Relation	table = table_open(catalog, AccessShareLock);
	List	   *rows = NIL;
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;

	ScanKeyInit(&key, column, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(value));
	scan = systable_beginscan(table, index, OidIsValid(index), NULL, 1, &key);
	while ((row = systable_getnext(scan)) != NULL)
		rows = lappend(rows, heap_copytuple(row));
	systable_endscan(scan);
	table_close(table, AccessShareLock);
	return rows;
}

/* Returns the ObjectAddress of each object that depends on this one. */
List *
shard_dependents_of(Oid catalog, Oid object)
{
	Relation	table = table_open(DependRelationId, AccessShareLock);
	List	   *dependents = NIL;
	ScanKeyData keys[2];
	SysScanDesc scan;
	HeapTuple	row;

	ScanKeyInit(&keys[0], Anum_pg_depend_refclassid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(catalog));
	ScanKeyInit(&keys[1], Anum_pg_depend_refobjid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(object));
	scan = systable_beginscan(table, DependReferenceIndexId, true, NULL, 2, keys);
	while ((row = systable_getnext(scan)) != NULL)
	{
		Form_pg_depend form = (Form_pg_depend) GETSTRUCT(row);

		append_copy(CurrentMemoryContext, dependents, (ObjectAddress) {form->classid, form->objid, 0});
	}
	systable_endscan(scan);
	table_close(table, AccessShareLock);
	return dependents;
}

/* A short column of an object's row, or 0.  The row may be newer than this command. */
static Datum
newest_value(Oid catalog, Oid index, Oid object, AttrNumber number)
{
	Relation	table = table_open(catalog, AccessShareLock);
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;
	Datum		value;

	ScanKeyInit(&key, 1, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(object));
	scan = systable_beginscan(table, index, true, SnapshotSelf, 1, &key);
	row = systable_getnext(scan);
	value = row == NULL ? (Datum) 0 : shard_column(row, RelationGetDescr(table), number);
	systable_endscan(scan);
	table_close(table, AccessShareLock);
	return value;
}

/* The relation that an object is, or is a part of.  Else InvalidOid. */
Oid
shard_relation_of(Oid catalog, Oid object)
{
	switch (catalog)
	{
		case RelationRelationId:
			return object;
		case ConstraintRelationId:
			return DatumGetObjectId(newest_value(catalog, ConstraintOidIndexId, object, Anum_pg_constraint_conrelid));
		case PolicyRelationId:
			return DatumGetObjectId(newest_value(catalog, PolicyOidIndexId, object, Anum_pg_policy_polrelid));
		case RewriteRelationId:
			return DatumGetObjectId(newest_value(catalog, RewriteOidIndexId, object, Anum_pg_rewrite_ev_class));
		case TriggerRelationId:
			return DatumGetObjectId(newest_value(catalog, TriggerOidIndexId, object, Anum_pg_trigger_tgrelid));
		default:
			return InvalidOid;
	}
}

/* The table of an index, also of one that is just being created.  Else the relation itself. */
Oid
shard_table_of(Oid relation)
{
	Oid			table = DatumGetObjectId(newest_value(IndexRelationId, IndexRelidIndexId, relation, Anum_pg_index_indrelid));

	return OidIsValid(table) ? table : relation;
}

/* Also for a relation that is just being created. */
Oid
shard_schema_of(Oid relation)
{
	return DatumGetObjectId(newest_value(RelationRelationId, ClassOidIndexId, relation, Anum_pg_class_relnamespace));
}

/* Has init_shard() marked this database?  It may be any of the cluster. */
bool
shard_is_marked(Oid database)
{
	Relation	table = table_open(DbRoleSettingRelationId, AccessShareLock);
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;
	bool		found = false;

	ScanKeyInit(&key, Anum_pg_db_role_setting_setdatabase, BTEqualStrategyNumber, F_OIDEQ,
				ObjectIdGetDatum(database));
	scan = systable_beginscan(table, DbRoleSettingDatidRolidIndexId, true, NULL, 1, &key);
	while ((row = systable_getnext(scan)) != NULL)
	{
		Datum		settings = shard_column(row, RelationGetDescr(table), Anum_pg_db_role_setting_setconfig);
		List	   *names;
		List	   *values;

		TransformGUCArray(DatumGetArrayTypeP(settings), &names, &values);
		foreach_ptr(char, name, names)
			found |= strcmp(name, "quorate.sharded") == 0;
	}
	systable_endscan(scan);
	table_close(table, AccessShareLock);
	return found;
}

/* Begins to read the newest committed rows of a table, and those of this transaction.  The caller has locked the table. */
RowScan
shard_begin_rows(Relation table)
{
	RowScan		scan = {table_slot_create(table, NULL), .outer = CurrentMemoryContext};

	scan.snapshot = RegisterSnapshot(GetLatestSnapshot());
	scan.scan = table_beginscan_strat(table, scan.snapshot, 0, NULL, true, false);
	scan.memory = AllocSetContextCreate(scan.outer, "quorate scanned row", ALLOCSET_DEFAULT_SIZES);
	return scan;
}

/* Puts the next row into the scan's slot.  Until the next call, the current memory context is one for that row alone. */
bool
shard_next_row(RowScan *scan)
{
	bool		found;

	CHECK_FOR_INTERRUPTS();
	MemoryContextSwitchTo(scan->outer);
	MemoryContextReset(scan->memory);
	found = table_scan_getnextslot(scan->scan, ForwardScanDirection, scan->row);
	MemoryContextSwitchTo(scan->memory);
	return found;
}

void
shard_end_rows(RowScan *scan)
{
	MemoryContextSwitchTo(scan->outer);
	MemoryContextDelete(scan->memory);
	ExecDropSingleTupleTableSlot(scan->row);
	table_endscan(scan->scan);
	UnregisterSnapshot(scan->snapshot);
}

/* Counts the rows of a table without its partitions, up to the limit. */
int64
shard_count_own_rows(Oid relation, int64 limit)
{
	Relation	table = table_open(relation, AccessShareLock);
	int64		found = 0;

	if (RELKIND_HAS_TABLE_AM(table->rd_rel->relkind))
	{
		RowScan		scan = shard_begin_rows(table);

		while (found < limit && shard_next_row(&scan))
			found++;
		shard_end_rows(&scan);
	}
	table_close(table, NoLock);
	return found;
}

/* With its partitions, whatever the transaction's snapshot and policies show. */
bool
shard_is_empty(Oid relation)
{
	List	   *family = find_all_inheritors(relation, AccessShareLock, NULL);

	foreach_oid(member, family)
	{
		if (shard_count_own_rows(member, 1) > 0)
			return false;
	}
	return true;
}

/* Counts the same rows.  Their number can't change afterwards, because this locks the tables. */
int64
shard_count_rows(Oid relation)
{
	int64		count = 0;

	foreach_oid(member, find_all_inheritors(relation, AccessExclusiveLock, NULL))
		count += shard_count_own_rows(member, PG_INT64_MAX);
	return count;
}

Datum
quorate_sql_is_new(PG_FUNCTION_ARGS)
{
	Relation	table = table_open(PG_GETARG_OID(0), AccessShareLock);
	bool		is_new = table->rd_createSubid != InvalidSubTransactionId;

	table_close(table, NoLock);
	PG_RETURN_BOOL(is_new);
}

/* Returns NULL if no index finds all rows with one value of the column. */
Relation
shard_index_for(Relation table, AttrNumber column, Oid equality)
{
	foreach_oid(each, RelationGetIndexList(table))
	{
		Relation	index = index_open(each, AccessShareLock);
		Form_pg_index form = index->rd_index;

		if (index->rd_rel->relam == BTREE_AM_OID && form->indisvalid && form->indkey.values[0] == column &&
			index->rd_indcollation[0] == TupleDescAttr(RelationGetDescr(table), column - 1)->attcollation &&
			RelationGetIndexPredicate(index) == NIL && op_in_opfamily(equality, index->rd_opfamily[0]) &&
			(!form->indcheckxmin || TransactionIdPrecedes(HeapTupleHeaderGetXmin(index->rd_indextuple->t_data), TransactionXmin)))
			return index;
		index_close(index, AccessShareLock);
	}
	return NULL;
}
