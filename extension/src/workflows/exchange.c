/*-------------------------------------------------------------------------
 *
 * exchange.c
 *	  Exchange the rows of two tables, by exchanging their files.
 *
 * Both keep their ids, and so their views, constraints, triggers and grants.
 * All that describes the files goes with them: the TOAST table, whose id is in
 * the rows; the files of each index; sizes, frozen IDs and statistics; and the
 * values of columns that are missing in older rows.
 *
 * Only catalogs change.  So it takes no time, and PostgreSQL takes care of
 * aborts, PREPARE, crashes, followers and logical decoding.
 *
 * Runs in a superuser's backend.  Locks: AccessExclusiveLock on both tables,
 * their indexes and their TOAST tables.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/heaptoast.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/toast_internals.h"
#include "access/xact.h"
#include "catalog/catalog.h"
#include "catalog/dependency.h"
#include "catalog/indexing.h"
#include "catalog/pg_statistic.h"
#include "commands/tablecmds.h"
#include "storage/lmgr.h"
#include "utils/builtins.h"
#include "utils/datum.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"

#include "workflows/exchange.h"
#include "utils/rel.h"
#include "utils/syscache.h"

PG_FUNCTION_INFO_V1(quorate_sql_exchange);

static void
refuse(Relation one, Relation other, const char *why)
{
	ereport(ERROR,
			(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
			 errmsg("cannot exchange the rows of \"%s\" and \"%s\"",
					RelationGetRelationName(one), RelationGetRelationName(other)),
			 errdetail_internal("%s", why)));
}

static bool
is_plain(Relation table)
{
	return table->rd_rel->relkind == RELKIND_RELATION && RelationIsPermanent(table) && !IsSystemRelation(table);
}

/* Rows may still have values in dropped columns, and a reader must step over them. */
static bool
are_columns_alike(TupleDesc one, TupleDesc other)
{
	if (one->natts != other->natts)
		return false;
	for (int i = 0; i < one->natts; i++)
	{
		Form_pg_attribute a = TupleDescAttr(one, i);
		Form_pg_attribute b = TupleDescAttr(other, i);

		if (a->attisdropped != b->attisdropped || a->attlen != b->attlen || a->attalign != b->attalign ||
			a->atttypid != b->atttypid ||
			(!a->attisdropped &&
			 (a->atttypmod != b->atttypmod || a->attcollation != b->attcollation || a->attgenerated != b->attgenerated)))
			return false;
	}
	return true;
}

void
quorate_check_exchangeable(Relation one, Relation other)
{
	if (one == other || !is_plain(one) || !is_plain(other) || one->rd_rel->relam != other->rd_rel->relam)
		refuse(one, other, "They must be two ordinary, logged tables with one access method.");
	if (!are_columns_alike(RelationGetDescr(one), RelationGetDescr(other)))
		refuse(one, other, "Their columns differ.");
	CheckTableNotInUse(one, "exchange");
	CheckTableNotInUse(other, "exchange");
}

/* Both are of a variable length, or 0. */
static bool
are_equal(Datum one, Datum other)
{
	return one == (Datum) 0 || other == (Datum) 0 ? one == other : datum_image_eq(one, other, false, -1);
}

static Node *
stored_expression(Relation index, AttrNumber number)
{
	bool		isnull;
	Datum		stored = SysCacheGetAttr(INDEXRELID, index->rd_indextuple, number, &isnull);

	return isnull ? NULL : stringToNode(TextDatumGetCString(stored));
}

