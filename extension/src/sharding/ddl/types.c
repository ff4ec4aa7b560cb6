/*-------------------------------------------------------------------------
 *
 * types.c
 *	  Give new types the same ids on all shards.
 *
 * Drivers decode values by the id of their type, and arrays carry it in their
 * binary form.  PostgreSQL takes ids from a counter that all backends share, so
 * it can't be steered for one of them.  Instead, a type gets another id right
 * after the statement that has created it.  At that moment no other transaction
 * sees it, no row has a value of it, and only objects of the same statement
 * refer to it.  If anything else does, the statement is refused.
 *
 * No id is given twice, because PostgreSQL's type cache never quite forgets a
 * type: it would treat values of the new one like those of the old one.  All
 * backends may know a committed type, so quorate.shard has the first id that
 * none has had.  Only this backend knows the types that it has rolled back.  A
 * gateway leases a start above those ("quorate.next_oid") from home, which runs
 * each definition first: a sequence, which no rollback sets back, stays above
 * the ids that were given.  If a shard must skip an id all the same,
 * quorate.definitions_digest() differs, and the gateway rolls back.
 *
 * Other objects, and the labels of enums, keep their ids: no value on the wire
 * contains them.
 *
 * Runs in client backends of a shard.  Locks: RowExclusiveLock on catalogs.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/indexing.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_cast.h"
#include "catalog/pg_collation.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_enum.h"
#include "catalog/pg_index.h"
#include "catalog/pg_partitioned_table.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_range.h"
#include "catalog/pg_shdepend.h"
#include "catalog/pg_type.h"
#include "commands/sequence.h"
#include "miscadmin.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/state/state.h"

#define MAX_COLUMNS			4

/* The increment of quorate.oid_leases */
#define IDS_PER_LEASE		100

/* Above all ids that this backend has given */
Oid			shard_unused_type_id = InvalidOid;

typedef struct Change
{
	Oid			from;
	Oid			to;
} Change;

/* The rows of a catalog that belong to an object, and where they name types */
typedef struct Mention
{
	Oid			of;				/* the object's catalog */
	Oid			catalog;
	Oid			index;
	AttrNumber	key;
	AttrNumber	columns[MAX_COLUMNS];
} Mention;

static const Mention mentions[] = {
	{TypeRelationId, TypeRelationId, TypeOidIndexId, Anum_pg_type_oid,
	{Anum_pg_type_oid, Anum_pg_type_typelem, Anum_pg_type_typarray, Anum_pg_type_typbasetype}},
	{TypeRelationId, RangeRelationId, RangeTypidIndexId, Anum_pg_range_rngtypid,
	{Anum_pg_range_rngtypid, Anum_pg_range_rngmultitypid}},
	{RelationRelationId, RelationRelationId, ClassOidIndexId, Anum_pg_class_oid,
	{Anum_pg_class_reltype}},
	{RelationRelationId, AttributeRelationId, AttributeRelidNumIndexId, Anum_pg_attribute_attrelid,
	{Anum_pg_attribute_atttypid}},
	{RelationRelationId, IndexRelationId, IndexRelidIndexId, Anum_pg_index_indexrelid,
	{Anum_pg_index_indexprs, Anum_pg_index_indpred}},
	{RelationRelationId, PartitionedRelationId, PartitionedRelidIndexId, Anum_pg_partitioned_table_partrelid,
	{Anum_pg_partitioned_table_partexprs}},
	{ConstraintRelationId, ConstraintRelationId, ConstraintOidIndexId, Anum_pg_constraint_oid,
	{Anum_pg_constraint_contypid, Anum_pg_constraint_conbin}},
	{ProcedureRelationId, ProcedureRelationId, ProcedureOidIndexId, Anum_pg_proc_oid,
	{Anum_pg_proc_prorettype, Anum_pg_proc_proargtypes, Anum_pg_proc_proallargtypes, Anum_pg_proc_provariadic}},
	{CastRelationId, CastRelationId, CastOidIndexId, Anum_pg_cast_oid,
	{Anum_pg_cast_castsource, Anum_pg_cast_casttarget}},
};

static void
refuse_early_use(void)
{
	shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
				 errmsg("cannot use a type in the statement that creates it in a sharded database"),
				 errhint("Create the type or table first, in a statement of its own."));
}

static bool
change_id(Oid *id, List *changes)
{
	foreach_ptr(Change, change, changes)
	{
		if (*id == change->from)
		{
			*id = change->to;
			return true;
		}
	}
	return false;
}

