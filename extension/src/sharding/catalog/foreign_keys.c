/*-------------------------------------------------------------------------
 *
 * foreign_keys.c
 *	  What foreign keys consist of, how a query compares by them, and which are links or far.
 *
 * Each backend keeps a copy of quorate.far_keys until the map changes.  A link is
 * recognized by its triggers (sql/quorate_sharding/37-links.sql).
 *
 * Runs in all backends of a shard.  Locks: AccessShareLock on quorate.far_keys and on
 * catalogs, for a moment.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "catalog/pg_constraint.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_trigger.h"
#include "commands/trigger.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/ruleutils.h"
#include "utils/syscache.h"

#include "sharding/catalog/catalog.h"

/* Of quorate.far_keys */
enum
{
	FAR_RELATION = 1, FAR_PARENT, FAR_COLUMNS
};

typedef struct Listed
{
	Oid			child;
	Oid			parent;
	int			count;
	AttrNumber	columns[INDEX_MAX_KEYS];
} Listed;

static List *listed = NIL;

static void
read_listed(Oid relation)
{
	Relation	table = table_open(relation, AccessShareLock);
	TupleDesc	fields = RelationGetDescr(table);
	SysScanDesc scan = systable_beginscan(table, InvalidOid, false, NULL, 0, NULL);
	HeapTuple	row;

	while ((row = systable_getnext(scan)) != NULL)
	{
		ArrayType  *columns = DatumGetArrayTypeP(shard_column(row, fields, FAR_COLUMNS));
		Listed		key = {DatumGetObjectId(shard_column(row, fields, FAR_RELATION)), DatumGetObjectId(shard_column(row, fields, FAR_PARENT))};
		MemoryContext old = MemoryContextSwitchTo(TopMemoryContext);

		key.count = Min(ArrayGetNItems(ARR_NDIM(columns), ARR_DIMS(columns)), INDEX_MAX_KEYS);
		memcpy(key.columns, ARR_DATA_PTR(columns), key.count * sizeof(AttrNumber));
		listed = lappend(listed, memcpy(palloc(sizeof(key)), &key, sizeof(key)));
		MemoryContextSwitchTo(old);
	}
	systable_endscan(scan);
	table_close(table, AccessShareLock);
}

/* InvalidOid until an update has made it */
Oid
shard_far_keys_table(void)
{
	return get_relname_relid("far_keys", this_shard.schema);
}

bool
shard_has_far_keys(void)
{
	static uint64 known_since = PG_UINT64_MAX;

	if (!is_shard())
		return false;
	while (known_since != shard_map_invalidations())
	{
		uint64		before = shard_map_invalidations();

		list_free_deep(listed);
		listed = NIL;
		if (OidIsValid(shard_far_keys_table()))
			read_listed(shard_far_keys_table());
		known_since = before;
	}
	return listed != NIL;
}

bool
shard_is_far(Oid constraint)
{
	ForeignKey *key = shard_has_far_keys() ? shard_read_foreign_key(constraint) : NULL;

	foreach_ptr(Listed, each, key != NULL ? listed : NIL)
	{
		if (each->child == key->form->conrelid && each->parent == key->form->confrelid && each->count == key->count &&
			memcmp(each->columns, key->columns, key->count * sizeof(AttrNumber)) == 0)
			return true;
	}
	return false;
}

/* As the child or as the parent */
bool
shard_is_in_far_key(Oid table)
{
	foreach_ptr(Listed, each, shard_has_far_keys() ? listed : NIL)
	{
		if (each->child == table || each->parent == table)
			return true;
	}
	return false;
}

/* Returns NULL if there is no such foreign key. */
ForeignKey *
shard_read_foreign_key(Oid constraint)
{
	HeapTuple	row = SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(constraint));
	ForeignKey *key;

	if (row == NULL || ((Form_pg_constraint) GETSTRUCT(row))->contype != CONSTRAINT_FOREIGN)
		return NULL;
	key = palloc_object(ForeignKey);
	key->form = (Form_pg_constraint) GETSTRUCT(row);
	DeconstructFkConstraintRow(row, &key->count, key->columns, key->referenced, key->parent_with_child, key->parent_with_parent,
							   key->child_with_child, &key->nreset, key->reset);
	return key;
}

/* The declared ones come before those that PostgreSQL derives for partitions.  The table is locked. */
List *
shard_foreign_keys_of(Oid relation)
{
	Relation	table = table_open(relation, NoLock);
	List	   *keys = NIL;

	foreach_node(ForeignKeyCacheInfo, each, copyObject(RelationGetFKeyList(table)))
	{
		ForeignKey *key = shard_read_foreign_key(each->conoid);

		if (key != NULL)
			keys = OidIsValid(key->form->conparentid) ? lappend(keys, key) : lcons(key, keys);
	}
	table_close(table, NoLock);
	return keys;
}

/* The table in a query for a foreign key, which covers partitions but no other heirs */
char *
shard_table_sql(Oid table)
{
	return psprintf("%s%s", get_rel_relkind(table) == RELKIND_PARTITIONED_TABLE ? "" : "ONLY ",
					quote_qualified_identifier(get_namespace_name(get_rel_namespace(table)), get_rel_name(table)));
}

typedef struct Operand
{
	char	   *sql;
	Oid			type;
	Oid			collation;
} Operand;

static Operand
operand_of(const ForeignKey *key, KeySide side, int position)
{
	Oid			table = side.is_parent ? key->form->confrelid : key->form->conrelid;
	AttrNumber	column = (side.is_parent ? key->referenced : key->columns)[position];
	Operand		operand;

	operand.sql = side.alias != NULL ? quote_qualified_identifier(side.alias, get_attname(table, column, false)) :
		psprintf("%s%d", side.prefix, side.skipped + position + 1);
	get_atttypetypmodcoll(table, column, &operand.type, &(int32) {0}, &operand.collation);
	return operand;
}

