/*-------------------------------------------------------------------------
 *
 * declarations.c
 *	  The SQL functions that change the map, such as quorate.shard_table().
 *
 * The owner of an object calls them through a gateway, which sends the call to
 * all shards.  Each one counts as a change of definitions (definitions.c).
 *
 * Runs in client backends of a shard.  Locks: see catalog/map.c.
 *
 *-------------------------------------------------------------------------
 */
#include "quorate.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/index.h"
#include "catalog/namespace.h"
#include "catalog/objectaddress.h"
#include "catalog/pg_class.h"
#include "catalog/pg_inherits.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_proc.h"
#include "miscadmin.h"
#include "storage/lmgr.h"
#include "tcop/pquery.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

#include "sharding/callers/callers.h"
#include "sharding/catalog/catalog.h"
#include "sharding/ddl/ddl.h"
#include "sharding/gateway/gateway.h"
#include "sharding/state/state.h"
#include "sharding/unique/unique.h"

/* So many rows are searched for one that shows a declaration to be false. */
#define SAMPLE_ROWS		1000

PG_FUNCTION_INFO_V1(quorate_sql_shard_table);
PG_FUNCTION_INFO_V1(quorate_sql_shard_table_nullable);
PG_FUNCTION_INFO_V1(quorate_sql_reference_table);
PG_FUNCTION_INFO_V1(quorate_sql_shard_function);
PG_FUNCTION_INFO_V1(quorate_sql_differs_from_key);
PG_FUNCTION_INFO_V1(quorate_sql_unshard_function);
PG_FUNCTION_INFO_V1(quorate_sql_place_schema);
PG_FUNCTION_INFO_V1(quorate_sql_order_sequence);
PG_FUNCTION_INFO_V1(quorate_sql_note_indexes);
PG_FUNCTION_INFO_V1(quorate_sql_retire_index);
PG_FUNCTION_INFO_V1(quorate_sql_postpone_foreign_keys);

/* The transaction whose foreign keys are checked only when it ends */
static bool keys_unchecked = false;
ENDS_WITH_TRANSACTION(keys_unchecked);

bool
shard_has_postponed_foreign_keys(void)
{
	return keys_unchecked;
}

/* Before a commit: checks the foreign keys, if a declaration has postponed that. */
void
shard_check_postponed_keys(void)
{
	if (keys_unchecked && is_shard())
		shard_check_foreign_keys();
	keys_unchecked = false;
}

Datum
quorate_sql_postpone_foreign_keys(PG_FUNCTION_ARGS)
{
	keys_unchecked = true;
	shard_report_parentless();
	PG_RETURN_VOID();
}

/*
 * A function that changes the map, for the owner of an object.  Tables that
 * refer to each other are declared one after the other, so foreign keys can be
 * checked only at the end of the transaction.
 */
static Datum
declare(const char *sql, Oid catalog, Oid object, NullableDatum *argument)
{
	ObjectAddress address = {catalog, object, 0};

	shard_require_shard();
	shard_require_everywhere("change the map");
	shard_refuse_in_same_call("change the map");
	if (!shard_is_in_definition() && (ActivePortal == NULL || ActivePortal->commandTag != CMDTAG_SELECT))
		shard_refuse(ERRCODE_FEATURE_NOT_SUPPORTED,
					 errmsg("changing the map in this statement is not supported in a sharded database"),
					 errhint("Call the function in a SELECT of its own."));
	shard_raise_schema_version();
	if (!object_ownercheck(catalog, object, GetUserId()))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("must be owner of %s", getObjectDescription(&address, false))));

	keys_unchecked = true;
	shard_allow_relocation(!shard_is_in_definition() && catalog == RelationRelationId ? RELOCATES_ANY : RELOCATES_NONE);
	shard_run_declaration(sql, catalog, object, argument);
	PG_RETURN_VOID();
}

Datum
quorate_sql_shard_table(PG_FUNCTION_ARGS)
{
	return declare("SELECT quorate.set_kind($1, 'sharded', $2)",
				   RelationRelationId, PG_GETARG_OID(0), &fcinfo->args[1]);
}

Datum
quorate_sql_shard_table_nullable(PG_FUNCTION_ARGS)
{
	return declare("SELECT quorate.set_kind($1, 'sharded', $2, true)",
				   RelationRelationId, PG_GETARG_OID(0), &fcinfo->args[1]);
}

Datum
quorate_sql_reference_table(PG_FUNCTION_ARGS)
{
	return declare("SELECT quorate.set_kind($1, 'reference', $2)",
				   RelationRelationId, PG_GETARG_OID(0), NULL);
}