/* An expression can name the type of its own table: ":vartype 16385 " */
static bool
change_expression(Datum *value, List *changes)
{
	static const char *const fields[] = {"type", "typeid"};
	Datum		before = *value;

	foreach_ptr(Change, change, changes)
	{
		/* The bytes of a row or an array have the id, too. */
		if (strstr(TextDatumGetCString(before), psprintf(":consttype %u ", change->from)) != NULL)
			refuse_early_use();
		for (int i = 0; i < lengthof(fields); i++)
			*value = DirectFunctionCall3Coll(replace_text, C_COLLATION_OID, *value,
											 CStringGetTextDatum(psprintf("%s %u ", fields[i], change->from)),
											 CStringGetTextDatum(psprintf("%s %u ", fields[i], change->to)));
	}
	return !DatumGetBool(DirectFunctionCall2Coll(texteq, C_COLLATION_OID, before, *value));
}

static bool
change_value(Datum *value, Oid type, List *changes)
{
	bool		changed = false;

	if (type == PG_NODE_TREEOID)
		changed = change_expression(value, changes);
	else if (type == OIDOID)
	{
		Oid			id = DatumGetObjectId(*value);

		changed = change_id(&id, changes);
		*value = ObjectIdGetDatum(id);
	}
	else
	{
		ArrayType  *ids = DatumGetArrayTypePCopy(*value);

		for (int i = 0; i < ArrayGetNItems(ARR_NDIM(ids), ARR_DIMS(ids)); i++)
			changed |= change_id((Oid *) ARR_DATA_PTR(ids) + i, changes);
		*value = PointerGetDatum(ids);
	}
	return changed;
}

static void
change_rows(Oid catalog, Oid index, int nkeys, ScanKey keys, const AttrNumber *columns, List *changes)
{
	Relation	table = table_open(catalog, RowExclusiveLock);
	TupleDesc	description = RelationGetDescr(table);
	SysScanDesc scan = systable_beginscan(table, index, true, NULL, nkeys, keys);
	HeapTuple	row;

	while ((row = systable_getnext(scan)) != NULL)
	{
		int			numbers[MAX_COLUMNS];
		Datum		values[MAX_COLUMNS];
		bool		nulls[MAX_COLUMNS];
		int			n = 0;

		for (int i = 0; i < MAX_COLUMNS && columns[i] != InvalidAttrNumber; i++)
		{
			numbers[n] = columns[i];
			values[n] = heap_getattr(row, columns[i], description, &nulls[n]);
			if (!nulls[n] &&
				change_value(&values[n], TupleDescAttr(description, columns[i] - 1)->atttypid, changes))
				n++;
		}
		if (n > 0)
			CatalogTupleUpdate(table, &row->t_self,
							   heap_modify_tuple_by_cols(row, description, n, numbers, values, nulls));
	}
	systable_endscan(scan);
	table_close(table, RowExclusiveLock);
}

static void
equals(ScanKey key, AttrNumber column, Oid value)
{
	ScanKeyInit(key, column, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(value));
}

static bool
will_be_changed(Oid catalog, Oid object, List *created)
{
	bool		is_known = false;

	for (int i = 0; i < lengthof(mentions); i++)
		is_known |= mentions[i].of == catalog;
	foreach_ptr(ObjectAddress, each, created)
	{
		if (each->classId == catalog && each->objectId == object)
			return is_known;
	}
	return false;
}

/* An event trigger may have used the type. */
static void
check_dependents(Oid type, List *created)
{
	foreach_ptr(ObjectAddress, dependent, shard_dependents_of(TypeRelationId, type))
	{
		if (!will_be_changed(dependent->classId, dependent->objectId, created))
			refuse_early_use();
	}
}

/*
 * A row of pg_depend can name two new types.  It may be updated only once in a
 * command, so both of its columns can't be done in one go.
 */
