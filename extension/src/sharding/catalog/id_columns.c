/*-------------------------------------------------------------------------
 *
 * id_columns.c
 *	  The columns of a sharded table whose value belongs to one key.
 *
 * A value of a unique column is in one row of all shards.  A row that refers to
 * it has that row's key (placement/links.c).  So two rows with equal values there
 * are on one shard.  Each such column is known by the unique one at the end of
 * its foreign keys.  sql/quorate_sharding/17-link-map.sql tells gateways the same.
 *
 * All shards must find the same columns, so only constraints count: an index
 * is built CONCURRENTLY on one shard after the other.
 *
 * Runs in client backends of a shard.  Locks: those of catalog scans.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/htup_details.h"
#include "catalog/pg_class.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_inherits.h"
#include "utils/array.h"
#include "utils/hsearch.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/state/state.h"

/* Foreign keys may form a circle. */
#define MAX_STEPS	8

typedef struct KnownTable
{
	Oid			relation;
	List	   *steps;			/* of IdColumn, each with the end of one constraint */
} KnownTable;

static MemoryContext memory = NULL;
static HTAB *tables = NULL;
static uint64 known_since;

/* A query of such a table also reads its children, and no constraint covers those. */
bool
shard_has_heirs(Oid relation)
{
	return get_rel_relkind(relation) == RELKIND_RELATION && find_inheritance_children(relation, NoLock) != NIL;
}

/* InvalidAttrNumber: it has several. */
static AttrNumber
only_column(HeapTuple row, int number)
{
	ArrayType  *columns = DatumGetArrayTypeP(SysCacheGetAttrNotNull(CONSTROID, row, number));

	return ARR_DIMS(columns)[0] == 1 ? *(int16 *) ARR_DATA_PTR(columns) : InvalidAttrNumber;
}

/* False: the constraint says nothing of use. */
static bool
read_step(HeapTuple row, IdColumn *step)
{
	Form_pg_constraint form = (Form_pg_constraint) GETSTRUCT(row);
	bool		is_unique = form->contype == CONSTRAINT_PRIMARY || form->contype == CONSTRAINT_UNIQUE;
	Rows		parent;

	if (!is_unique && form->contype != CONSTRAINT_FOREIGN)
		return false;
	step->column = only_column(row, Anum_pg_constraint_conkey);
	if (step->column == InvalidAttrNumber || step->column == shard_rows_of(form->conrelid).key)
		return false;
	if (is_unique)
	{
		step->id = (Id) {form->conrelid, step->column};
		return !form->condeferrable && get_index_isvalid(form->conindid);
	}
	step->id = (Id) {form->confrelid, only_column(row, Anum_pg_constraint_confkey)};
	parent = shard_rows_of(form->confrelid);
	/* PostgreSQL derives one for each partition of the parent. */
	return form->convalidated && parent.kind == ROWS_SHARDED && step->id.column != parent.key && !shard_has_heirs(form->confrelid) &&
		!(OidIsValid(form->conparentid) && get_rel_relispartition(form->confrelid)) && !shard_has_disabled_check(form->oid) &&
		!shard_is_far(form->oid);
}

/* In the order of their names */
static List *
read_steps(Oid relation)
{
	List	   *steps = NIL;
	IdColumn	step;

	foreach_ptr(HeapTupleData, row, shard_catalog_rows(ConstraintRelationId, ConstraintRelidTypidNameIndexId,
													   Anum_pg_constraint_conrelid, relation))
	{
		if (read_step(row, &step))
			append_copy(memory, steps, step);
	}
	return steps;
}

static List *
steps_of(Oid relation)
{
	KnownTable *known = hash_search(tables, &relation, HASH_FIND, NULL);
	List	   *steps;

	if (known != NULL)
		return known->steps;
	steps = shard_has_heirs(relation) ? NIL : read_steps(relation);
	known = hash_search(tables, &relation, HASH_ENTER, NULL);
	return known->steps = steps;
}

/* False: the column refers to no other. */
static bool
take_step(Id *id)
{
	foreach_ptr(IdColumn, step, steps_of(id->table))
	{
		if (step->column == id->column && !shard_same_id(step->id, *id))
		{
			*id = step->id;
			return true;
		}
	}
	return false;
}

/* Of IdColumn, one for each column.  The table is sharded. */
List *
shard_id_columns(Oid relation)
{
	List	   *columns = NIL;
	Bitmapset  *seen = NULL;

	if (memory == NULL)
		memory = AllocSetContextCreate(TopMemoryContext, "quorate id columns", ALLOCSET_SMALL_SIZES);
	if (tables == NULL || known_since != shard_map_invalidations())
	{
		tables = NULL;
		known_since = shard_map_invalidations();
		MemoryContextReset(memory);
		tables = hash_create("quorate id columns", 64,
							 &(HASHCTL) {.keysize = sizeof(Oid),.entrysize = sizeof(KnownTable),.hcxt = memory},
							 HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
	}
	foreach_ptr(IdColumn, step, steps_of(relation))
	{
		IdColumn   *column;

		if (bms_is_member(step->column, seen))
			continue;
		seen = bms_add_member(seen, step->column);
		column = palloc_object(IdColumn);
		*column = (IdColumn) {step->column, {relation, step->column}};
		for (int i = 0; i < MAX_STEPS && take_step(&column->id); i++)
			continue;
		columns = lappend(columns, column);
	}
	return columns;
}