static bool
are_indexes_alike(Relation one, Relation other)
{
	static const AttrNumber vectors[] = {
		Anum_pg_index_indkey, Anum_pg_index_indcollation, Anum_pg_index_indclass, Anum_pg_index_indoption
	};

	if (!one->rd_index->indisvalid || !other->rd_index->indisvalid || one->rd_rel->relam != other->rd_rel->relam)
		return false;
	for (int i = 0; i < lengthof(vectors); i++)
	{
		if (!are_equal(SysCacheGetAttrNotNull(INDEXRELID, one->rd_indextuple, vectors[i]),
					   SysCacheGetAttrNotNull(INDEXRELID, other->rd_indextuple, vectors[i])))
			return false;
	}
	for (int number = 1; number <= one->rd_index->indnkeyatts; number++)
	{
		if (!are_equal(get_attoptions(RelationGetRelid(one), number), get_attoptions(RelationGetRelid(other), number)))
			return false;
	}
	/* As they are stored: simplifying them would run the owner's functions. */
	for (AttrNumber number = Anum_pg_index_indexprs; number <= Anum_pg_index_indpred; number++)
	{
		if (!equal(stored_expression(one, number), stored_expression(other, number)))
			return false;
	}
	return true;
}

/* The other table's indexes, in the order of these. */
static List *
partners_of(List *indexes, Relation one, Relation other)
{
	List	   *left = RelationGetIndexList(other);
	List	   *partners = NIL;

	foreach_oid(id, indexes)
	{
		Relation	index = index_open(id, AccessExclusiveLock);
		Oid			partner = InvalidOid;

		foreach_oid(candidate, left)
		{
			Relation	second = index_open(candidate, AccessExclusiveLock);

			if (!OidIsValid(partner) && are_indexes_alike(index, second))
				partner = candidate;
			index_close(second, NoLock);
		}
		if (!OidIsValid(partner))
			refuse(one, other, psprintf("Only one of them has an index like \"%s\".", RelationGetRelationName(index)));
		index_close(index, NoLock);
		left = list_delete_oid(left, partner);
		partners = lappend_oid(partners, partner);
	}
	if (left != NIL)
		refuse(one, other, psprintf("Only one of them has an index like \"%s\".", get_rel_name(linitial_oid(left))));
	return partners;
}

/* Exchanges these columns between two rows of a catalog. */
static void
exchange_columns(Oid catalog_id, HeapTuple one, HeapTuple other, const AttrNumber *numbers, int count)
{
	Relation	catalog = table_open(catalog_id, RowExclusiveLock);
	TupleDesc	columns = RelationGetDescr(catalog);
	HeapTuple	rows[2] = {one, other};
	Datum	   *values = palloc0_array(Datum, columns->natts);
	bool	   *nulls = palloc0_array(bool, columns->natts);
	bool	   *replaced = palloc0_array(bool, columns->natts);

	if (one == NULL || other == NULL)
		elog(ERROR, "cache lookup failed in \"%s\"", RelationGetRelationName(catalog));
	for (int i = 0; i < count; i++)
		replaced[numbers[i] - 1] = true;
	for (int side = 0; side < 2; side++)
	{
		heap_deform_tuple(rows[1 - side], columns, values, nulls);
		CatalogTupleUpdate(catalog, &rows[side]->t_self, heap_modify_tuple(rows[side], columns, values, nulls, replaced));
	}
	table_close(catalog, RowExclusiveLock);
}

static List *
take_statistics(Relation catalog, Oid relation)
{
	List	   *rows = NIL;
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;

	ScanKeyInit(&key, Anum_pg_statistic_starelid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(relation));
	scan = systable_beginscan(catalog, StatisticRelidAttnumInhIndexId, true, NULL, 1, &key);
	while ((row = systable_getnext(scan)) != NULL)
	{
		/* Those of a parent with its children describe more than these files. */
		if (((Form_pg_statistic) GETSTRUCT(row))->stainherit)
			continue;
		rows = lappend(rows, toast_flatten_tuple(row, RelationGetDescr(catalog)));
		CatalogTupleDelete(catalog, &row->t_self);
	}
	systable_endscan(scan);
	return rows;
}

static void
exchange_statistics(Oid one, Oid other)
{
	Relation	catalog = table_open(StatisticRelationId, RowExclusiveLock);
	List	   *rows = list_concat(take_statistics(catalog, one), take_statistics(catalog, other));

	foreach_ptr(HeapTupleData, row, rows)
	{
		Form_pg_statistic form = (Form_pg_statistic) GETSTRUCT(row);

		form->starelid = form->starelid == one ? other : one;
		CatalogTupleInsert(catalog, row);
	}
	table_close(catalog, RowExclusiveLock);
}

