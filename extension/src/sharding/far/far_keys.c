/*-------------------------------------------------------------------------
 *
 * far_keys.c
 *	  Which foreign keys are far, and what they consist of.
 *
 * Each backend keeps a copy of quorate.far_keys until the map changes.  The names
 * and statements of this file are written exactly as utils/adt/ri_triggers.c writes
 * them, because watch.c recognizes PostgreSQL's queries by them.
 *
 * Runs in all backends of a shard.  Locks: AccessShareLock on quorate.far_keys, for
 * a moment.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "utils/array.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/syscache.h"

#include "sharding/calls/calls.h"
#include "sharding/catalog/catalog.h"
#include "sharding/far/far.h"
#include "sharding/guards/guards.h"

#define AUTOMATIC_NAME	"quorate.auto_far_keys"

PG_FUNCTION_INFO_V1(quorate_sql_may_become_far);
PG_FUNCTION_INFO_V1(quorate_sql_far_foreign_key);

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

static bool is_automatic = true;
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

/* InvalidOid before version 1.2 of the extension's SQL */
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

static const char *
show_automatic(void)
{
	return shard_is_on(AUTOMATIC_NAME, is_automatic) ? "on" : "off";
}

/* May this session make a foreign key far although nobody has asked for that? */
bool
shard_may_become_far(void)
{
	return shard_is_on(AUTOMATIC_NAME, is_automatic) && shard_gateway_has_calls() && is_shard() && OidIsValid(shard_far_keys_table());
}

bool
shard_has_all_rows(Oid table)
{
	Rows		rows = shard_rows_of(table);

	if (rows.kind == ROWS_SHARDED)
		return shard_has_all_keys();
	return rows.kind != ROWS_SINGLE || namestrcmp(&rows.place, NameStr(this_shard.name)) == 0;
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

/*
 * Texts
 */

static char *
quoted(const char *name)
{
	char	   *text = palloc(2 * strlen(name) + 3);
	char	   *at = text;

	for (*at++ = '"'; *name != '\0'; *at++ = *name++)
	{
		if (*name == '"')
			*at++ = '"';
	}
	strcpy(at, "\"");
	return text;
}

char *
shard_quoted_column(Oid table, AttrNumber column)
{
	return quoted(get_attname(table, column, false));
}

char *
shard_quoted_table(Oid table)
{
	return psprintf("%s%s.%s", get_rel_relkind(table) == RELKIND_PARTITIONED_TABLE ? "" : "ONLY ",
					quoted(get_namespace_name(get_rel_namespace(table))), quoted(get_rel_name(table)));
}

/* Does the text have these columns in this order? */
bool
shard_names_columns(const char *text, Oid table, const AttrNumber *columns, int count)
{
	for (int i = 0; text != NULL && i < count; i++)
		text = strstr(text, shard_quoted_column(table, columns[i]));
	return text != NULL;
}

bool
shard_takes_new_values(const ForeignKey *key, Duty duty)
{
	return duty == DUTY_ON_UPDATE && key->form->confupdtype == FKCONSTR_ACTION_CASCADE;
}

/* The beginning of the statement for ON DELETE or ON UPDATE, or NULL if that changes no rows.  A new value is the prefix and its number. */
char *
shard_action_sql(const ForeignKey *key, Duty duty, const char *alias, const char *value_prefix)
{
	char		action = duty == DUTY_ON_DELETE ? key->form->confdeltype : key->form->confupdtype;
	bool		has_list = duty == DUTY_ON_DELETE && key->nreset > 0;
	Oid			child = key->form->conrelid;
	char	   *sql;

	if (action == FKCONSTR_ACTION_NOACTION || action == FKCONSTR_ACTION_RESTRICT)
		return NULL;
	if (action == FKCONSTR_ACTION_CASCADE && duty == DUTY_ON_DELETE)
		return psprintf("DELETE FROM %s%s", shard_quoted_table(child), alias);
	sql = psprintf("UPDATE %s%s SET", shard_quoted_table(child), alias);
	for (int i = 0; i < (has_list ? key->nreset : key->count); i++)
		sql = psprintf("%s%s %s = %s", sql, i > 0 ? "," : "", shard_quoted_column(child, (has_list ? key->reset : key->columns)[i]),
					   action == FKCONSTR_ACTION_SETNULL ? "NULL" :
					   action == FKCONSTR_ACTION_SETDEFAULT ? "DEFAULT" : psprintf("%s%d", value_prefix, i + 1));
	return sql;
}

Datum
quorate_sql_may_become_far(PG_FUNCTION_ARGS)
{
	PG_RETURN_BOOL(shard_may_become_far());
}

/* (table, constraint) */
Datum
quorate_sql_far_foreign_key(PG_FUNCTION_ARGS)
{
	return shard_declare_far(PG_GETARG_OID(0), PG_GETARG_DATUM(1), false);
}

void
shard_define_far_keys(void)
{
	DefineCustomBoolVariable(AUTOMATIC_NAME,
							 "Makes a foreign key far when its tables or its rows need that.",
							 "While it is off, such a definition or row is refused.",
							 &is_automatic, true,
							 PGC_USERSET, 0,
							 NULL, NULL, show_automatic);
}