Datum
quorate_sql_shard_function(PG_FUNCTION_ARGS)
{
	if (PG_ARGISNULL(0))
		PG_RETURN_NULL();
	return declare(is_shard() ? "SELECT quorate.set_argument($1, $2); SELECT quorate.check_argument($1)" : "SELECT quorate.set_argument($1, $2)",
				   ProcedureRelationId, PG_GETARG_OID(0), &fcinfo->args[1]);
}

static char *
text_of(HeapTuple row, TupleDesc columns, AttrNumber column)
{
	bool		is_null;
	Datum		value = heap_getattr(row, column, columns, &is_null);

	return is_null ? "" : shard_output_text(value, TupleDescAttr(columns, column - 1)->atttypid);
}

/* (table, column).  A query won't do, because planning it would run functions of the table's owner as a superuser. */
Datum
quorate_sql_differs_from_key(PG_FUNCTION_ARGS)
{
	int			left = SAMPLE_ROWS;
	bool		differs = false;

	foreach_oid(each, find_all_inheritors(PG_GETARG_OID(0), AccessShareLock, NULL))
	{
		Relation	table = table_open(each, NoLock);
		AttrNumber	key = shard_rows_of(each).key;
		AttrNumber	column = get_attnum(each, NameStr(*PG_GETARG_NAME(1)));

		if (table->rd_rel->relkind == RELKIND_RELATION && key > 0 && column > 0)
		{
			SysScanDesc scan = systable_beginscan(table, InvalidOid, false, GetActiveSnapshot(), 0, NULL);
			HeapTuple	row;

			while (!differs && left-- > 0 && (row = systable_getnext(scan)) != NULL)
			{
				char	   *id = text_of(row, RelationGetDescr(table), column);

				differs = id[0] != '\0' && strcmp(id, text_of(row, RelationGetDescr(table), key)) != 0;
			}
			systable_endscan(scan);
		}
		table_close(table, NoLock);
	}
	PG_RETURN_BOOL(differs);
}

Datum
quorate_sql_unshard_function(PG_FUNCTION_ARGS)
{
	return declare("DELETE FROM quorate.functions WHERE function = $1",
				   ProcedureRelationId, PG_GETARG_OID(0), NULL);
}

/* (table): the map learns of an index that was built concurrently. */
Datum
quorate_sql_note_indexes(PG_FUNCTION_ARGS)
{
	return declare("SELECT", RelationRelationId, PG_GETARG_OID(0), NULL);
}

/* (index): the first step of DROP INDEX CONCURRENTLY, with a new map.  The index still refuses duplicates. */
Datum
quorate_sql_retire_index(PG_FUNCTION_ARGS)
{
	Oid			index = PG_GETARG_OID(0);
	Oid			table = IndexGetRelation(index, true);

	shard_require_shard();
	shard_require_everywhere("change the map");
	shard_raise_schema_version();
	if (!OidIsValid(table) || !object_ownercheck(RelationRelationId, table, GetUserId()))
		PG_RETURN_VOID();
	LockRelationOid(table, ShareUpdateExclusiveLock);
	if (shard_is_id_index(index))
	{
		index_set_state_flags(index, INDEX_DROP_CLEAR_VALID);
		CacheInvalidateRelcacheByRelid(table);
		CommandCounterIncrement();
	}
	return declare("SELECT", RelationRelationId, table, NULL);
}

/* "is_automatic": a row needs it.  Open transactions must notice that the table's ids have changed. */
Datum
shard_declare_far(Oid table, Datum name, bool is_automatic)
{
	(void) declare(is_automatic ? "SELECT quorate.set_far_for_row($1, $2)" : "SELECT quorate.set_far($1, $2)",
				   RelationRelationId, table, &(NullableDatum) {name});
	CacheInvalidateRelcacheByRelid(table);
	PG_RETURN_VOID();
}

/* (sequence, ordered) */
Datum
quorate_sql_order_sequence(PG_FUNCTION_ARGS)
{
	return declare(PG_GETARG_BOOL(1) ? "SELECT quorate.set_ordered($1, true)" : "SELECT quorate.set_ordered($1, false)",
				   RelationRelationId, PG_GETARG_OID(0), NULL);
}

Datum
quorate_sql_place_schema(PG_FUNCTION_ARGS)
{
	return declare("SELECT quorate.set_place($1, $2)", NamespaceRelationId,
				   get_namespace_oid(text_to_cstring(PG_GETARG_TEXT_PP(0)), false),
				   &fcinfo->args[1]);
}