/* Of two tables or two indexes */
static void
exchange_files(Oid one, Oid other)
{
	static const AttrNumber of_files[] = {
		Anum_pg_class_relfilenode, Anum_pg_class_reltablespace, Anum_pg_class_reltoastrelid,
		Anum_pg_class_relpages, Anum_pg_class_reltuples, VISIBILITY_COLUMNS,
		Anum_pg_class_relfrozenxid, Anum_pg_class_relminmxid
	};

	exchange_columns(RelationRelationId, SearchSysCacheCopy1(RELOID, ObjectIdGetDatum(one)),
					 SearchSysCacheCopy1(RELOID, ObjectIdGetDatum(other)), of_files, lengthof(of_files));
	exchange_statistics(one, other);
}

static void
exchange_missing_values(Relation one, Relation other)
{
	static const AttrNumber missing[] = {Anum_pg_attribute_atthasmissing, Anum_pg_attribute_attmissingval};

	for (int i = 0; i < RelationGetNumberOfAttributes(one); i++)
	{
		if (TupleDescAttr(RelationGetDescr(one), i)->atthasmissing || TupleDescAttr(RelationGetDescr(other), i)->atthasmissing)
			exchange_columns(AttributeRelationId, SearchSysCacheCopyAttNum(RelationGetRelid(one), i + 1),
							 SearchSysCacheCopyAttNum(RelationGetRelid(other), i + 1), missing, lengthof(missing));
	}
}

static void
name_toast(Oid toast, const char *name)
{
	if (!OidIsValid(toast))
		return;
	RenameRelationInternal(toast, name, true, false);
	RenameRelationInternal(toast_get_valid_index(toast, AccessExclusiveLock), psprintf("%s_index", name), true, true);
	CommandCounterIncrement();
}

/* PostgreSQL names it after its table.  With the old name it would be in the way of a later table with that id. */
static void
give_toast(Oid toast, Oid from, Oid to)
{
	if (!OidIsValid(toast))
		return;
	if (changeDependencyFor(RelationRelationId, toast, RelationRelationId, from, to) != 1)
		elog(ERROR, "TOAST table %u does not belong to table %u", toast, from);
	name_toast(toast, psprintf("pg_toast_%u", to));
}

/* (table, table).  It checks no constraints: the caller knows that the rows fit. */
Datum
quorate_sql_exchange(PG_FUNCTION_ARGS)
{
	Oid			one_id = PG_GETARG_OID(0);
	Oid			other_id = PG_GETARG_OID(1);
	Relation	one = table_open(one_id, AccessExclusiveLock);
	Relation	other = table_open(other_id, AccessExclusiveLock);
	Oid			one_toast = one->rd_rel->reltoastrelid;
	Oid			other_toast = other->rd_rel->reltoastrelid;
	List	   *indexes = RelationGetIndexList(one);
	List	   *partners;

	quorate_check_exchangeable(one, other);
	partners = partners_of(indexes, one, other);

	/* Autovacuum locks only the TOAST table that it works on. */
	if (OidIsValid(one_toast))
		LockRelationOid(one_toast, AccessExclusiveLock);
	if (OidIsValid(other_toast))
		LockRelationOid(other_toast, AccessExclusiveLock);

	exchange_missing_values(one, other);
	table_close(one, NoLock);
	table_close(other, NoLock);
	exchange_files(one_id, other_id);
	for (int i = 0; i < list_length(indexes); i++)
		exchange_files(list_nth_oid(indexes, i), list_nth_oid(partners, i));
	CommandCounterIncrement();

	name_toast(one_toast, psprintf("pg_toast_%u_old", one_id));
	give_toast(other_toast, other_id, one_id);
	give_toast(one_toast, one_id, other_id);
	PG_RETURN_VOID();
}