static void
change_dependencies(List *changes)
{
	ScanKeyData keys[3];

	foreach_ptr(Change, change, changes)
	{
		equals(&keys[0], Anum_pg_depend_classid, TypeRelationId);
		equals(&keys[1], Anum_pg_depend_objid, change->from);
		change_rows(DependRelationId, DependDependerIndexId, 2, keys,
					(AttrNumber[MAX_COLUMNS]) {Anum_pg_depend_objid}, changes);
		equals(&keys[0], Anum_pg_shdepend_dbid, MyDatabaseId);
		equals(&keys[1], Anum_pg_shdepend_classid, TypeRelationId);
		equals(&keys[2], Anum_pg_shdepend_objid, change->from);
		change_rows(SharedDependRelationId, SharedDependDependerIndexId, 3, keys,
					(AttrNumber[MAX_COLUMNS]) {Anum_pg_shdepend_objid}, changes);
	}
	CommandCounterIncrement();
	foreach_ptr(Change, change, changes)
	{
		equals(&keys[0], Anum_pg_depend_refclassid, TypeRelationId);
		equals(&keys[1], Anum_pg_depend_refobjid, change->from);
		change_rows(DependRelationId, DependReferenceIndexId, 2, keys,
					(AttrNumber[MAX_COLUMNS]) {Anum_pg_depend_refobjid}, changes);
	}
}

static List *
choose_ids(List *created, Oid chooser)
{
	List	   *changes = NIL;
	Oid			next = Max(Max(this_shard.next_type_id, (Oid) shard_next_oid), shard_unused_type_id);

	foreach_ptr(ObjectAddress, object, created)
	{
		Change	   *change;

		if (object->classId != TypeRelationId ||
			!SearchSysCacheExists1(TYPEOID, ObjectIdGetDatum(object->objectId)))
			continue;
		check_dependents(object->objectId, created);
		change = palloc_object(Change);
		change->from = object->objectId;
		if (OidIsValid(chooser))
		{
			change->to = DatumGetObjectId(OidFunctionCall1(chooser, ObjectIdGetDatum(change->from)));
			if (OidIsValid(change->to))
				changes = lappend(changes, change);
			continue;
		}
		while (SearchSysCacheExists1(TYPEOID, ObjectIdGetDatum(next)))
			next++;
		if (list_length(changes) % IDS_PER_LEASE == 0)
			(void) nextval_internal(get_relname_relid("oid_leases", this_shard.schema), false);
		change->to = next++;
		shard_unused_type_id = next;
		changes = lappend(changes, change);
	}
	return changes;
}

/* A type that was a shell keeps its id, but it names its new array and multirange. */
static List *
with_filled_shells(List *created, List *changes)
{
	List	   *all = list_copy(created);

	foreach_ptr(Change, change, changes)
	{
		Oid			element = get_element_type(change->from);

		if (OidIsValid(element) && !will_be_changed(TypeRelationId, element, created))
			append_copy(CurrentMemoryContext, all, (ObjectAddress) {TypeRelationId, element, 0});
	}
	return all;
}

/* "created": the addresses of what this statement has created, each once.  "chooser": see twin.c. */
void
shard_renumber_types(Node *statement, List *created, Oid chooser)
{
	bool		has_types = false;
	List	   *changes;

	foreach_ptr(ObjectAddress, object, created)
		has_types |= object->classId == TypeRelationId;
	if (!has_types)
		return;
	CommandCounterIncrement();
	changes = choose_ids(created, chooser);
	created = with_filled_shells(created, changes);

	/* PostgreSQL notes by an enum's id that its labels may be used at once. */
	foreach_ptr(Change, change, changes)
	{
		if (IsA(statement, CreateEnumStmt) && type_is_enum(change->from))
		{
			EnumValuesDelete(change->from);
			EnumValuesCreate(change->to, ((CreateEnumStmt *) statement)->vals);
		}
	}
	change_dependencies(changes);
	foreach_ptr(ObjectAddress, object, created)
	{
		for (int i = 0; i < lengthof(mentions); i++)
		{
			ScanKeyData key;

			if (mentions[i].of != object->classId)
				continue;
			equals(&key, mentions[i].key, object->objectId);
			change_rows(mentions[i].catalog, mentions[i].index, 1, &key, mentions[i].columns, changes);
		}
	}
	CommandCounterIncrement();
}

/* Adds an object that a statement has just created to its list for shard_renumber_types(), which is in this memory context. */
void
shard_add_created(List **created, MemoryContext memory, Oid catalog, Oid object)
{
	/* A new row isn't visible yet.  A visible one is a shell that has its id. */
	if (catalog == TypeRelationId && SearchSysCacheExists1(TYPEOID, ObjectIdGetDatum(object)))
		return;
	/* CREATE OR REPLACE reports an object again. */
	foreach_ptr(ObjectAddress, each, *created)
	{
		if (each->classId == catalog && each->objectId == object)
			return;
	}
	append_copy(memory, *created, (ObjectAddress) {catalog, object, 0});
}