/*
 * The conditions under which a row of the searched table has the given side's values in a foreign key.
 *
 * The parent's collation defines equality.  But all deterministic ones agree on that, and a searched child's
 * own lets its index be used.  PostgreSQL 17 also allows a nondeterministic one on the child alone.  Its
 * actions then go by that one, and so does our search for values.
 */
char *
shard_match_sql(const ForeignKey *key, KeySide searched, KeySide given)
{
	const Oid  *equals = searched.is_parent != given.is_parent ? key->parent_with_child :
		searched.is_parent ? key->parent_with_parent : key->child_with_child;
	StringInfoData sql;

	initStringInfo(&sql);
	for (int i = 0; i < key->count; i++)
	{
		Operand		own = operand_of(key, searched, i);
		Operand		other = operand_of(key, given, i);
		Operand		left = searched.is_parent ? own : other;
		Operand		right = searched.is_parent ? other : own;
		Oid			collation = operand_of(key, (KeySide) {true, "p"}, i).collation;

		appendStringInfoString(&sql, i > 0 ? " AND " : "");
		generate_operator_clause(&sql, left.sql, left.type, equals[i], right.sql, right.type);
		if (OidIsValid(collation) && OidIsValid(own.collation) && get_collation_isdeterministic(collation) &&
			(given.alias == NULL || get_collation_isdeterministic(own.collation)))
			collation = own.collation;
		if (OidIsValid(collation) && (collation != own.collation || collation != other.collation))
			appendStringInfo(&sql, " COLLATE %s", generate_collation_name(collation));
	}
	return sql.data;
}

/* Whether a trigger of this foreign key is disabled, on either table or on a partition */
bool
shard_has_disabled_check(Oid constraint)
{
	Relation	catalog = table_open(TriggerRelationId, AccessShareLock);
	bool		found = false;
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;

	ScanKeyInit(&key, Anum_pg_trigger_tgconstraint, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(constraint));
	scan = systable_beginscan(catalog, TriggerConstraintIndexId, true, NULL, 1, &key);
	while (!found && (row = systable_getnext(scan)) != NULL)
	{
		char		fires = ((Form_pg_trigger) GETSTRUCT(row))->tgenabled;

		found = fires == TRIGGER_DISABLED || fires == TRIGGER_FIRES_ON_REPLICA;
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);

	catalog = table_open(ConstraintRelationId, AccessShareLock);
	ScanKeyInit(&key, Anum_pg_constraint_conparentid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(constraint));
	scan = systable_beginscan(catalog, ConstraintParentIndexId, true, NULL, 1, &key);
	while (!found && (row = systable_getnext(scan)) != NULL)
		found = shard_has_disabled_check(((Form_pg_constraint) GETSTRUCT(row))->oid);
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return found;
}

/* The foreign key as it was declared.  PostgreSQL derives others from it for partitions. */
Form_pg_constraint
shard_declared_key(Oid constraint)
{
	HeapTuple	row = SearchSysCacheCopy1(CONSTROID, ObjectIdGetDatum(constraint));
	Form_pg_constraint form = row != NULL ? (Form_pg_constraint) GETSTRUCT(row) : NULL;

	return form != NULL && OidIsValid(form->conparentid) ? shard_declared_key(form->conparentid) : form;
}

bool
shard_is_link_trigger(const Trigger *trigger, const char *role)
{
	return trigger->tgisinternal && trigger->tgnargs == LINK_ARGUMENTS && strcmp(trigger->tgargs[LINK_ROLE], role) == 0;
}

static List *
add_referrers(List *referrers, Oid table, Oid declared)
{
	Relation	child = table_open(table, AccessShareLock);
	TriggerDesc *triggers = CopyTriggerDesc(child->trigdesc);

	table_close(child, NoLock);
	for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
	{
		Trigger    *trigger = &triggers->triggers[i];
		bool		follows = shard_is_link_trigger(trigger, "follower");
		Referrer   *referrer;

		if (!TRIGGER_FOR_INSERT(trigger->tgtype) || !(follows || shard_is_link_trigger(trigger, "child")) ||
			shard_declared_key(trigger->tgconstraint)->oid != declared)
			continue;
		referrer = palloc_object(Referrer);
		*referrer = (Referrer) {table, trigger->tgconstraint, follows};
		referrers = follows ? lcons(referrer, referrers) : lappend(referrers, referrer);
	}
	return referrers;
}

/* Those that follow come first, so that their rows aren't locked for a link before they are deleted. */
List *
shard_referrers_of(Relation parent)
{
	TriggerDesc *triggers = CopyTriggerDesc(parent->trigdesc);
	List	   *referrers = NIL;

	for (int i = 0; triggers != NULL && i < triggers->numtriggers; i++)
	{
		Trigger    *action = &triggers->triggers[i];
		Form_pg_constraint key;

		if (RI_FKey_trigger_type(action->tgfoid) != RI_TRIGGER_PK || !TRIGGER_FOR_DELETE(action->tgtype))
			continue;
		key = shard_declared_key(action->tgconstraint);
		foreach_oid(table, get_rel_relkind(key->conrelid) == RELKIND_PARTITIONED_TABLE ?
					find_all_inheritors(key->conrelid, AccessShareLock, NULL) : list_make1_oid(key->conrelid))
			referrers = add_referrers(referrers, table, key->oid);
	}
	return referrers;
}
